"""Convert the result of a SELECT to a table's types, for INSERT … SELECT and materialized views."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import pyarrow as pa

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE, cut
from replica.api.errors import NumberOfColumnsDoesntMatch
from replica.protocol.plurals import counted
from replica.protocol.quoting import backquote
from replica.schema import TableSchema
from replica.sql_engine.port import Connection
from replica.sql_engine.rows import column_list, create_table, describe, select_rows

_TARGET = "chsim selected rows"


def selected_rows(connection: Connection, select: str, columns: TableSchema) -> pa.Table:
    """Run a SELECT and cast its columns, by position, as ClickHouse's INSERT does."""
    create_table(connection, _TARGET, column_list(columns))
    connection.query(f"INSERT INTO {backquote(_TARGET)} SETTINGS max_insert_threads = 1, async_insert = 0 {select}")
    connection.set({"max_threads": "1", "limit": "0", "offset": "0"})
    return select_rows(connection, f"SELECT * FROM {backquote(_TARGET)}", columns)


def selected_blocks(
    connection: Connection,
    select: str,
    schema: TableSchema,
    columns: Sequence[str],
    settings: Mapping[str, str],
    *,
    strict: bool,
) -> Iterator[pa.Table]:
    """Yield the blocks of INSERT … SELECT. Raises NumberOfColumnsDoesntMatch and NoSuchColumnInTable."""
    names, width = columns or schema.ordinary.names, len(describe(connection, select))
    if width != len(names):
        raise NumberOfColumnsDoesntMatch(
            f"The SELECT returns {counted(width, 'column')}, but the INSERT expects {len(names)} "
            f"({', '.join(names)})."
        )
    rows = selected_rows(connection, select, TableSchema(tuple(map(schema.column, names))))
    return cut(rows.to_batches(), MAX_INSERT_BLOCK_SIZE)
