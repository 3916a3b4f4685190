"""The path of an inserted block through a server: to the asynchronous insert queue, or straight to its table."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import pyarrow as pa

from replica.api.commands import BlockOutcome, InsertOptions, RowSource
from replica.api.errors import reporting_full_disk
from replica.api.fault_points import Point
from replica.async_insert.queue import AsyncInserts
from replica.dedup.chunk_number import chunk_number
from replica.dedup.tokens import SourceToken
from replica.distributed.connections import Connections
from replica.engines.writes import Writes
from replica.runtime.environment import Environment, Peer
from replica.schema import conform
from replica.service.identity import ServerConfig
from replica.service.needed_tables import needed_by_write
from replica.service.registry import TableRegistry

Need = Callable[[Callable[[], set[str] | None]], Awaitable[None]]


class Inserts:
    """`queue` holds the asynchronous inserts, and `connections` sends blocks to other servers."""

    def __init__(
        self, environment: Environment, config: ServerConfig, registry: TableRegistry, local: Peer, need: Need
    ) -> None:
        self._config = config
        self._registry = registry
        self._views = registry.views
        self._need = need
        self._reach = environment.fault_points.reach
        self._writes = Writes(self._views, environment.workers)
        self.queue = AsyncInserts(
            environment.clock,
            self.insert_together,
            self._writes.as_current,
            config.settings.max_server_insert_memory_mib,
        )
        self.connections = Connections(environment, config.name, local, self._insert_locally)

    async def insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        """See `Server.insert`."""
        await self._reach(Point.INSERT_RECEIVED, f"{database}.{table}")
        outcome = await self._insert_locally(database, table, options, source_number, block)
        await self._reach(Point.BEFORE_RESPONSE, f"{database}.{table}")
        return outcome

    async def _insert_locally(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        with reporting_full_disk():
            return await self._insert(database, table, options, source_number, block)

    async def _insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        await self._need(lambda: needed_by_write([(database, table)], self._views, self._config.macros))
        await self._registry.names_are_stable.wait()
        is_first_chunk = source_number == 0 and not chunk_number(block)
        if options.async_insert and options.row_source is RowSource.DATA and is_first_chunk and block.num_rows:
            schema = self._views.schema((database, table))
            listed = conform(block, schema)
            if listed.nbytes < options.async_insert_max_data_size:
                decided = self._writes.async_deduplication((database, table), options)
                return await self.queue.insert(database, table, options, listed, decided, schema)
        await self._reach(Point.BEFORE_WRITE, f"{database}.{table}")
        return await self._writes.insert((database, table), options, source_number, block)

    async def insert_together(
        self, database: str, table: str, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        """See `Server.insert_together`."""
        await self._reach(Point.BEFORE_ASYNC_FLUSH, f"{database}.{table}")
        await self._reach(Point.BEFORE_WRITE, f"{database}.{table}")
        await self._registry.names_are_stable.wait()
        with reporting_full_disk():
            return await self._writes.insert_together((database, table), options, tokens, block)
