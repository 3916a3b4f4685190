"""Find the columns of a query that depend on the clock.

The *origin* of a value names a clock function that it depends on, and where that is called. It is empty for any other
value. Where a name or position is ambiguous, a value depends on all candidates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import NamedTuple

from clickhouse_sim.sql.text.references import TableName, lookups, references
from clickhouse_sim.verify.history.scope import CLOCK_FUNCTION
from clickhouse_sim.verify.statements.clock.definitions import Definitions
from replica.definition.sql_engine.syntax import Node, children, name_parts, string_of, subtrees, walk

UNKNOWN = "*"  # the name for any number of columns whose names are not known
_QUERIES = ("Subquery", "SelectWithUnionQuery", "SelectIntersectExceptQuery", "SelectQuery")


class Column(NamedTuple):
    """`table` is the name or alias that can qualify it. `*` omits a hidden column."""

    name: str
    origin: str
    table: str = ""
    is_hidden: bool = False


def first(origins: Iterable[str]) -> str:
    return next(filter(None, origins), "")


def by_position(names: Sequence[str], columns: Sequence[Column]) -> list[Column]:
    """Rename columns as INSERT and UNION do. Around unknown ones, positions count from the nearer end."""
    pairs = (zip(names, columns, strict=False), zip(reversed(names), reversed(columns), strict=False))
    head, tail = (
        [column.origin for _, column in takewhile(lambda pair: UNKNOWN not in (pair[0], pair[1].name), end)]
        for end in pairs
    )
    if len(head) == len(names) == len(columns):
        return list(map(Column, names, head))
    if len(head) + len(tail) > min(len(names), len(columns)):  # the counts differ, so no position is certain
        head, tail = [], []
    middle = first(column.origin for column in columns[len(head) : len(columns) - len(tail)])
    return list(map(Column, names, [*head, *[middle] * (len(names) - len(head) - len(tail)), *reversed(tail)]))


@dataclass(frozen=True, slots=True)
class Lineage:
    """The names that an expression can use. `place` describes where it stands.

    `stored` has the origins of what was written to each table, and `common` the results of WITH clauses.
    """

    definitions: Definitions
    stored: Mapping[TableName, Mapping[str, str]]
    database: str
    place: str
    columns: Sequence[Column] = ()
    aliases: Mapping[str, Node] = field(default_factory=dict)
    common: Mapping[str, Sequence[Column]] = field(default_factory=dict)

    def origin(self, expression: Node) -> str:
        kind = expression.get("type", "")
        if kind == "Identifier":
            return self._named(name_parts(expression))
        if kind in _QUERIES:
            return first(column.origin for column in self.result(expression))
        if kind == "Function":
            return self.called(expression["name"]) or self._from_arguments(expression)
        # APPLY names its function in a field.
        return self.called(expression.get("func_name", "")) or first(map(self.origin, subtrees(expression)))

    def called(self, function: str) -> str:
        if CLOCK_FUNCTION.fullmatch(function):
            return f"{function}() in {self.place}"
        if self.aliases.get(function, {}).get("name") == "lambda":
            return self._named([function])
        if not (body := self.definitions.functions.get(function)):
            return ""
        return replace(self, place=f"{function}() in {self.place}", columns=(), aliases={}).origin(body)

    def result(self, query: Node) -> list[Column]:
        if query["type"] == "SelectQuery":
            inner = self._after_with(query)
            columns = inner._sources(query)
            names = {column.name for column in columns}
            outer = {alias: node for alias, node in self.aliases.items() if alias not in names}
            inner = replace(inner, columns=columns, aliases=outer | dict(_aliases(query)))
            return inner.selected(children(query, "select"))
        leading, *branches = children(query, "list_of_selects") or query["children"]
        result = self.result(leading)
        for branch in branches:  # they see the WITH clause of the first one
            other = self._after_with(leading).result(branch)
            pairs = zip(result, by_position([column.name for column in result], other), strict=True)
            result = [Column(ours.name, ours.origin or theirs.origin) for ours, theirs in pairs]
        return result

    def selected(self, expressions: Iterable[Node]) -> list[Column]:
        result = []
        for node in expressions:
            if node["type"].endswith(("Asterisk", "Matcher")):
                result += self._matched(node)
            elif node["type"] == "Function" and node["name"] == "untuple":
                result.append(Column(UNKNOWN, self.origin(node)))
            elif node["type"] == "Identifier" and "alias" not in node:
                table, parts = self._unqualified(name_parts(node))
                result.append(Column(".".join(parts), self.origin(node), table))
            else:
                result.append(Column(node.get("alias", ""), self.origin(node)))
        # A column keeps its qualifier if a table further left has that name.
        leftmost = {column.name: column.table for column in reversed(self.columns) if column.name != UNKNOWN}
        return [
            Column(name if table in ("", leftmost.get(name, table)) else f"{table}.{name}", origin)
            for name, origin, table, _ in result
        ]

    def table(self, name: TableName) -> list[Column]:
        if not (table := self.definitions.tables.get(name)):
            return [Column(UNKNOWN, first(self.stored.get(name, {}).values()))]
        stored = self.stored.get(table.name, {})
        outer = Lineage(self.definitions, self.stored, name.database, f"the view {name}")
        if table.is_view:
            return outer.result(table.select)
        known = [Column(column, stored.get(column) or stored.get(UNKNOWN, "")) for column in table.kinds]
        known += [column for target in self.definitions.targets(table) for column in self.table(target.name)]
        aliases = {column: table.defaults[column] for column, kind in table.kinds.items() if kind == "ALIAS"}
        outer = replace(outer, place=f"an ALIAS column of {name}", columns=known, aliases=aliases)
        return [Column(column, outer._named([column]), "", kind != "DEFAULT") for column, kind in table.kinds.items()]

    def _from_arguments(self, call: Node) -> str:
        """What only chooses among rows, such as a window or the second argument of argMax, does not count."""
        function, arguments = call["name"], children(call, "arguments")
        if function == "lambda":
            parameters: dict[str, Node] = {node["name"]: {} for node in walk(arguments[0]) if "name" in node}
            return replace(self, aliases={**self.aliases, **parameters}).origin(arguments[1])
        if function.startswith(("argMax", "argMin")):
            return self.origin(arguments[0])
        if function.startswith("joinGet"):
            named = [name for _, name in lookups(call, self.database, string_of)]
            columns = (column for name in named or self.stored for column in self.table(name))
            return first(column.origin for column in columns if string_of(arguments[1]) in (None, column.name))
        if function.endswith("If") and function not in ("multiIf", "nullIf"):  # an aggregate with a condition
            arguments = arguments[:-1]
        return first(map(self.origin, arguments))

    def _named(self, parts: list[str]) -> str:
        if parts[0] in self.aliases:
            others = {alias: node for alias, node in self.aliases.items() if alias != parts[0]}
            return replace(self, aliases=others).origin(self.aliases[parts[0]])
        is_whole = any(column.name == ".".join(parts) for column in self.columns)
        table, parts = ("", [".".join(parts)]) if is_whole else self._unqualified(parts)
        columns = [column for column in self.columns if table in ("", column.table)]
        if named := [column for column in columns if column.name in (parts[0], ".".join(parts))]:
            # In a join, the name means the left table's column.
            return first(column.origin for column in named if column.table == named[0].table)
        nested = [column for column in columns if column.name.startswith(f"{parts[0]}.") or column.name == UNKNOWN]
        # CURRENT_DATE and some others need no parentheses.
        return self.called(parts[0]) or first(column.origin for column in nested or columns)

    def _unqualified(self, parts: list[str]) -> tuple[str, list[str]]:
        for position, part in enumerate(parts[:-1]):
            if any(column.table == part for column in self.columns):
                return part, parts[position + 1 :]
        return "", parts

    def _after_with(self, select: Node) -> Lineage:
        inner = replace(self, aliases={**self.aliases, **dict(_aliases(select.get("with", {})))})
        for node in children(select, "with"):
            if node["type"] == "WithElement":
                inner = replace(inner, common={**inner.common, node["name"]: inner.result(node["subquery"])})
        return inner

    def _sources(self, select: Node) -> list[Column]:
        """Return the columns of all tables in FROM and JOIN. A key of USING depends on both sides."""
        joined: list[Column] = []
        for element in children(select, "tables"):
            if not (source := element.get("table_expression")):
                continue
            node = source.get("subquery") or source.get("table_function") or source["database_and_table_name"]
            columns = self._columns_of(source, node)
            table = node.get("alias") or node.get("name", "").rpartition(".")[2]
            shared = {key.get("name") for key in children(element.get("table_join", {}), "using_expression_list")}
            keys = {column.name: column.origin for column in columns if column.name in shared}
            joined = [left._replace(origin=left.origin or keys.get(left.name, "")) for left in joined]
            joined += [
                right._replace(table=table, is_hidden=right.is_hidden or right.name in keys) for right in columns
            ]
        return joined

    def _columns_of(self, source: Node, node: Node) -> list[Column]:
        """Return the columns of one table expression. `node` is its subquery, table function or name."""
        if "subquery" in source:
            return self.result(node)
        if node["name"] in self.common:
            return list(self.common[node["name"]])
        found = next(references(source, self.database), None)
        if not (found and found.node is node):
            return [Column(UNKNOWN, self.origin(node))]
        passed = self.origin(node) if found.is_view_call else ""
        return [column._replace(origin=column.origin or passed) for column in self.table(found.name)]

    def _matched(self, matcher: Node) -> list[Column]:
        """Expand `*` or `table.*`. Any other matcher, such as COLUMNS('…'), gives unknown columns."""
        table = name_parts(matcher["qualifier"])[-1] if "qualifier" in matcher else ""
        columns = [column for column in self.columns if table in ("", column.table)]
        if not (columns and matcher["type"].endswith("Asterisk")):
            return self._unknown(matcher, self.columns)
        columns = [column for column in columns if not column.is_hidden]
        for transformer in children(matcher, "transformers"):
            columns = self._transformed(columns, transformer)
        return columns

    def _transformed(self, columns: list[Column], transformer: Node) -> list[Column]:
        """Apply EXCEPT or REPLACE with known names. Anything else, such as APPLY, gives unknown columns."""
        named = {node["name"]: node for node in transformer.get("children", ()) if "name" in node}
        if transformer["type"] == "ColumnsExceptTransformer" and named:
            return [column for column in columns if column.name not in named]
        names = {column.name for column in columns}
        if transformer["type"] == "ColumnsReplaceTransformer" and named.keys() <= names:
            return [
                Column(column.name, self.origin(named[column.name])) if column.name in named else column
                for column in columns
            ]
        return self._unknown(transformer, columns)

    def _unknown(self, expression: Node, inputs: Iterable[Column]) -> list[Column]:
        """Return columns without known names, which depend on the expression and on all its inputs."""
        return [Column(UNKNOWN, self.origin(expression) or first(column.origin for column in inputs))]


def _aliases(tree: Node) -> Iterator[tuple[str, Node]]:
    """Yield the aliases of expressions, except those within subqueries."""
    for node in subtrees(tree):
        if "alias" in node:
            yield node["alias"], node
        if node.get("type") not in (*_QUERIES, "TableExpression"):
            yield from _aliases(node)
