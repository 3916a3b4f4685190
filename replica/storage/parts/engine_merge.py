"""Combine rows with equal sorting keys, as ReplacingMergeTree, SummingMergeTree and the other engines do.

The rows pass through a temporary table of the SQL engine, so the rules are ClickHouse's own. Every function blocks.

ClickHouse: MergeTreeDataWriter.cpp, `mergeBlock`; MergeTask.cpp, `MergePartsStep`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import numpy as np
import pyarrow as pa

from replica.api.commands import MergingMode
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.rows import (
    INLINE_INPUT,
    column_list,
    create_table,
    inline_rows,
    insert_rows,
    select_rows,
)
from replica.protocol.quoting import backquote
from replica.schema import Column, TableSchema, parse_type
from replica.storage.parts.replacing import is_copied_unchanged, latest_rows

LeveledRows = tuple[int, pa.Table]
"""The level and the rows of a part."""

_TABLE = "merged"
_ROW = Column("__row", parse_type("Int64"))
_CHOOSING = (MergingMode.REPLACING, MergingMode.COLLAPSING, MergingMode.VERSIONED_COLLAPSING)
_UNCOMPRESSED = "default_compression_codec = 'NONE'"  # the table is read once, right away
_ONE_PART_IN_ORDER = (
    f"min_insert_block_size_rows = {2**40}, min_insert_block_size_bytes = {2**40}, max_threads = 1, "
    "max_insert_threads = 1, async_insert = 0"
)


def load_parts(
    connection: Connection, table: str, engine: str, parts: Iterable[LeveledRows], schema: TableSchema
) -> None:
    """Insert the parts into a table of the SQL engine, in order, each as a part of its own.

    The engine's algorithms assume that a part above level 0 is already merged, and `optimize_on_insert` is the way to
    give an inserted part such a level. Summing ignores levels, and would lose rows that were updated to zero.
    """
    for level, rows in parts:
        _insert(connection, table, rows, schema, optimize=level > 0 and not engine.startswith(MergingMode.SUMMING))


def inserted_rows(structure: TableStructure, rows: pa.Table, level: int) -> pa.Table:
    """Return the sorted rows of a new part, merged unless its level is 0. Raises the engine's errors."""
    if level and (latest := latest_rows(structure, rows)) is not None:
        return rows.take(latest)
    schema = structure.schema.stored
    with connect() as connection:
        _create(connection, structure, schema)
        _insert(connection, _TABLE, rows, schema, optimize=level > 0)
        return _read(connection, schema)


def combined_rows(structure: TableStructure, parts: Sequence[LeveledRows], *, cleanup: bool) -> pa.Table:
    """Return the rows that a merge of the parts leaves. Raises the engine's errors."""
    schema = structure.schema.stored
    if not _only_chooses(structure):
        return _merged(structure, parts, schema, cleanup=cleanup)
    rows = pa.concat_tables(rows for _, rows in parts)
    chosen = None if cleanup else latest_rows(structure, rows)
    if chosen is None:
        chosen = _chosen_rows(structure, parts, cleanup=cleanup)
    return rows.take(chosen)


def _only_chooses(structure: TableStructure) -> bool:
    """Return whether a merge copies rows unchanged, and needs only the keys and the engine's arguments to choose."""
    schema = structure.schema.stored
    return structure.merging.mode in _CHOOSING and _ROW.name not in schema and is_copied_unchanged(schema)


def _chosen_rows(structure: TableStructure, parts: Sequence[LeveledRows], *, cleanup: bool) -> np.ndarray:
    """Return the numbers of the rows that a merge keeps, counted through all parts."""
    merging = structure.merging
    deciding = {merging.sign, merging.version, merging.is_deleted, *structure.partition_key.columns}
    deciding.update(name for key in structure.sorting_key.expressions for name in key.columns)
    columns = [each for each in structure.schema.stored.columns if each.name in deciding]
    schema = TableSchema((*columns, _ROW))
    numbered, first = [], 0
    for level, rows in parts:
        values = [*(rows[each.name] for each in columns), pa.arange(first, first + rows.num_rows)]
        numbered.append((level, pa.table(values, schema=schema.arrow_schema)))
        first += rows.num_rows
    return np.asarray(_merged(structure, numbered, schema, cleanup=cleanup)[_ROW.name].to_numpy())


def _merged(
    structure: TableStructure, parts: Iterable[LeveledRows], schema: TableSchema, *, cleanup: bool
) -> pa.Table:
    with connect() as connection:
        _create(connection, structure, schema)
        load_parts(connection, _TABLE, structure.merging.copy_engine, parts, schema)
        mode = "FINAL CLEANUP" if cleanup else "FINAL"
        connection.query(f"OPTIMIZE TABLE {_TABLE} {mode}")
        return _read(connection, schema)


def _create(connection: Connection, structure: TableStructure, schema: TableSchema) -> None:
    connection.set({"max_threads": "1", "allow_suspicious_primary_key": "1"})
    create_table(connection, _TABLE, column_list(schema), f"{structure.merging.copy_engine}, {_UNCOMPRESSED}")


def _insert(connection: Connection, table: str, rows: pa.Table, schema: TableSchema, *, optimize: bool) -> None:
    """Use INSERT … SELECT, because `Connection.load` cannot report the errors of a merging engine."""
    names = ", ".join(map(backquote, rows.column_names))
    insert = (
        f"INSERT INTO {backquote(table)} ({names}) SETTINGS {_ONE_PART_IN_ORDER}, optimize_on_insert = {optimize:d}"
    )
    if tuple(rows.column_names) == schema.names and (inline := inline_rows(rows, schema)):
        connection.query(f"{insert}, {INLINE_INPUT} SELECT {names} FROM {inline}")
        return
    source = f"{table}.source"
    create_table(connection, source, column_list(schema))
    insert_rows(connection, source, rows, schema)
    connection.query(f"{insert} SELECT {names} FROM {backquote(source)}")
    connection.query(f"DROP TEMPORARY TABLE {backquote(source)}")


def _read(connection: Connection, schema: TableSchema) -> pa.Table:
    return select_rows(connection, f"SELECT * FROM {_TABLE}", schema)
