"""Find the tables that a SELECT reads."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from replica.api.errors import BadArguments
from replica.sql_engine.guard import CLUSTER_FUNCTIONS
from replica.sql_engine.syntax import Node, children, name_parts, string_of, subtrees, walk

_IN = frozenset(("in", "notIn", "globalIn", "globalNotIn", "nullIn", "notNullIn"))


@dataclass(frozen=True, slots=True, order=True)
class TableName:
    database: str
    table: str

    def __str__(self) -> str:
        return f"{self.database}.{self.table}"


@dataclass(frozen=True, slots=True, eq=False)
class Reference:
    """A place in `select` that names a table.

    `node` is a table identifier or cluster function within `table_expression`. After IN there is no table
    expression, and `node` is an identifier that may also be a column.
    """

    name: TableName
    node: Node
    table_expression: Node | None
    select: Node

    @property
    def all_replicas(self) -> bool:
        return self.node["type"] == "Function" and bool(self.node["name"].lower() == "clusterallreplicas")

    def replace(self, source: Node, alias: str = "") -> None:
        """Read from another identifier or from a subquery. `alias` applies unless the query has its own."""
        if self.table_expression is None:
            self.node.clear()
            self.node.update(source)
            return
        alias = self.node.get("alias", alias)
        for key in ("database_and_table_name", "table_function"):
            self.table_expression.pop(key, None)
        named = {**source, "alias": alias} if alias else source
        if source["type"] == "Subquery":
            self.table_expression.pop("final", None)
            self.table_expression["subquery"] = named
        else:
            self.table_expression["database_and_table_name"] = {**named, "type": "TableIdentifier"}


def identifier(*parts: str) -> Node:
    return {"type": "Identifier", "name": ".".join(parts), "name_parts": list(parts)}


def references(tree: Node, database: str) -> Iterator[Reference]:
    """Yield the references in order, the leftmost FROM table first. Common table expressions are not tables."""
    aliases = {node["alias"] for node in walk(tree) if "alias" in node}
    waiting: list[tuple[Node, frozenset[str], Node]] = [(tree, frozenset(), tree)]
    while waiting:
        node, common, select = waiting.pop()
        below = subtrees(node)
        match node.get("type"):
            case "SelectWithUnionQuery" | "SelectIntersectExceptQuery":
                # The WITH clause of the first branch is visible in the others.
                common |= _common_names(next(each for each in walk(node) if each["type"] == "SelectQuery"))
            case "SelectQuery":
                common, select = common | _common_names(node), node
                below.sort(key=lambda each: each["type"] != "TablesInSelectQuery")
            case "WithElement" if not select.get("recursive_with"):
                common -= {node["name"]}
            case "TableExpression" if table := node.get("database_and_table_name"):
                if table["name"] not in common:
                    yield Reference(_name(name_parts(table), database), table, node, select)
            case "TableExpression" if node.get("table_function", {}).get("name", "").lower() in CLUSTER_FUNCTIONS:
                call = node["table_function"]
                yield Reference(_name(_cluster_table(call, database), database), call, node, select)
            case "Function" if node["name"] in _IN and len(arguments := children(node, "arguments")) == 2:
                right = arguments[1]
                if right["type"] == "Identifier" and name_parts(right)[0] not in common | aliases:
                    yield Reference(_name(name_parts(right), database), right, None, select)
        waiting += [(each, common, select) for each in reversed(below)]


def table_references(tree: Node, database: str) -> list[TableName]:
    """Return the tables in FROM and JOIN clauses, and those after IN that are named with their database."""
    found = (each for each in references(tree, database) if each.table_expression or len(name_parts(each.node)) > 1)
    return list(dict.fromkeys(each.name for each in found))


def qualify(tree: Node, database: str) -> None:
    """Add the database to table names, in place. As in AddDefaultDatabaseVisitor.h, a name after IN is a table."""
    for each in list(references(tree, database)):
        if each.node["type"] != "Function":
            each.replace(identifier(each.name.database, each.name.table))


def _common_names(select: Node) -> set[str]:
    return {each["name"] for each in children(select, "with") if each["type"] == "WithElement"}


def _name(parts: list[str], database: str) -> TableName:
    return TableName(*[database, *parts][-2:])


def _cluster_table(call: Node, database: str) -> list[str]:
    """Return the name in `cluster(name, db.table)` or `cluster(name, db, table)`."""
    parts: list[str] = []
    for argument in children(call, "arguments")[1:]:
        if len(parts) > 1:
            break  # the sharding key
        if argument["type"] == "Identifier":
            parts += name_parts(argument)
        elif (text := string_of(argument)) is not None:
            parts += [text] if parts else text.split(".", 1)
        elif argument.get("name") == "currentDatabase":
            parts.append(database)
        else:
            raise BadArguments(f"{call['name']} takes a cluster and a table name, as in ('default', system.parts)")
    return parts or ["system", "one"]
