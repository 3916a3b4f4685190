"""One server: dispatches the requests of clients and other replicas to its tables.

All I/O goes through an `Environment`, so real processes and the simulator run the same code.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from replica.api.commands import (
    AlterSettings,
    AlterTable,
    ArmFault,
    AwaitDdl,
    BlockOutcome,
    CheckTable,
    Command,
    ControlView,
    CreateDatabase,
    CreatePlainView,
    CreateView,
    DatabaseCommand,
    Definition,
    Dependent,
    DescribeCluster,
    DescribeStorage,
    DescribeTable,
    DropDatabase,
    DropPartition,
    DropReplica,
    DropTable,
    EnqueueDdl,
    FetchPartition,
    FlushAsyncInserts,
    FlushDistributed,
    InsertOptions,
    KillMutation,
    KillPartMove,
    KillQuery,
    ListClusters,
    ListFaults,
    ListParts,
    ListTables,
    ModifyQuery,
    ModifyRefresh,
    Mutate,
    NameCommand,
    OptimizeTable,
    PartitionCommand,
    ProbeTable,
    Question,
    RankReplicas,
    ReloadDictionaries,
    ReplacePartition,
    ReportQuery,
    RestartReplica,
    RestoreReplica,
    RowSource,
    ShowCreateTable,
    SwitchAction,
    SwitchDistributedSends,
    SyncReplica,
    UseCluster,
)
from replica.api.commands.entities import EntityCommand
from replica.api.errors import (
    Aborted,
    BadArguments,
    NoSuchDataPart,
    reporting_full_disk,
)
from replica.api.fault_points import Point
from replica.async_insert.queue import AsyncInserts
from replica.ddl_queue.queue import DdlQueue
from replica.ddl_queue.worker import Host
from replica.dedup.chunk_number import chunk_number
from replica.dedup.tokens import SourceToken
from replica.distributed.connections import Connections
from replica.distributed.settings import SendSettings
from replica.distributed.table import Initiator
from replica.engines.reads import Reads
from replica.engines.replicated_merge_tree import ReplicatedTable
from replica.engines.views import Table
from replica.engines.writes import Writes
from replica.keeper.session import SessionKeeper
from replica.metadata.create_statement import laid_out
from replica.metadata.releases import with_release_defaults
from replica.mutations.memory import mutate_memory
from replica.mutations.statements import kill, mutate
from replica.partition_commands.check_table import check_table
from replica.partition_commands.replace_partition import check_source
from replica.protocol.macros import expanded
from replica.runtime.cancellation import to_the_end
from replica.runtime.environment import Environment, PartFiles, PartRequest
from replica.scheduling.pools import Pools
from replica.schema import conform
from replica.service.alter_table import Alters
from replica.service.catalog import Catalog
from replica.service.cluster_names import ClusterNames
from replica.service.ddl import Ddl
from replica.service.distributed_tables import DistributedTables
from replica.service.drop_replica import drop_replicas
from replica.service.drop_table import Drops
from replica.service.entities import Entities
from replica.service.identity import (
    SERVER_UUID_FILE,
    ServerConfig,
    load_server_uuid,
)
from replica.service.lifecycle import TableLifecycle
from replica.service.needed_tables import needed_by_command, needed_by_scan, needed_by_write
from replica.service.refreshes import Refreshes
from replica.service.registry import DEFAULT_DATABASE, SYSTEM_DATABASE, TableRegistry
from replica.service.rename_journal import complete_renames
from replica.service.table_names import TableNames
from replica.state.replicated import TableState
from replica.state.special import SpecialTable
from replica.state.stored_table import ServerShare, StoredTable
from replica.system_tables import SYSTEM_TABLES, Asked, scan_system_table, system_table
from replica.system_tables.definition_times import DefinitionTimes
from replica.system_tables.partition_values import load_partition_values
from replica.telemetry.query_log import QueryLog
from replica.telemetry.zookeeper_log import ZooKeeperLog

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
        self._reads = Reads(self.views, environment.workers)
        self._writes = Writes(self.views, environment.workers)
        self._async_inserts = AsyncInserts(
            environment.clock,
            self.insert_together,
            self._writes.as_current,
            config.settings.max_server_insert_memory_mib,
        )
        self.connections = Connections(environment, config.name, self, self._insert_locally)
        self.queries = QueryLog(environment.clock)
        self._clusters = ClusterNames(environment.disk, config)
        self._definition_times = DefinitionTimes()
        self.ddl_queue = DdlQueue()
        self._share: ServerShare | None = None
        self.started = asyncio.Event()

    @property
    def is_writable(self) -> bool:
        """True if the server has started and has a session, and none of its tables is read-only."""
        if self._share is None or self._share.sessions.current is None or not self.started.is_set():
            return False
        if self.views.failed:
            return False
        return not any(each.state.is_readonly for each in self.started_replicas())

    def started_replicas(self) -> list[ReplicatedTable]:
        """Return the replicated tables, except those whose start is deferred."""
        return [each for each in self._tables.values() if isinstance(each, ReplicatedTable) and not each.is_deferred]

    async def _need(self, paths: Callable[[], set[str] | None]) -> None:
        if not (startup := self._environment.startup).is_over:
            await self.started.wait()
            await startup.need(paths())

    async def run(self) -> None:
        """Load the tables, serve parts, keep a session; until cancelled."""
        environment = self._environment
        # Read first, so that a newer catalog stops the server before it changes anything.
        catalog = Catalog(environment.disk)
        contents = await catalog.contents()
        if contents.is_renaming:
            await complete_renames(environment.disk)
            contents = await catalog.contents()
        self._entities = Entities(environment, contents.entities)
        server_uuid = await load_server_uuid(environment)
        sessions = SessionKeeper(environment.coordinator, server_uuid, ZooKeeperLog(environment.clock))
        self._share = ServerShare(
            environment,
            self._config.settings,
            sessions,
            Pools(self._config.settings),
            server_uuid,
            catalog.add,
            snapshots=self._reads.snapshots,
            preserves_rows=self._config.preserves_rows,
            failed=self.views.failed,
        )
        self._alters = Alters(self._share, self._registry)
        interserver_address = await environment.transfer.serve(self)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(sessions.run())
                initiator = Initiator(self._share, self.connections, self._clusters.layout, tasks)
                self._distributed = DistributedTables(initiator, self._registry)
                self._lifecycle = TableLifecycle(
                    self._share, self._config, self._registry, tasks, interserver_address, self._distributed
                )
                drops = Drops(self._share, catalog, self._config.macros, tasks)
                self._ddl = Ddl(environment, self._registry, self._lifecycle, drops)
                self._names = TableNames(environment.disk, self._registry, self._lifecycle, drops)
                self._refreshes = Refreshes(self._share, self._registry, self._ddl, self._names, tasks)
                await self._ddl.start(contents)
                await self._distributed.remove_orphans()
                self._catalog_changed()
                self.started.set()
                self.ddl_queue.open(self._ddl_host(self._share), tasks)
                try:
                    await self._async_inserts.run()
                finally:
                    await self.ddl_queue.close()
                    await self._distributed.shut_down()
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
        await self._need(lambda: needed_by_command(command, self.views, self._config.macros))
        try:
            with reporting_full_disk():
                rows = await self._execute_in_turn(command)
            if isinstance(command, Definition | DropTable | DropDatabase | NameCommand):
                await self._refreshes.wait_for_ended()
            return rows
        finally:
            if self.started.is_set() and not isinstance(command, Question):
                self._catalog_changed()

    def _catalog_changed(self) -> None:
        if self._registry.names_are_stable.is_set():
            self._note_definitions()
            self._refreshes.follow_catalog()

    async def _execute_in_turn(self, command: Command) -> list[dict[str, Any]]:
        await self._registry.names_are_stable.wait()
        if isinstance(command, RestartReplica) and not command.table:
            loaded = sorted(name for name, each in self._tables.items() if isinstance(each, ReplicatedTable))
            for name in (*loaded, *sorted(name for name, each in self.views.failed.items() if each.znodes)):
                await self.execute(RestartReplica(*name))
            return []
        if isinstance(command, NameCommand):
            await self.started.wait()
            await self._async_inserts.flush()  # they are queued by name
            await to_the_end(self._names.execute(command))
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

    async def _execute(self, command: Command) -> list[dict[str, Any]]:
        match command:
            case _ if isinstance(command, Definition):
                await self._ddl.create(with_release_defaults(command, self._config.settings.clickhouse_version))
                if isinstance(command, CreateView | CreatePlainView):
                    await self._registry.load_folded_dictionaries(command, self._reads)
                return []
            case DropTable():
                await self._ddl.drop(command)
                return []
            case CreateDatabase():
                await self._ddl.create_database(command)
                return []
            case DropDatabase():
                await self._ddl.drop_database(command)
                return []
            case AlterSettings():
                await self._lifecycle.alter_settings(command)
                return []
            case AlterTable():
                await self.started.wait()
                await self._alters.alter(command)
                return []
            case ModifyQuery():
                await self.started.wait()
                await self._alters.modify_query(command)
                return []
            case ModifyRefresh():
                await self.started.wait()
                await self._refreshes.modify(command)
                return []
            case ControlView():
                await self.started.wait()
                await self._refreshes.control(command)
                return []
            case FlushDistributed() | SwitchDistributedSends() | ProbeTable():
                await self.started.wait()
                return await self._distributed.execute(command)
            case SwitchAction():
                for table in self._meant(command):
                    table.state.switch(command.action, stop=command.stop)
                return []
            case SyncReplica():
                await self.replicated_table(command.database, command.table).sync(command.mode, command.timeout)
                return []
            case DropReplica(table=""):
                await self.started.wait()
                assert self._share is not None
                self.views.check_database(command.database or DEFAULT_DATABASE)
                await drop_replicas(self._share, command)
                return []
            case DropReplica():
                await self.replicated_table(command.database, command.table).drop_replica(command.replica)
                return []
            case RestartReplica():
                await self._lifecycle.restart(command)
                return []
            case RestoreReplica():
                await self._lifecycle.restore(command)
                return []
            case FlushAsyncInserts(tables):
                for name in tables:
                    self.views.schema(name)
                await self._async_inserts.flush(lambda shape: not tables or (shape.database, shape.table) in tables)
                return []
            case _ if isinstance(command, EntityCommand):
                await self.started.wait()
                await to_the_end(self._entities.execute(command))
                return []
            case ReloadDictionaries():
                await self._registry.reload_dictionaries(command, self._reads)
                return []
            case DescribeTable():
                return self._registry.describe(command)
            case ShowCreateTable():
                job = partial(laid_out, self._registry.create_query(command))
                return [{"statement": await self._environment.workers.run("format statement", job)}]
            case DescribeStorage():
                return [self._registry.describe_storage(command)]
            case OptimizeTable():
                return await self.table(command.database, command.table).optimize(command)
            case ArmFault() | ListFaults():
                return self._environment.fault_points.execute(command)
            case Mutate():
                return [{"mutation_id": await self._mutate(command)}]
            case KillMutation():
                return [{"kill_status": await kill(self.table(command.database, command.table).state, command)}]
            case KillPartMove():
                source = self.replicated_table(command.database, command.table)
                return [{"kill_status": await source.kill_part_move(command.task_uuid)}]
            case ReportQuery():
                return [{"is_cancelled": self.queries.report(command)}]
            case KillQuery():
                if query := self.queries.kill(command.query_id):
                    await self._environment.workers.run("kill query", query.cancel)
                return []
            case ListClusters():
                return await self._clusters.listed()
            case DescribeCluster():
                return [self._clusters.describe(command.name)]
            case RankReplicas(replicas, settings):
                chosen = SendSettings.of(InsertOptions(view_settings=settings))
                return [{"name": name} for name in self.connections.in_order(replicas, chosen)]
            case UseCluster():
                return [await self._clusters.use(command.name)]
            case EnqueueDdl():
                await self.started.wait()
                return [await self.ddl_queue.enqueue(command)]
            case AwaitDdl():
                await self.started.wait()
                return await self.ddl_queue.statuses(command)
            case ListTables():
                return self._registry.list_tables()
            case ListParts():
                return await self._reads.list_parts(command)
            case CheckTable():
                return await check_table(self.table(command.database, command.table).state, command)
            case ReplacePartition():
                warnings = await check_source(self.table(command.database, command.table).state, command)
                await self._alter_partition(command)
                return [{"warning": each} for each in warnings]
            case _ if isinstance(command, PartitionCommand):
                await self._alter_partition(command)
                return []
            case _:
                raise BadArguments(f"This server does not know the command {command!r}")

    async def _mutate(self, command: Mutate) -> str:
        memory = self._registry.memory.get(self._registry.owned(command.database, command.table))
        if memory is None:
            return await mutate(self.table(command.database, command.table).state, command)
        assert self._share is not None
        if isinstance(memory, SpecialTable):
            await memory.mutate(command)
        else:
            await mutate_memory(self._share, memory, command)
        return ""

    async def _alter_partition(self, command: PartitionCommand) -> None:
        memory = self._registry.memory.get(self._registry.owned(command.database, command.table))
        match command:
            case DropPartition(partition="", partition_id="", detach=False) if memory is not None:
                await memory.clear()
            case DropPartition(partition="", partition_id="", detach=False) if (
                distributed := self.views.distributed.get((command.database, command.table))
            ):
                await to_the_end(distributed.clear())  # TRUNCATE clears only the send queues
            case FetchPartition(database, table, path):
                path = expanded(path, {**self._config.macros, "database": database, "table": table})
                await self.table(database, table).alter_partition(replace(command, path=path))
            case _:
                await self.table(command.database, command.table).alter_partition(command)

    def _meant(self, command: SwitchAction) -> list[Table]:
        if (command.database, command.table) in self._registry.detached:
            return []
        if command.table:
            return [self.table(command.database, command.table)]
        return [table for _, table in sorted(self._tables.items())]

    # --- rows ------------------------------------------------------------------------------------------------

    async def insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        """Insert one block, the `source_number`-th of its INSERT, and what materialized views make of it.

        With `async_insert` rows that are not those of a SELECT, and not too many, wait for others to be inserted
        with. After a ClickHouseError nothing is written.
        """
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
        await self._need(lambda: needed_by_write([(database, table)], self.views, self._config.macros))
        await self._registry.names_are_stable.wait()
        is_first_chunk = source_number == 0 and not chunk_number(block)
        if options.async_insert and options.row_source is RowSource.DATA and is_first_chunk and block.num_rows:
            schema = self.views.schema((database, table))
            listed = conform(block, schema)
            if listed.nbytes < options.async_insert_max_data_size:
                decided = self._writes.async_deduplication((database, table), options)
                return await self._async_inserts.insert(database, table, options, listed, decided, schema)
        await self._reach(Point.BEFORE_WRITE, f"{database}.{table}")
        return await self._writes.insert((database, table), options, source_number, block)

    async def insert_together(
        self, database: str, table: str, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        """Insert a block that asynchronous inserts have put together, as `ReplicatedTable.insert_together`."""
        await self._reach(Point.BEFORE_ASYNC_FLUSH, f"{database}.{table}")
        await self._reach(Point.BEFORE_WRITE, f"{database}.{table}")
        await self._registry.names_are_stable.wait()
        with reporting_full_disk():
            return await self._writes.insert_together((database, table), options, tokens, block)

    async def scan(
        self,
        database: str,
        table: str,
        columns: list[str] | None = None,
        paths: Sequence[str] = (),
        *,
        sequential_consistency: bool = False,
        enough_rows: int | None = None,
    ) -> pa.Table:
        """The rows of a table at this moment, or of a system table. Raises ClickHouseError.

        `paths` are the znodes whose children system.zookeeper is to list, or keys from `ListParts`.
        `sequential_consistency` is the setting select_sequential_consistency. Rows after the first `enough_rows` may
        be left out.
        """
        system = table if database == SYSTEM_DATABASE else ""
        await self._need(lambda: needed_by_scan(system, sequential_consistency=sequential_consistency))
        await self._registry.names_are_stable.wait()
        if system:
            await self.started.wait()
            if "partition" in (columns or [each.name for each in system_table(table).columns.columns]):
                for _, each in sorted(self._tables.items()):
                    await load_partition_values(each.state)
            rows = await scan_system_table(table, replace(self._asked(paths), columns=columns))
            return rows if columns is None else rows.select(columns)
        return await self._reads.scan(
            (database, table), columns, sequential=sequential_consistency, enough_rows=enough_rows, keys=paths
        )

    def _asked(self, paths: Sequence[str]) -> Asked:
        assert self._share is not None
        states = self.stored_tables()
        shown = [self._registry.shown((each.database, each.table)) for each in self.views]
        dependents = [
            (each, self.views.columns((each.database, each.table))) for each in shown if isinstance(each, Dependent)
        ]
        return Asked(
            self._config.name,
            self._config.macros,
            self._share,
            states,
            self._async_inserts,
            paths,
            dependents,
            entities=self._entities.all,
            ddl_statements=self.ddl_queue.worker.statements if self.ddl_queue.worker else None,
            memory=list(self._registry.memory.values()),
            refreshes=list(self._refreshes.tasks.values()),
            modified=self._note_definitions(),
            databases=[each for _, each in sorted(self._registry.databases.items())],
            system_tables=SYSTEM_TABLES,
            queries=self.queries,
            distributed=[each for _, each in sorted(self.views.distributed.items())],
            detached=[
                (each, name in self._registry.permanently_detached)
                for name, each in sorted(self._registry.detached.items())
            ],
        )

    def _note_definitions(self) -> dict[tuple[str, str], int]:
        return self._definition_times.update(
            map(self.views.stored, self.views.names()), self._environment.clock.now()
        )

    def table(self, database: str, name: str) -> Table:
        """Return a table. Raises as `TableRegistry.table`."""
        return self._registry.table(database, name)

    def _ddl_host(self, share: ServerShare) -> Host:
        name = f"{self._config.name}:{self._config.settings.distributed_ddl_port}"
        return Host(name, share, self._clusters.layout, self._replicated_state, self.wait_for_stored_tables)

    def _replicated_state(self, database: str, name: str) -> TableState | None:
        table = self._tables.get((database, name))
        return table.state if isinstance(table, ReplicatedTable) else None

    def stored_tables(self) -> list[StoredTable]:
        """Return the state of each table that has parts."""
        return [each.state for _, each in sorted(self._tables.items())]

    def replicated_table(self, database: str, name: str) -> ReplicatedTable:
        """Return a replicated table. Raises as `TableRegistry.replicated_table`."""
        return self._registry.replicated_table(database, name)

    # --- other replicas --------------------------------------------------------------------------------------

    async def send_part(self, request: PartRequest) -> PartFiles:
        """A part for another replica. Raises NoSuchDataPart, BadDataPartName."""
        for _, table in sorted(self._tables.items()):
            if isinstance(table, ReplicatedTable) and table.state.znodes.root == request.replica_path:
                await self._reach(Point.BEFORE_SENDING_PART, table.state.full_name)
                return await table.send_part(request.part_name)
        raise NoSuchDataPart(f"This server has no table at {request.replica_path[:200]!r}")
