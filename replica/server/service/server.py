"""One server: starts and stops its components, and admits the requests of clients and other replicas.

All I/O goes through an `Environment`, so real processes and the simulator run the same code.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from replica.api.commands import (
    AlterSettings,
    BlockOutcome,
    Command,
    DatabaseCommand,
    Definition,
    DropDatabase,
    DropTable,
    InsertOptions,
    NameCommand,
    Question,
    RestartReplica,
    RestoreReplica,
)
from replica.api.errors import Aborted, NoSuchDataPart, reporting_full_disk
from replica.api.fault_points import Point
from replica.api.rows import InsertBlock, Scan
from replica.cluster.database.refusals import check_unlogged
from replica.cluster.ddl_queue.queue import DdlQueue
from replica.cluster.ddl_queue.worker import Host
from replica.cluster.distributed.connections import Connections
from replica.cluster.distributed.table import Initiator
from replica.dedup.chunk_number import chunk_number
from replica.dedup.tokens import SourceToken
from replica.definition.metadata.deployments import REPLICATED_DEFAULT
from replica.replication.async_insert.queue import AsyncInserts
from replica.replication.keeper.metadata_transaction import current_transaction
from replica.replication.keeper.session import SessionKeeper
from replica.replication.scheduling.pools import Pools
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.schema import conform
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.engines.views import Table
from replica.server.engines.writes import Writes
from replica.server.service.alter_table import Alters
from replica.server.service.catalog import Catalog
from replica.server.service.commands import execute_command
from replica.server.service.components import Components
from replica.server.service.database_tables import DatabaseTables
from replica.server.service.databases import Databases
from replica.server.service.ddl import Ddl
from replica.server.service.distributed_tables import DistributedTables
from replica.server.service.drop_table import Drops
from replica.server.service.entities import Entities
from replica.server.service.identity import SERVER_UUID_FILE, ServerConfig, load_server_uuid
from replica.server.service.lifecycle import TableLifecycle
from replica.server.service.needed_tables import needed_by_command, needed_by_scan, needed_by_write
from replica.server.service.refreshes import Refreshes
from replica.server.service.registry import DEFAULT_DATABASE, SYSTEM_DATABASE, TableRegistry
from replica.server.service.rename_journal import retry_renames
from replica.server.service.system_scans import scan_system
from replica.server.service.table_names import TableNames
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.environment import Environment, PartFiles, PartRequest
from replica.storage.telemetry.zookeeper_log import ZooKeeperLog

__all__ = ["DEFAULT_DATABASE", "SERVER_UUID_FILE", "SYSTEM_DATABASE", "Server", "ServerConfig"]


class Server:
    """Start it with `run`. Requests that arrive before `started` is set wait or are refused."""

    def __init__(self, environment: Environment, config: ServerConfig) -> None:
        self._environment = environment
        self._config = config
        self._reach = environment.fault_points.reach
        self._registry = TableRegistry(environment.query_engine)
        self._tables = self._registry.tables
        self.views = self._registry.views
        self.replicated_databases = self._registry.replicated_databases
        self._writes = Writes(self.views, environment.workers, config.settings.clickhouse_version)
        self._async_inserts = AsyncInserts(
            environment.clock,
            self.insert_together,
            self._writes.as_current,
            config.settings.max_server_insert_memory_mib,
        )
        self.connections = Connections(environment, config.name, self, self._insert_locally)
        components = Components(environment, config, self._registry, self._async_inserts, self.connections)
        self._components = components
        self._reads = components.reads
        self._execute = partial(execute_command, components)
        self.queries = components.queries
        self.started = components.started

    @property
    def ddl_queue(self) -> DdlQueue:
        return self._components.ddl_queue

    @ddl_queue.setter
    def ddl_queue(self, queue: DdlQueue) -> None:
        self._components.ddl_queue = queue

    @property
    def _share(self) -> ServerShare | None:
        return self._components.share

    @property
    def is_writable(self) -> bool:
        """True if the server has started and has a session, and none of its tables is read-only."""
        if self._share is None or self._share.sessions.current is None or not self.started.is_set():
            return False
        if self.views.failed:
            return False
        if not all(worker.is_active or worker.error for worker in self.replicated_databases.values()):
            return False
        return not any(each.state.is_readonly for each in self.started_replicas())

    @property
    def has_unflushed_inserts(self) -> bool:
        return self._async_inserts.has_unflushed

    def started_replicas(self) -> list[ReplicatedTable]:
        """Return the replicated tables, except those whose start is deferred."""
        return [each for each in self._tables.values() if isinstance(each, ReplicatedTable) and not each.is_deferred]

    async def run(self) -> None:
        """Load the tables, serve parts, keep a session; until cancelled."""
        environment, components = self._environment, self._components
        # Read first, so that a newer catalog stops the server before it changes anything.
        catalog = Catalog(environment.disk)
        contents = await catalog.contents()
        if contents.is_renaming:
            await retry_renames(environment.disk)
            contents = await catalog.contents()
        is_new = not (contents.databases or contents.definitions or contents.detached)
        if is_new and self._config.topology().configured.has_replicated_default:
            await catalog.add(REPLICATED_DEFAULT)
            contents.databases.append(REPLICATED_DEFAULT)
        components.entities = Entities(environment, contents.entities)
        server_uuid = await load_server_uuid(environment)
        sessions = SessionKeeper(environment.coordinator, server_uuid, ZooKeeperLog(environment.clock))
        share = components.share = ServerShare(
            environment,
            self._config.settings,
            sessions,
            Pools(self._config.settings),
            server_uuid,
            catalog.add,
            components.queries,
            snapshots=components.reads.snapshots,
            preserves_rows=self._config.preserves_rows,
            failed=self.views.failed,
            configured=self._config.topology().configured,
            is_replicated_database=lambda name: name in self._registry.replicated_databases,
        )
        components.alters = Alters(share, self._registry)
        interserver_address = await environment.transfer.serve(self)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(sessions.run())
                initiator = Initiator(share, self.connections, components.clusters.layout, tasks)
                components.distributed = DistributedTables(initiator, self._registry)
                components.lifecycle = TableLifecycle(
                    share, self._config, self._registry, tasks, interserver_address, components.distributed
                )
                components.drops = drops = Drops(share, catalog, self._config.macros, tasks)
                components.ddl = Ddl(environment, self._registry, components.lifecycle, drops)
                components.names = TableNames(environment.disk, self._registry, components.lifecycle, drops)
                components.refreshes = Refreshes(share, self._registry, components.ddl, components.names, tasks)
                await components.ddl.start(contents)
                await components.distributed.remove_orphans()
                self._catalog_changed()
                host, tables = self._ddl_host(share), partial(DatabaseTables, components, self)
                components.databases = Databases(
                    host, self._config.macros, self._registry, components.ddl, tables, tasks
                )
                components.databases.start()
                self.started.set()
                self.ddl_queue.open(host, tasks)
                try:
                    await self._async_inserts.run()
                finally:
                    await self.ddl_queue.close()
                    await components.distributed.shut_down()
        finally:
            await environment.transfer.stop()
            for _, each in sorted(self._tables.items()):
                await each.state.requests.abort(Aborted("This server is stopping"))

    async def wait_for_stored_tables(self) -> None:
        """Wait until each stored replica is active, or has a reason to be read-only other than that it is starting.

        ClickHouse: ReplicatedMergeTreeAttachThread.h, `waitFirstTry`.
        """
        await self.started.wait()
        assert self._share is not None
        for table in self.started_replicas():
            await self._share.sessions.connection_attempted.wait()
            await table.wait_started()

    # --- commands --------------------------------------------------------------------------------------------

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        """Execute a command and return its result rows. Raises ClickHouseError.

        A command that creates, drops, alters or restarts a table completes even if it is cancelled.
        """
        await self._components.need(lambda: needed_by_command(command, self.views, self._config.macros))
        try:
            with reporting_full_disk():
                rows = await self._execute_in_turn(command)
            if isinstance(command, Definition | DropTable | DropDatabase | NameCommand):
                await self._components.refreshes.wait_for_ended()
            return rows
        finally:
            if self.started.is_set() and not isinstance(command, Question):
                self._catalog_changed()

    def _catalog_changed(self) -> None:
        if self._registry.names_are_stable.is_set():
            self._components.note_definitions()
            self._components.refreshes.follow_catalog()

    async def _execute_in_turn(self, command: Command) -> list[dict[str, Any]]:
        await self._registry.names_are_stable.wait()
        if current_transaction() is None:
            check_unlogged(command, self.replicated_databases, refreshes=self.views.refreshes)
        if isinstance(command, RestartReplica) and not command.table:
            loaded = sorted(name for name, each in self._tables.items() if isinstance(each, ReplicatedTable))
            for name in (*loaded, *sorted(name for name, each in self.views.failed.items() if each.znodes)):
                await self.execute(RestartReplica(*name))
            return []
        if isinstance(command, NameCommand):
            await self.started.wait()
            await self._async_inserts.flush()  # they are queued by name
            await to_the_end(self._components.names.execute(command))
            return []
        if isinstance(
            command, Definition | DatabaseCommand | DropTable | AlterSettings | RestartReplica | RestoreReplica
        ):
            await self.started.wait()
            rows = await to_the_end(self._execute(command))
            if isinstance(command, DatabaseCommand) or self.views.find((command.database, command.table)) is None:
                return rows
            table = self._tables.get(self._registry.owned(command.database, command.table))
            if isinstance(table, ReplicatedTable):
                await table.wait_started()  # so that the next statement can use it
            return rows
        return await self._execute(command)

    # --- rows ------------------------------------------------------------------------------------------------

    async def insert(self, request: InsertBlock) -> BlockOutcome:
        """Insert a block. With `async_insert`, a small one waits in the queue, to be inserted with others.

        After a ClickHouseError nothing is written, unless a fault point has raised it.
        """
        await self._reach(Point.INSERT_RECEIVED, ".".join(request.name))
        outcome = await self._insert_locally(request)
        await self._reach(Point.BEFORE_RESPONSE, ".".join(request.name))
        return outcome

    async def _insert_locally(self, request: InsertBlock) -> BlockOutcome:
        with reporting_full_disk():
            return await self._insert(request)

    async def _insert(self, request: InsertBlock) -> BlockOutcome:
        name, options, block = request.name, request.options, request.block
        await self._components.need(lambda: needed_by_write([name], self.views, self._config.macros))
        await self._registry.names_are_stable.wait()
        is_first_chunk = request.source_number == 0 and not chunk_number(block)
        if is_first_chunk and block.num_rows and self._writes.may_queue(name, options):
            schema = self.views.schema(name)
            listed = conform(block, schema)
            if listed.nbytes < options.async_insert_max_data_size:
                decided = self._writes.async_deduplication(name, options)
                return await self._async_inserts.insert(*name, options, listed, decided, schema)
        await self._reach(Point.BEFORE_WRITE, ".".join(name))
        return await self._writes.insert(request)

    async def insert_together(
        self, database: str, table: str, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        """Insert a block that asynchronous inserts have put together, as `ReplicatedTable.insert_together`."""
        await self._reach(Point.BEFORE_ASYNC_FLUSH, f"{database}.{table}")
        await self._reach(Point.BEFORE_WRITE, f"{database}.{table}")
        await self._registry.names_are_stable.wait()
        with reporting_full_disk():
            return await self._writes.insert_together((database, table), options, tokens, block)

    async def scan(self, request: Scan) -> pa.Table:
        """Return the rows of a table at this moment, or of a system table. Raises ClickHouseError."""
        system = request.table if request.database == SYSTEM_DATABASE else ""
        sequential = request.sequential_consistency
        await self._components.need(lambda: needed_by_scan(system, sequential_consistency=sequential))
        await self._registry.names_are_stable.wait()
        if system:
            return await scan_system(self._components, system, request.columns, request.paths)
        return await self._reads.scan(request)

    def table(self, database: str, name: str) -> Table:
        """Return a table. Raises as `TableRegistry.table`."""
        return self._registry.table(database, name)

    def _ddl_host(self, share: ServerShare) -> Host:
        name = f"{self._config.name}:{self._config.settings.distributed_ddl_port}"
        return Host(
            name, share, self._components.clusters.layout, self._replicated_state, self.wait_for_stored_tables
        )

    def _replicated_state(self, database: str, name: str) -> TableState | None:
        table = self._tables.get((database, name))
        return table.state if isinstance(table, ReplicatedTable) else None

    def stored_tables(self) -> list[StoredTable]:
        """Return the state of each table that has parts."""
        return self._components.stored_tables()

    def replicated_table(self, database: str, name: str) -> ReplicatedTable:
        """Return a replicated table. Raises as `TableRegistry.replicated_table`."""
        return self._registry.replicated_table(database, name)

    # --- other replicas --------------------------------------------------------------------------------------

    async def send_part(self, request: PartRequest) -> PartFiles:
        """Return a part for another replica. Raises NoSuchDataPart, BadDataPartName."""
        for _, table in sorted(self._tables.items()):
            if isinstance(table, ReplicatedTable) and table.state.znodes.root == request.replica_path:
                await self._reach(Point.BEFORE_SENDING_PART, table.state.full_name)
                files = await table.send_part(request.part_name)
                if request.has_waited:
                    return files
                return PartFiles(files.files, table.state.send_throttler.reserve(files.size))
        raise NoSuchDataPart(f"This server has no table at {request.replica_path[:200]!r}")
