"""Keep the meaning of table names when a query is changed to read copies.

A copy is a temporary table, which has no database. It normally takes the table's name, and `db.t.column` becomes
`t.column`. That would be wrong if `t` also names something else in the query, such as a table of another database.
The copy is then named `db.t`, and only the table that ClickHouse would mean by `t` gets that alias
(IdentifierResolver::tryResolveIdentifierFromJoinTree).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from clickhouse_sim.sql.references import Reference, identifier
from replica.api.errors import NotImplementedInModel
from replica.sql_engine.syntax import Node, children, name_parts, subtrees, walk


class TableNames:
    """The names in one syntax tree. Each group of references reads one copy. Create it before any is replaced."""

    def __init__(self, tree: Node, groups: Sequence[Sequence[Reference]]) -> None:
        found = [each for group in groups for each in group]
        self._copies = Counter(group[0].name.table for group in groups)
        self._common = {node["name"] for node in walk(tree) if node["type"] == "WithElement"}
        self._aliased = [node for node in walk(tree) if "alias" in node]
        self._rivals = {each: _called(each.select, each.name.table, found) for each in found}
        self._short: set[Reference] = set()  # the tables that a `t.column` refers to
        self._long: dict[Reference, list[Node]] = defaultdict(list)  # each `db.t.column`
        for name, qualifier, selects in _qualified_names(tree):
            first = next((source for select in selects for source in _called(select, qualifier[0], found)), None)
            self._short.update(each for each in found if each.node is first and each.name.table == qualifier[0])
            tables = [each for each in found if [each.name.database, each.name.table] == qualifier[:2]]
            visible = (
                each for select in selects for each in tables if each.select is select and each.table_expression
            )
            if tables:
                self._long[next(visible, tables[0])].append(name)

    def is_ambiguous(self, group: Sequence[Reference]) -> bool:
        """Return whether the table's name could mean something else without its database."""
        table = group[0].name.table
        others = (node for node in self._aliased if not any(node is each.node for each in group))
        names_database = any(each.node["type"] == "Function" or len(name_parts(each.node)) > 1 for each in group)
        return (
            self._copies[table] > 1
            or table in self._common
            or (names_database and any(node.get("alias") == table for node in others))
        )

    def read_copy(self, group: Sequence[Reference], copy: str) -> None:
        """Make the references read the temporary table `copy`."""
        for each in group:
            self._requalify(each, copy)
            if copy != each.name.table:
                self._check_alias(each, each.node.get("alias", each.name.table))
            # An unchanged tree needs no call to the engine to be printed again.
            if each.node["type"] == "Function" or name_parts(each.node) != [copy]:
                keeps_name = copy != each.name.table and self._owns_name(each)
                each.replace(identifier(copy), each.name.table if keeps_name else "")

    def read_query(self, group: Sequence[Reference], select: Node) -> None:
        """Make the references read a subquery. Unlike a table, it cannot have both a name and an alias."""
        is_ambiguous = self.is_ambiguous(group)
        for each in group:
            alias = each.node.get("alias", each.name.table)
            if is_ambiguous and "alias" not in each.node and (self._long[each] or not self._owns_name(each)):
                alias = str(each.name)
            if is_ambiguous:
                self._check_alias(each, alias)
            self._requalify(each, alias)
            each.replace({"type": "Subquery", "children": [select]}, alias)

    def _owns_name(self, reference: Reference) -> bool:
        """Of several tables with one name, `t.column` means the first. Without such a name, none needs the alias."""
        rivals = self._rivals[reference]
        is_first = bool(rivals) and rivals[0] is reference.node
        return is_first and (len(rivals) == 1 or reference in self._short)

    def _check_alias(self, reference: Reference, alias: str) -> None:
        if reference in self._short and alias != reference.name.table:
            raise NotImplementedInModel(
                f"The name {reference.name.table} has several meanings in this query or its views: "
                f"refer to the columns of {reference.name} only through an alias"
            )

    def _requalify(self, reference: Reference, qualifier: str) -> None:
        for name in self._long.pop(reference, []):
            name.update(identifier(qualifier, *name_parts(name)[2:]))


def _called(select: Node, table: str, references: Sequence[Reference]) -> list[Node]:
    """Return the sources in a FROM clause to which `table.column` may refer: aliases first, then tables in order."""
    sources = [
        source
        for element in children(select, "tables")
        for source in subtrees(element.get("table_expression", {}))
        if source.get("type") in ("TableIdentifier", "Function", "Subquery")
    ]
    functions = [each.node for each in references if each.name.table == table]
    named = [
        source
        for source in sources
        if (source["type"] == "TableIdentifier" and name_parts(source)[-1] == table)
        or any(source is each for each in functions)
    ]
    aliased = [source for source in sources if source.get("alias") == table]
    return aliased + [source for source in named if source.get("alias") != table]


def _qualified_names(tree: Node) -> Iterator[tuple[Node, list[str], tuple[Node, ...]]]:
    """Yield each qualified column or asterisk, its qualifier, and the SELECTs around it, innermost first."""
    waiting: list[tuple[Node, tuple[Node, ...]]] = [(tree, ())]
    while waiting:
        node, selects = waiting.pop()
        if "qualifier" in node:
            yield node["qualifier"], name_parts(node["qualifier"]), selects
            waiting += [(each, selects) for each in subtrees(node) if each is not node["qualifier"]]
            continue
        if node.get("type") == "Identifier" and (qualifier := name_parts(node)[:-1]):
            yield node, qualifier, selects
        inner = (node, *selects) if node.get("type") == "SelectQuery" else selects
        waiting += [(each, inner) for each in subtrees(node)]
