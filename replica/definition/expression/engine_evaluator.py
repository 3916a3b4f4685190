"""Compile and evaluate any ClickHouse expression in the SQL engine. Every call blocks.

A default that reads a dictionary or a Join table is computed only by an INSERT, on the server that receives it, and
the part stores the result. Replicas therefore agree even if their dictionaries differ.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, lru_cache

import pyarrow as pa

from replica.api.errors import (
    Aborted,
    BadArguments,
    ClickHouseError,
    IllegalColumn,
    NotImplementedInModel,
    OnlyDeclared,
    SqlSyntaxError,
    TimeoutExceeded,
)
from replica.definition.expression.compiled import Expression, Modulo
from replica.definition.expression.settings import Settings, may_change_input
from replica.definition.expression.vector import Vector
from replica.definition.sql_engine.arrow_export import survives_arrow
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.functions import built_in_functions
from replica.definition.sql_engine.guard import check_access, is_lookup
from replica.definition.sql_engine.port import REFUSAL_MARK, Connection
from replica.definition.sql_engine.rows import (
    column_list,
    create_table,
    describe,
    inline_rows,
    insert_rows,
    select_inline,
    select_rows,
)
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    name_parts,
    parse_expressions,
    string_of,
    subtrees,
    to_sql,
    walk,
)
from replica.protocol.quoting import abbreviated, backquote, string_literal
from replica.schema.table import Column, TableSchema
from replica.schema.types import NULL_TYPE, parse_type
from replica.schema.types.moments import DateTime
from replica.schema.types.wrappers import LowCardinality

BLOCK = "__block"
"""The table from which an expression reads its columns."""

Lookups = Callable[[str, pa.Table, TableSchema, TableSchema, Settings], pa.Table]
"""Runs a SELECT over the rows and schema of `BLOCK`, with dictionaries. The second schema is that of the result."""

_Name = tuple[str, str]
_MAY_LOOK_UP = re.compile(r"(?i)\b(dict|joinGet)\w*\(")
_ROW = Column("__row", parse_type("UInt8"))  # gives a block without other columns its length
_SCOPE = re.compile(rf"[:.]? [Ii]n scope \(?SELECT .* FROM {BLOCK}\)?", re.DOTALL)


def looked_up(schema: TableSchema) -> list[_Name]:
    """Return the dictionaries and Join tables that the defaults read. An ALIAS that reads one is never computed."""
    computed = (column for column in schema.columns if column.default_kind != "ALIAS")
    return sorted({name for column in computed for name in looked_up_by(column.default or "")})


def without_lookup(column: Column) -> Column:
    """Give an ALIAS that reads a dictionary an expression that needs none, and fails if it is computed for a row."""
    if column.default_kind != "ALIAS" or not looked_up_by(column.default or ""):
        return column
    why = (
        f"Column {column.name} is an ALIAS that reads a dictionary or Join table, and is only declared: "
        "write its expression in the query"
    )
    refusal = f"throwIf(materialize(1), {string_literal(REFUSAL_MARK + why + REFUSAL_MARK)})"
    value = f"defaultValueOfTypeName({string_literal(column.type.text)})"
    return replace(column, default=f"arrayElement([{value}], 1 + {refusal})")


def looked_up_by(expression: str) -> tuple[_Name, ...]:
    """Raises NotImplementedInModel for a name that is computed or lacks its database."""
    return _names(expression) if _MAY_LOOK_UP.search(expression) else ()


@lru_cache(maxsize=1024)
def _names(expression: str) -> tuple[_Name, ...]:
    return tuple(_name(call) for call in walk(parse_expressions(expression)[0]) if is_lookup(call))


def _name(call: Node) -> _Name:
    texts = [
        argument["name"] if argument["type"] == "Identifier" else string_of(argument)
        for argument in children(call, "arguments")
    ]
    database, _, table = (next(iter(texts), None) or "").partition(".")
    if not table:
        raise NotImplementedInModel(f"{to_sql(call)} is not supported here: write its table as 'database.name'")
    return database, table


def list_elements(text: str) -> list[str]:
    """Return the canonical text of each element of `a, b`, `(a, b)` or `tuple(a, b)`."""
    nodes = parse_expressions(text)
    while len(nodes) == 1:
        (node,) = nodes
        if node["type"] == "Function" and node["name"] == "tuple":
            nodes = children(node, "arguments")
        elif node["type"] == "Literal" and node["value"]["field_type"] == "Tuple":
            nodes = [{"type": "Literal", "value": value} for value in node["value"]["value"]]
        else:
            break
    return [to_sql(node) for node in nodes]


def compile_in_engine(text: str, schema: TableSchema, modulo: Modulo = Modulo.MODERN) -> Expression:
    """Compile an expression that gives one value per row. Raises the engine's errors, and AccessDenied."""
    tree, *others = parse_expressions(text)
    if others or "alias" in tree:
        raise SqlSyntaxError(f"{abbreviated(text)!r} is not an expression: it is a list or has an alias.")
    check_access(tree)
    canonical = to_sql(tree)
    _require_row_expression(tree, canonical)
    calls = [node for node in walk(tree) if node["type"] == "Function"]
    for call in calls:
        if call["name"] == Modulo.MODERN.value or call["name"].lower() == "mod":
            call["name"] = modulo.value
    sql, columns = to_sql(tree), _columns_read(tree, schema)
    # The type of a lookup depends on the dictionary, which a table must be able to load without.
    has_lookups = bool(looked_up_by(sql))
    type_text = NULL_TYPE.text if has_lookups else _type_of(sql, _inputs(schema, columns))
    # The type of `[]` or NULL has no layout of its own.
    data_type = parse_type(re.sub(r"\bNothing(?=[,)])", "UInt8", type_text))

    def compute(block: pa.Table) -> Vector:
        (values,) = evaluate_in_engine([Column("", data_type, sql)], block.select(sorted(columns)), schema)
        return Vector.of_column(values, data_type.value_type)

    return Expression(
        canonical,
        NULL_TYPE if type_text == NULL_TYPE.text else data_type.value_type,
        columns,
        compute,
        of_dictionary=isinstance(data_type, LowCardinality),
        deterministic=not has_lookups
        and non_deterministic_functions().isdisjoint(call["name"].lower() for call in calls),
        uses_engine=True,
    )


@lru_cache(maxsize=4096)
def _type_of(sql: str, inputs: TableSchema) -> str:
    """Cached by the columns that are read, so that an ALTER of other columns costs no round trips."""
    with _session(inputs) as connection:
        ((_, type_text),) = describe(connection, f"SELECT {sql} FROM {BLOCK}")
        describe(connection, f"SELECT 1 FROM {BLOCK} WHERE ignore({sql})")  # refuses aggregates and windows
    return type_text


def evaluate_in_engine(
    wanted: Sequence[Column],
    block: pa.Table,
    schema: TableSchema,
    settings: Settings = (),
    computed: Collection[str] = (),
    lookups: Lookups | None = None,
) -> list[pa.ChunkedArray]:
    """Compute the (already compiled) defaults of columns, cast to their types, in one query over a block.

    A time column has the server's time zone, unless it is among those `computed` from a default under `settings`.
    """
    results = TableSchema(tuple(Column(f"__value{at}", column.type) for at, column in enumerate(wanted)))
    select = ", ".join(
        f"CAST(({column.default}) AS {column.type.text}) AS {name}"
        for column, name in zip(wanted, results.names, strict=True)
    )
    inputs = _inputs(schema, frozenset(block.column_names))
    rows = pa.table([*block.columns, pa.repeat(_ROW.type.default, block.num_rows)], [*block.column_names, _ROW.name])
    reading = next((column.default for column in wanted if looked_up_by(column.default or "")), None)
    if not reading and (values := _in_one_query(select, rows, inputs, results, settings)):
        return list(values.columns)
    source = BLOCK
    if zone := dict(settings).get("session_timezone"):
        times = [backquote(each.name) for each in inputs.columns if each.name in computed and _lacks_zone(each)]
        if replaced := ", ".join(f"toTimeZone({name}, {string_literal(zone)}) AS {name}" for name in times):
            source = f"(SELECT * REPLACE ({replaced}) FROM {BLOCK})"
    if reading:
        if lookups is None:
            raise OnlyDeclared(
                f"{reading} is supported only in a default, for an INSERT into a permanent table: copy the rows with "
                "INSERT … SELECT"
            )
        return list(lookups(f"SELECT {select} FROM {source}", rows, inputs, results, settings).columns)
    with _session(inputs) as connection:
        connection.set({"max_threads": "1"})
        insert_rows(connection, BLOCK, rows, inputs)
        connection.set(dict(settings))  # only now, because the columns keep the server's time zone
        return list(select_rows(connection, f"SELECT {select} FROM {source}", results).columns)


def _in_one_query(
    select: str, rows: pa.Table, inputs: TableSchema, results: TableSchema, settings: Settings
) -> pa.Table | None:
    """Evaluate over a small block without a temporary table. Return None for other blocks, and after an error."""
    if may_change_input(settings) or not all(survives_arrow(each.type) for each in results.columns):
        return None
    if not (source := inline_rows(rows, inputs)):
        return None
    try:
        with connect() as connection:
            return select_inline(connection, f"SELECT {select} FROM {source} AS {BLOCK}", results, dict(settings))
    except (Aborted, TimeoutExceeded):
        raise
    except ClickHouseError:
        return None


def _lacks_zone(column: Column) -> bool:
    data_type = column.type.value_type
    return isinstance(data_type, DateTime) and data_type.zone_name is None


def _inputs(schema: TableSchema, names: frozenset[str]) -> TableSchema:
    return TableSchema((*(Column(name, schema.column(name).type) for name in sorted(names)), _ROW))


@contextmanager
def _session(inputs: TableSchema) -> Iterator[Connection]:
    try:
        with connect() as connection:
            create_table(connection, BLOCK, column_list(inputs))
            yield connection
    except ClickHouseError as problem:
        raise type(problem)(_SCOPE.sub("", problem.message)) from None


def _require_row_expression(tree: Node, text: str) -> None:
    for node in walk(tree):
        if node["type"].endswith(("Subquery", "Asterisk", "Matcher")):
            raise BadArguments(f"A key, default or constraint cannot contain a subquery, * or COLUMNS: {text}.")
        if node["type"] == "Function" and node["name"].lower() in ("arrayjoin", "unnest", "untuple"):
            raise IllegalColumn(f"A key, default or constraint cannot contain {node['name']}: {text}.")


def _columns_read(tree: Node, schema: TableSchema) -> frozenset[str]:
    """Return the columns that are named, also through a subcolumn, unless a lambda's parameter hides them."""
    found: set[str] = set()
    waiting = [(tree, frozenset[str]())]
    while waiting:
        node, hidden = waiting.pop()
        if node.get("type") == "Identifier" and (parts := name_parts(node))[0] not in hidden:
            prefixes = (".".join(parts).rsplit(".", cut)[0] for cut in range(node["name"].count(".") + 1))
            found.update([name for name in prefixes if name in schema][:1])
        elif node.get("name") == "lambda" and (arguments := children(node, "arguments")):
            hidden |= {each["name"] for each in walk(arguments[0]) if each["type"] == "Identifier"}
        waiting += ((child, hidden) for child in subtrees(node))
    return frozenset(found)


@cache
def non_deterministic_functions() -> frozenset[str]:
    functions = built_in_functions()
    return frozenset(each.name.lower() for each in functions if not (each.is_aggregate or each.is_deterministic))
