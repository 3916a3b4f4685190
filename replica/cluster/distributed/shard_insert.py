"""One INSERT into a shard's table: the chunks are converted to its types and joined as its server would join them.

ClickHouse: RemoteInserter.cpp, and TCPHandler.cpp on the receiving side.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import pyarrow as pa

from replica.api.commands import BlockOutcome, InsertOptions
from replica.api.errors import IllegalColumn, NoSuchColumnInTable
from replica.api.rows import InsertBlock
from replica.cluster.distributed.connections import Connection
from replica.cluster.distributed.settings import SendSettings
from replica.definition.expression.conversion import converted
from replica.replication.insert.squashing import Squasher, byte_size
from replica.schema import Column, TableSchema
from replica.schema.types import parse_type
from replica.storage.runtime.environment import Workers


class ShardInsert:
    """`sent` are the columns of the chunks. Raises NoSuchColumnInTable and IllegalColumn if the table refuses one."""

    def __init__(
        self, connection: Connection, sent: TableSchema, options: InsertOptions, workers: Workers, first: int = 0
    ) -> None:
        settings = SendSettings.of(options)
        self.connection = connection
        self._sent = sent
        self._options = options
        self._workers = workers
        self._number = first
        self._header = TableSchema(tuple(_column(connection, name, settings) for name in sent.names))
        max_rows = settings.max_insert_block_size if settings.use_strict_insert_block_limits else 0
        self._squasher = Squasher(
            self._header, settings.min_insert_block_size_rows, settings.min_insert_block_size_bytes, max_rows, first
        )

    async def blocks(self, chunks: Sequence[pa.Table], *, is_last: bool) -> list[pa.Table]:
        """Add chunks, and return the blocks that are ready to be sent. Raises if a value cannot be converted."""
        return await self._workers.run("prepare insert", partial(self._blocks, chunks, is_last))

    def _blocks(self, chunks: Sequence[pa.Table], is_last: bool) -> list[pa.Table]:
        header = self._header
        batches = [one_batch(converted(each, self._sent, header, header.names)) for each in chunks if each.num_rows]
        if self._options.async_insert:
            size = sum(byte_size(each, header) for each in batches)
            if batches and is_last and not self._number and size < self._options.async_insert_max_data_size:
                return [pa.Table.from_batches(batches)]
            self._options = replace(self._options, async_insert=False)
        blocks = [block for each in batches for block in self._squasher.add(each)]
        return blocks + self._squasher.finish() if is_last else blocks

    async def send(self, block: pa.Table) -> BlockOutcome:
        """Raises the server's error. After NetworkError or SocketTimeout, the block may or may not be stored."""
        self._number += 1
        return await self.connection.insert(
            InsertBlock(*self.connection.table, self._options, self._number - 1, block)
        )


def one_batch(rows: pa.Table) -> pa.RecordBatch:
    """Return a table that has rows as a single batch."""
    return rows.combine_chunks().to_batches()[0]


def _column(connection: Connection, name: str, settings: SendSettings) -> Column:
    where = f"{'.'.join(connection.table)} on {connection.server}"
    type_text, kind = connection.columns.get(name, ("", "ALIAS"))
    if kind == "ALIAS":
        raise NoSuchColumnInTable(
            f"No such column {name} in table {where}: add it, or drop it from the Distributed table"
        )
    if kind == "MATERIALIZED" and not settings.insert_allow_materialized_columns:
        raise IllegalColumn(f"Cannot insert column {name}, because it is MATERIALIZED in table {where}")
    return Column(name, parse_type(type_text))
