"""FINAL: the query reads a copy that has the table's own engine and the same parts."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa

from clickhouse_sim.sql.query.sources import Storage
from clickhouse_sim.sql.query.temporary_table import hidden
from clickhouse_sim.sql.references import Reference
from clickhouse_sim.sql.session import parse_change
from replica.protocol.part_name import PartName
from replica.schema import TableSchema
from replica.schema.virtual_columns import PART
from replica.sql_engine.syntax import Node, walk
from replica.storage.engine_merge import LeveledRows


def has_final(reference: Reference) -> bool:
    return bool((reference.table_expression or {}).get("final"))


def final_setting(tree: Node, reference: Reference, inherited: bool) -> bool:
    """Return the `final` setting at a reference: that of the innermost enclosing SELECT that sets it."""
    for select in walk(tree):
        if select["type"] == "SelectQuery" and "settings" in select:
            value = parse_change(select["settings"]).settings.get("final")
            if value is not None and any(each is reference.select for each in walk(select)):
                inherited = value.lower() not in ("0", "false")
    return inherited


def with_target_columns(columns: TableSchema, storage: Storage) -> TableSchema:
    """Add the columns that a Distributed table or materialized view omits, since the engine may need them."""
    if "columns" not in storage.clauses:
        return columns
    omitted = (each for each in TableSchema.parse(storage.clauses["columns"]).columns if each.name not in columns)
    return TableSchema((*columns.columns, *map(hidden, omitted)))


def parts_of(rows: pa.Table, names: tuple[str, ...]) -> Iterator[LeveledRows]:
    """Split the result of a scan that includes `PART`, keeping the named columns."""
    first = 0
    for each in rows[PART.name].value_counts().to_pylist():
        yield PartName.parse(each["values"].decode()).level, rows.slice(first, each["counts"]).select(names)
        first += each["counts"]
