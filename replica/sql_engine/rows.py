"""Move rows between our Arrow layouts and the engine's tables."""

from __future__ import annotations

import json

import pyarrow as pa

from replica.protocol.quoting import backquote
from replica.schema import TableSchema, conform
from replica.sql_engine.port import Connection


def column_list(schema: TableSchema) -> str:
    """Return `name Type, …` for a CREATE statement."""
    return ", ".join(f"{backquote(column.name)} {column.type.text}" for column in schema.columns)


def create_table(connection: Connection, table: str, columns: str, engine: str = "Memory") -> None:
    """Create a temporary table. `columns` and `engine` are SQL."""
    connection.set({"allow_suspicious_low_cardinality_types": "1", "allow_suspicious_variant_types": "1"})
    connection.query(f"CREATE TEMPORARY TABLE {backquote(table)} ({columns}) ENGINE = {engine}")


def insert_rows(connection: Connection, table: str, rows: pa.Table, schema: TableSchema) -> None:
    """Append conformed rows, which may have a subset of the schema's columns, keeping their order."""
    if not rows.num_rows:
        return
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_table(rows)
    names = ", ".join(backquote(schema.column(name).name) for name in rows.column_names)
    connection.load(f"INSERT INTO {backquote(table)} ({names})", "ArrowStream", [memoryview(sink.getvalue())])


def describe(connection: Connection, select: str) -> list[tuple[str, str]]:
    """Return the name and type of each column of a SELECT."""
    sql = f"DESCRIBE ({select}) SETTINGS print_pretty_type_names = 0"
    lines = connection.query(sql, "JSONCompactEachRow").text.split("\n")
    return [(name, data_type) for name, data_type, *_ in map(json.loads, filter(None, lines))]


def select_rows(connection: Connection, select: str, schema: TableSchema) -> pa.Table:
    """Return, conformed, the result of a SELECT whose columns have the schema's names and types."""
    connection.set({"output_format_arrow_string_as_string": "0", "output_format_arrow_compression_method": "none"})
    return conform(pa.ipc.open_stream(connection.query(select, "ArrowStream").data).read_all(), schema)
