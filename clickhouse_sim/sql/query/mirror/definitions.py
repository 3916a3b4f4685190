"""The definitions under which the mirror holds our tables."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import pyarrow as pa

from clickhouse_sim.sql.query.mirror.objects import Mirrored
from clickhouse_sim.sql.query.mirror.usage import needed_columns
from clickhouse_sim.sql.text.references import TableName
from replica.definition.expression.engine_evaluator import without_lookup
from replica.definition.sql_engine.syntax import children, parse, to_sql
from replica.protocol.quoting import backquote, string_literal
from replica.schema import Column, TableSchema, parse_type

_LAYOUTS = {"cache": "hashed", "ssd_cache": "hashed", "direct": "hashed"}


def quoted(name: TableName) -> str:
    return f"{backquote(name.database)}.{backquote(name.table)}"


def column_list(columns: Iterable[Column], *elements: str) -> str:
    """Return the columns and other elements in parentheses. Stored columns get no default, as each is loaded."""
    declared = [_declaration(each) for each in columns if each.default_kind != "EPHEMERAL"]
    return f"({', '.join([*declared, *filter(None, elements)])})"


def _declaration(column: Column) -> str:
    column = hidden(column) if column.default_kind == "MATERIALIZED" else without_lookup(column)
    default = "" if column.default_kind == "DEFAULT" else f" {column.default_kind} {column.default}"
    return f"{backquote(column.name)} {column.type.text}{default}"


def hidden(column: Column) -> Column:
    """Return a column that is loaded like any other but is left out of `SELECT *`."""
    default = f"defaultValueOfTypeName({string_literal(column.type.text)})"
    return Column(column.name, column.type, default, "MATERIALIZED")


def name_columns(name: TableName, schema: TableSchema, mentioned: Collection[str]) -> list[Column]:
    """Return the mentioned ones of `_database` and `_table`, for an object that stands in for the named table."""
    return [
        Column(column, parse_type("LowCardinality(String)"), string_literal(value), "ALIAS")
        for column, value in (("_database", name.database), ("_table", name.table))
        if column in mentioned and column not in schema
    ]


def used_columns(schema: TableSchema, mentioned: Collection[str], *, whole: bool) -> TableSchema:
    """Return the columns that a query may use."""
    columns = [schema.column(name) for name in (schema.names if whole else needed_columns(schema, mentioned))]
    is_whole = len(columns) == len(schema.columns) or any(each.default_kind == "ALIAS" for each in columns)
    return schema if is_whole else TableSchema(tuple(columns))


def memory_table(schema: TableSchema, rows: pa.Table, extra: Iterable[Column] = ()) -> Mirrored:
    return Mirrored("TABLE", f"{column_list((*schema.columns, *extra))} ENGINE = Memory", schema, rows=rows)


def forwarder(columns: Iterable[Column], target: TableName) -> Mirrored:
    """Return an object that has its own columns and reads them from the target, with FINAL, SAMPLE and PREWHERE."""
    return Mirrored("MATERIALIZED VIEW", f"TO {quoted(target)} {column_list(columns)} AS SELECT 1")


def engine_clause(statement: str) -> str:
    """Return `ENGINE = …` of a Join or Set table, which the mirror must not keep on disk."""
    storage = parse(statement)["storage"]
    changes = [each for each in storage.pop("settings", {}).get("changes", []) if each["name"] != "disk"]
    changes = [each for each in changes if each["name"] != "persistent"]
    changes.append({"name": "persistent", "value": {"field_type": "UInt64", "value": 0}})
    return to_sql({**storage, "settings": {"type": "SetQuery", "changes": changes}})


def dictionary(statement: str, rows: TableName, origin: Mirrored) -> Mirrored:
    """Return a dictionary over the table `rows`, which holds what its real source gave at the last load."""
    tree = parse(statement)
    for attribute in children(tree, "dictionary_attributes_list"):
        attribute.pop("expression", None)
    # The engine reads its own address without a connection. It cannot resolve the default, `localhost`.
    table = f"DB {string_literal(rows.database)} TABLE {string_literal(rows.table)}"
    source = f"SOURCE(CLICKHOUSE(HOST '127.0.0.1' {table}))"
    own = parse(f"CREATE DICTIONARY d (k UInt64) PRIMARY KEY k {source} LAYOUT(FLAT()) LIFETIME(0)")
    clauses = {
        key: tree["dictionary"][key] for key in ("primary_key", "layout", "range") if key in tree["dictionary"]
    }
    kind = clauses["layout"]["layout_type"].lower()
    if (simple := kind.removeprefix("complex_key_")) in _LAYOUTS:
        clauses["layout"] = {**own["dictionary"]["layout"], "layout_type": kind.replace(simple, _LAYOUTS[simple])}
    own["dictionary"].update(clauses)
    own["dictionary_attributes_list"] = tree["dictionary_attributes_list"]
    return Mirrored("DICTIONARY", to_sql(own).removeprefix("CREATE DICTIONARY d "), origin=origin)
