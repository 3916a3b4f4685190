"""The components of one server, which `Server` starts and its request handlers share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replica.cluster.ddl_queue.queue import DdlQueue
from replica.cluster.distributed.connections import Connections
from replica.replication.async_insert.queue import AsyncInserts
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.server.engines.reads import Reads
from replica.server.service.alter_table import Alters
from replica.server.service.cluster_names import ClusterNames
from replica.server.service.databases import Databases
from replica.server.service.ddl import Ddl
from replica.server.service.distributed_tables import DistributedTables
from replica.server.service.drop_table import Drops
from replica.server.service.entities import Entities
from replica.server.service.identity import ServerConfig
from replica.server.service.lifecycle import TableLifecycle
from replica.server.service.refreshes import Refreshes
from replica.server.service.registry import TableRegistry
from replica.server.service.table_names import TableNames
from replica.server.system_tables.definition_times import DefinitionTimes
from replica.storage.runtime.environment import Environment
from replica.storage.telemetry.query_log import QueryLog


class Components:
    # `Server.run` creates these before it sets `started`.
    entities: Entities
    alters: Alters
    distributed: DistributedTables
    lifecycle: TableLifecycle
    ddl: Ddl
    drops: Drops
    databases: Databases
    names: TableNames
    refreshes: Refreshes

    def __init__(
        self,
        environment: Environment,
        config: ServerConfig,
        registry: TableRegistry,
        async_inserts: AsyncInserts,
        connections: Connections,
    ) -> None:
        self.environment = environment
        self.config = config
        self.registry = registry
        self.views = self.registry.views
        self.reads = Reads(self.views, environment.workers)
        self.async_inserts = async_inserts
        self.connections = connections
        self.queries = QueryLog(environment.clock)
        self.clusters = ClusterNames(environment.disk, config, registry.replicated_databases)
        self.ddl_queue = DdlQueue()
        self.share: ServerShare | None = None
        self.started = asyncio.Event()
        self._definition_times = DefinitionTimes()

    async def need(self, paths: Callable[[], set[str] | None]) -> None:
        """Wait for the tables at these coordinator paths, if their start was deferred."""
        if not (startup := self.environment.startup).is_over:
            await self.started.wait()
            await startup.need(paths())

    def note_definitions(self) -> dict[tuple[str, str], int]:
        """Record which definitions have changed, and return the time of each one's last change."""
        return self._definition_times.update(map(self.views.stored, self.views.names()), self.environment.clock.now())

    def stored_tables(self) -> list[StoredTable]:
        """Return the state of each table that has parts."""
        return [table.state for _, table in sorted(self.registry.tables.items())]
