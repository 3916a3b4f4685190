"""Declare the engine's copy of one of our tables."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from clickhouse_sim.sql.query.sources import Storage
from clickhouse_sim.sql.query.usage import needed_columns
from clickhouse_sim.sql.references import TableName
from replica.protocol.quoting import backquote, string_literal
from replica.schema import Column, TableSchema, parse_type
from replica.schema.virtual_columns import VIRTUAL_COLUMNS

LOADING = {
    "max_threads": "1",  # keeps rows in the order of their parts
    "insert_allow_materialized_columns": "1",
    "optimize_on_insert": "0",
    "allow_suspicious_primary_key": "1",
}


def copied_columns(storage: Storage, mentioned: Collection[str], *, whole: bool) -> TableSchema:
    """Return the columns that the query may use, including virtual ones."""
    schema = storage.schema
    columns = [schema.column(name) for name in (schema.names if whole else needed_columns(schema, mentioned))]
    if any(each.default_kind == "ALIAS" for each in columns):
        columns = list(schema.columns)
    if is_merge_tree(storage):
        columns += [hidden(each) for each in VIRTUAL_COLUMNS if each.name in mentioned and each.name not in schema]
    return TableSchema(tuple(each for each in columns if each.default_kind != "EPHEMERAL"))


def name_columns(name: TableName, storage: Storage, mentioned: Collection[str]) -> list[Column]:
    """Return the virtual columns `_database` and `_table`, for which the engine would give the copy's name."""
    return [
        Column(column, parse_type("LowCardinality(String)"), string_literal(value), "ALIAS")
        for column, value in (("_database", name.database), ("_table", name.table))
        if column in mentioned and column not in storage.schema
    ]


def hidden(column: Column) -> Column:
    """Return a column that is loaded like any other but is left out of `SELECT *`."""
    default = f"defaultValueOfTypeName({string_literal(column.type.text)})"
    return Column(column.name, column.type, default, "MATERIALIZED")


def declaration(column: Column) -> str:
    column = hidden(column) if column.default_kind == "MATERIALIZED" else column
    default = "" if column.default_kind == "DEFAULT" else f" {column.default_kind} {column.default}"
    return f"{backquote(column.name)} {column.type.text}{default}"


def is_merge_tree(storage: Storage) -> bool:
    return storage.clauses.get("engine", "").endswith("MergeTree")


def merge_tree_engine(clauses: Mapping[str, str]) -> str:
    """Return an engine that supports SAMPLE and PREWHERE, and never merges."""
    sample = f" SAMPLE BY {clauses['sample_by']}" if clauses["sample_by"] else ""
    return (
        f"MergeTree ORDER BY ({clauses['order_by']}){sample} "
        "SETTINGS allow_nullable_key = 1, max_bytes_to_merge_at_max_space_in_pool = 0"
    )
