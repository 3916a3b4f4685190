"""Make up a few rows for an empty table, from its definition and from those of the views that it feeds."""

from __future__ import annotations

import json
import zlib
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache

from clickhouse_sim.sql.session.context import name_at
from clickhouse_sim.sql.text.references import possible_tables
from clickhouse_sim.verify.history.live_rows import quoted_name
from clickhouse_sim.verify.history.tables import Definition, Definitions
from clickhouse_sim.verify.statements.description import destinations, engines_in
from clickhouse_sim.verify.statements.typical_values import ANY, Moment, Place, Wanted, typical_literal, unwrapped
from clickhouse_sim.verify.statements.wanted_values import Names, WantedValues, call
from replica.definition.sql_engine.syntax import Node, children, name_parts, parse, to_sql, walk
from replica.protocol.quoting import backquote
from replica.schema.types.grammar import TypeName, parse_type_name

_PLAIN_ROWS = 3
_SLOTS = 100
_COMPUTED = ("MATERIALIZED", "ALIAS")
_EXPRESSIONS = ("Function", "Identifier", "Literal")
_DATES = ("Date", "Date32")
_TIMES = ("DateTime", "DateTime64")

Row = dict[str, str]
"""A literal for each column that gets a value."""


@dataclass(frozen=True, slots=True)
class _Stop:
    """A table or view that a row reaches if it meets the `filters` of the views on its way."""

    tree: Node
    names: Names
    filters: tuple[tuple[Node, Names], ...]


def typical_inserts(table: str, definitions: Definitions, first: int = 1) -> list[str]:
    """Return INSERT statements for the table "db.name". Try each alone, since the server may refuse some.

    The first has a few plain rows. Each other has one row with the constants that a view's WHERE asks for. The rows
    are numbered from `first`, and rows with different numbers have different keys as far as the types allow.
    """
    statements = []
    for rows in typical_rows(table, definitions, first):
        columns = ", ".join(map(backquote, rows[0]))
        values = ", ".join(f"({', '.join(row.values())})" for row in rows)
        statements.append(f"INSERT INTO {quoted_name(table)} ({columns}) VALUES {values}")
    return statements


def typical_rows(table: str, definitions: Definitions, first: int = 1) -> list[list[Row]]:
    """Return the rows of each of the `typical_inserts`."""
    stops = list(_stops(table, definitions, (), (), frozenset()))
    if not stops or not (types := _insertable_types(stops[0].tree)):
        return []
    plain = WantedValues(types)
    for stop in stops:
        plain.suit_conversions(stop.tree, stop.names)
    for stop in stops:
        if not stop.filters:
            for condition in _conditions_to_stay(stop.tree):
                plain.satisfy(condition, stop.names)
    filtered: list[dict[str, Wanted]] = []
    for stop in stops:
        wanted = WantedValues(types, plain.values)
        for condition, names in stop.filters:
            wanted.satisfy(condition, names)
        if wanted.values not in (plain.values, *filtered):
            filtered.append(wanted.values)
    layout = _Layout(types, stops, plain.values)
    groups = [[layout.row(first + at, plain.values) for at in range(_PLAIN_ROWS)]]
    groups += [[layout.row(number, values)] for number, values in enumerate(filtered, first + _PLAIN_ROWS)]
    return [rows for rows in groups if rows[0]]


def retyped_columns(table: str, before: Definitions, after: Definitions) -> set[str]:
    """Return the columns that an insert can give, and that have another type afterwards."""
    old, new = (
        {name: kind for each in state.get(table, ()) for name, kind in _insertable_types(_tree(each)).items()}
        for state in (before, after)
    )
    return {name for name in old.keys() & new.keys() if old[name] != new[name]}


def with_readers(definitions: Definitions, statements: Sequence[Node]) -> Definitions:
    """Add a view for each query and mutation in the statements, so that typical rows also meet their conditions.

    Only a row that passes both an old view and a new one is missed between the two, so each such pair gets one too.
    """
    named = {name_at(tree, "table") for tree in statements}
    views = [view for each in definitions.values() for view in each if view.name.partition(".")[2] in named]
    readers: list[tuple[str, Node]] = []
    for tree in statements:
        for node in (tree, *children(tree, "command_list")):
            query, read = _as_query(node), {name_at(tree, "table")}
            if "select" in node:
                query, read = node["select"], {name.table for name in possible_tables(node["select"], "")}
            readers += [(table, query) for table in definitions if query and table.partition(".")[2] in read]
    for table, query in list(readers):
        pairs = ([_tree(view)["select"], query] for view in views if view.source == table)
        readers += [(table, {"type": "ExpressionList", "children": pair}) for pair in pairs]
    extended = dict(definitions)
    for number, (table, query) in enumerate(readers):
        tree = {"type": "CreateQuery", "database": "", "select": query}
        extended[f".{number}"] = Counter([Definition(f".{number}", json.dumps(tree), "", source=table)])
    return extended


def _as_query(change: Node) -> Node | None:
    """Return a query that filters as this mutation does, or converts as this MODIFY COLUMN does."""
    if "predicate" in change:
        return {"type": "SelectQuery", "where": change["predicate"]}
    column = change.get("col_decl", {})
    if change.get("command_type") == "MODIFY_COLUMN" and "data_type" in column:
        new_type = unwrapped(_type(json.dumps(column["data_type"])))
        return parse(f"SELECT to{new_type.name}({backquote(column['name'])})")
    return None


class _Layout:
    """Decides in which columns the rows differ: in all but those that would spread them over partitions."""

    def __init__(self, types: dict[str, TypeName], stops: list[_Stop], wanted: dict[str, Wanted]) -> None:
        self._types = types
        self._slots = _slots(list(types))
        bases = {name: unwrapped(data_type).name for name, data_type in types.items()}
        timed = {name for stop in stops for name in _columns_in(stop, "partition_by", "ttl_table", "ttl")}
        dates = [name for name in types if bases[name] in _DATES]
        # Dates that no partition or TTL depends on are a day apart, so that a swap of two shows.
        self._days_ago = {name: at for at, name in enumerate(dates) if name not in timed}
        partitioning = {name for stop in stops for name in _columns_in(stop, "partition_by")}
        times = {name for name in types if bases[name] in _TIMES or isinstance(wanted.get(name), Moment)}
        self._fixed = (partitioning - times) | set(dates)  # the times of all rows are close together
        for stop in stops:
            key = [name for name in _columns_in(stop, "order_by") if name in types]
            if self._fixed.issuperset(key):
                self._fixed -= set(key[-1:])
            if stop.tree.get("is_materialized_view"):  # a view's target may well combine rows
                break

    def row(self, number: int, wanted: dict[str, Wanted]) -> Row:
        row = {}
        for name, data_type in self._types.items():
            own = 1 if name in self._fixed else number
            place = Place(name, self._slots[name], own, self._days_ago.get(name, 0) + own - 1)
            if literal := typical_literal(data_type, place, wanted.get(name, ANY)):
                row[name] = literal
        return row


def _slots(names: list[str]) -> dict[str, int]:
    """Give each column its own slot. It follows from the name, so that a join on equal names mostly finds rows."""
    slots: dict[str, int] = {}
    for name in names:
        slot = zlib.crc32(name.encode(errors="surrogateescape")) % _SLOTS
        while slot in slots.values():
            slot += 1
        slots[name] = slot
    return slots


def _stops(
    name: str, definitions: Definitions, names: Names, filters: tuple[tuple[Node, Names], ...], seen: frozenset[str]
) -> Iterator[_Stop]:
    """Yield a table or view, and then all to which it passes rows."""
    if name in seen or not definitions.get(name):
        return
    tree = _tree(next(iter(definitions[name])))
    computed = [each for each in _declarations(tree) if each.get("default_specifier") in _COMPUTED]
    query = list(walk(tree.get("select", {})))
    names = [
        *((each["name"], each["default_expression"]) for each in computed),
        *((node["alias"], node) for node in query if "alias" in node and node["type"] in _EXPRESSIONS),
        *names,
    ]
    filters += tuple((node[clause], names) for node in query for clause in ("prewhere", "where") if clause in node)
    yield _Stop(tree, names, filters)
    following = [str(each) for each in destinations(tree, tree["database"])]
    following += [view for view, found in definitions.items() if any(each.source == name for each in found)]
    for each in following:
        yield from _stops(each, definitions, names, filters, seen | {name})


@lru_cache(maxsize=256)
def _tree(definition: Definition) -> Node:
    tree: Node = json.loads(definition.tree)
    return tree


def _declarations(tree: Node) -> list[Node]:
    return children(tree.get("columns_list", {}), "columns")


def _insertable_types(tree: Node) -> dict[str, TypeName]:
    given = (each for each in _declarations(tree) if each.get("default_specifier") not in _COMPUTED)
    return {each["name"]: _type(json.dumps(each["data_type"])) for each in given if "data_type" in each}


@lru_cache(maxsize=1024)
def _type(node: str) -> TypeName:
    return parse_type_name(to_sql(json.loads(node)))


def _columns_in(stop: _Stop, *clauses: str) -> list[str]:
    """Return the names that some clauses of a table use, also through aliases and computed columns."""
    owners = [node for node in walk(stop.tree) if node["type"] in ("Storage", "ColumnDeclaration")]
    waiting = [node[clause] for node in owners for clause in clauses if clause in node]
    found: list[str] = []
    while waiting:
        for node in walk(waiting.pop()):
            if node["type"] == "Identifier" and (name := name_parts(node)[-1]) not in found:
                found.append(name)
                waiting += [expression for alias, expression in stop.names if alias == name]
    return found


def _conditions_to_stay(tree: Node) -> Iterator[Node]:
    """Yield what a row must meet to be accepted by a table, and to be seen with FINAL."""
    for constraint in children(tree.get("columns_list", {}), "constraints"):
        yield constraint["expr"]
    for engine in engines_in(tree):
        columns = [each for each in children(engine, "arguments") if each["type"] == "Identifier"]
        if engine["name"].endswith("CollapsingMergeTree"):
            yield from columns[:1]  # the sign is 1
        elif engine["name"].endswith("ReplacingMergeTree") and (is_deleted := columns[1:]):
            yield call("not", *is_deleted)
