"""Find the tables that a SELECT reads."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from replica.api.errors import BadArguments, NotImplementedInModel
from replica.definition.sql_engine.guard import CLUSTER_FUNCTIONS, is_view_call
from replica.definition.sql_engine.syntax import Node, children, name_parts, string_node, string_of, subtrees, walk

_IN = re.compile(r"(global)?(not)?(null)?in(IgnoreSet)?", re.IGNORECASE)
_LOOKUP = re.compile(r"dict(Get\w*|Has|IsIn|ionary)|joinGet(OrNull)?|hasColumnInTable", re.IGNORECASE)


@dataclass(frozen=True, slots=True, order=True)
class TableName:
    database: str
    table: str

    def __str__(self) -> str:
        return f"{self.database}.{self.table}"


@dataclass(frozen=True, slots=True, eq=False)
class Reference:
    """A place in `select` that names a table.

    `node` is a table identifier, a cluster function or a call of a parameterized view within `table_expression`.
    After IN there is no table expression, and `node` is an identifier that may also be a column.
    """

    name: TableName
    node: Node
    table_expression: Node | None
    select: Node

    @property
    def all_replicas(self) -> bool:
        return self.node["type"] == "Function" and bool(self.node["name"].lower() == "clusterallreplicas")

    @property
    def is_view_call(self) -> bool:
        return self.node["type"] == "Function" and not self.is_remote

    @property
    def is_remote(self) -> bool:
        return self.node["type"] == "Function" and self.node["name"].lower() in CLUSTER_FUNCTIONS

    def move_to(self, place: TableName) -> None:
        """Read a table of the same name in the same or another database. A cluster function becomes that name."""
        if place != self.name or self.is_remote:
            self.replace(identifier(place.database, place.table))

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
                if not table["name"]:
                    raise NotImplementedInModel("A parameter cannot name a table of a view: create one view for each")
                if table["name"] not in common:
                    yield Reference(_name(name_parts(table), database), table, node, select)
            case "TableExpression" if node.get("table_function", {}).get("name", "").lower() in CLUSTER_FUNCTIONS:
                call = node["table_function"]
                yield Reference(_name(_cluster_table(call, database), database), call, node, select)
            case "TableExpression" if is_view_call(call := node.get("table_function", {})):
                parts = call["name"].split(".", 1)  # `db.view(…)` is printed as one quoted name
                yield Reference(_name(parts, database), call, node, select)
            case "Function" if is_in_call(node):
                right = children(node, "arguments")[1]
                if right["type"] == "Identifier" and name_parts(right)[0] not in common | aliases:
                    yield Reference(_name(name_parts(right), database), right, None, select)
        waiting += [(each, common, select) for each in reversed(below)]


def possible_tables(tree: Node, database: str) -> Iterator[TableName]:
    """Yield every name that stands where a table could, even if it seems to be an alias or a WITH clause."""
    for call in _lookup_calls(tree):
        if (first := children(call, "arguments")[0])["type"] == "Identifier":
            yield _name(name_parts(first), database)
    for node in walk(tree):
        after_in = (
            children(node, "arguments")[1:] if node["type"] == "Function" and _IN.fullmatch(node["name"]) else []
        )
        for each in [node] if node["type"] == "TableIdentifier" else after_in:
            if each["type"].endswith("Identifier") and each["name"]:
                yield _name(name_parts(each), database)


def lookups(tree: Node, database: str, evaluate: Callable[[Node], str | None]) -> Iterator[tuple[str, TableName]]:
    """Yield each function such as dictGet, with the dictionary or table that it names.

    `evaluate` returns the value of a constant argument, or None to skip the call.
    """
    for call in _lookup_calls(tree):
        arguments = children(call, "arguments")[: 2 if call["name"].lower() == "hascolumnintable" else 1]
        values = [_unaliased(each, tree, call["name"]) for each in arguments]
        texts = [each["name"] if each["type"] == "Identifier" else evaluate(each) for each in values]
        if all(texts):
            parts = [each for each in texts if each]
            yield call["name"], _name(parts if parts[1:] else parts[0].split(".", 1), database)


def _unaliased(argument: Node, tree: Node, function: str) -> Node:
    """Follow aliases. Scopes are not resolved, so a name with several meanings raises NotImplementedInModel."""
    seen = set()
    while argument["type"] == "Identifier" and (name := argument["name"]) not in seen:
        seen.add(name)
        meanings = [node for node in walk(tree) if node.get("alias") == name and node["type"] != "TableIdentifier"]
        if name in _lambda_parameters(tree) or any(each != meanings[0] for each in meanings):
            raise NotImplementedInModel(
                f"{name} is a parameter or has several meanings, so it cannot name the table of {function}: "
                "use a string"
            )
        argument = meanings[0] if meanings else argument
    return argument


def _lambda_parameters(tree: Node) -> set[str]:
    lambdas = (node for node in walk(tree) if (node["type"], node.get("name")) == ("Function", "lambda"))
    return {
        name.get("name", "") for each in lambdas for head in children(each, "arguments")[:1] for name in walk(head)
    }


def _lookup_calls(tree: Node) -> list[Node]:
    return list(filter(is_lookup_call, walk(tree)))


def is_lookup_call(node: Node) -> bool:
    return node.get("type") == "Function" and bool(_LOOKUP.fullmatch(node["name"]) and children(node, "arguments"))


def is_in_call(node: Node) -> bool:
    return (
        node.get("type") == "Function" and bool(_IN.fullmatch(node["name"])) and len(children(node, "arguments")) == 2
    )


def table_references(tree: Node, database: str) -> list[TableName]:
    """Return the tables in FROM and JOIN, those after IN that are named with a database, and those of `lookups`."""
    found = (each for each in references(tree, database) if each.table_expression or len(name_parts(each.node)) > 1)
    return list(dict.fromkeys([*(each.name for each in found), *(n for _, n in lookups(tree, database, string_of))]))


def qualify(tree: Node, database: str) -> None:
    """Add the database to table names, in place. As in AddDefaultDatabaseVisitor.h, a name after IN is a table."""
    for each in list(references(tree, database)):
        if each.node["type"] != "Function":
            each.replace(identifier(each.name.database, each.name.table))
        elif each.is_view_call:
            each.node.update(name=str(each.name), is_compound_name=True)
    for call in [node["table_function"] for node in walk(tree) if "table_function" in node]:
        _fix_database(call, database)
    aliases = {node["alias"] for node in walk(tree) if "alias" in node}
    for call in _lookup_calls(tree):
        first = children(call, "arguments")[0]
        name = first["name"] if first["type"] == "Identifier" else string_of(first)
        if name and "." not in name and name not in aliases and call["name"].lower() != "hascolumnintable":
            alias = {"alias": first["alias"]} if "alias" in first else {}
            first.clear()
            first.update(string_node(f"{database}.{name}"), **alias)


def _fix_database(call: Node, database: str) -> None:
    """Make `merge` or a cluster function read the same database, whichever is current later."""
    if call["name"].lower() not in ("merge", *CLUSTER_FUNCTIONS):
        return
    arguments = children(call, "arguments")
    for node in [each for each in walk(call) if each["type"] == "Function"]:
        if node["name"].lower() in ("currentdatabase", "current_database", "database", "schema"):
            node.clear()
            node.update(string_node(database))
    if call["name"].lower() == "merge":
        if len(arguments) == 1 or (arguments and string_of(arguments[0]) == ""):
            arguments[:-1] = [string_node(database)]
    elif len(parts := _cluster_table(call, database)) == 1:
        arguments[1:2] = map(string_node, (database, *parts))


def requalify(tree: Node, places: Mapping[TableName, TableName]) -> None:
    """Make each `database.table.column` name the database to which its table has moved."""
    moved = {name: place for name, place in places.items() if name != place}
    if not moved:
        return
    for node in walk(tree):
        parts = name_parts(node) if node["type"] == "Identifier" else []
        if parts[1:] and (place := moved.get(TableName(*parts[:2]))):
            node.update(identifier(place.database, *parts[1:]))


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
