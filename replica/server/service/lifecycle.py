"""Compiling, starting, altering, restarting and stopping the tables of a running server."""

from __future__ import annotations

import asyncio
import logging
from functools import partial

from coordinator.api import CoordinationError, RequestTooLarge
from replica.api.commands import (
    AlterSettings,
    CreateAlias,
    CreateMemoryTable,
    CreatePlainView,
    CreateSpecialTable,
    CreateTable,
    Definition,
    Dependent,
    Engine,
    RestartReplica,
    RestoreReplica,
)
from replica.api.commands.tables import REPLACEMENT_PREFIX
from replica.api.errors import (
    Aborted,
    ClickHouseError,
    KeeperException,
    NotEnoughSpace,
    ReplicaAlreadyExists,
    TableIsBeingRestarted,
    TableIsDropped,
    as_clickhouse_error,
    reporting_full_disk,
)
from replica.definition.metadata.alter_settings import altered
from replica.definition.metadata.table_structure import compile_schema
from replica.protocol.quoting import backquote_if_needed
from replica.protocol.znodes import Host
from replica.replication.insert.retries import KeeperRetries
from replica.replication.keeper.metadata_transaction import commit_metadata
from replica.replication.membership.late_replica import after_logged_alters, with_current_structure
from replica.replication.membership.restoration import check_restorable, put_parts_aside, take_over_metadata
from replica.replication.state.dictionary import Dictionary
from replica.replication.state.failed import FailedTable, is_unreadable
from replica.replication.state.memory import MemoryTable
from replica.replication.state.special import SpecialTable
from replica.replication.state.stored_table import ServerShare
from replica.schema import TableSchema
from replica.schema.types.depth import check_depth
from replica.server.engines.join_and_set import JoinOrSet
from replica.server.engines.keeper_map import KeeperMap
from replica.server.engines.merge import MergeTable
from replica.server.engines.merge_tree import PlainTable
from replica.server.engines.replicated_merge_tree import ReplicatedTable, known_znodes, replica_znodes
from replica.server.engines.views import Name, Table
from replica.server.service.catalog import Catalog
from replica.server.service.distributed_tables import DistributedTables
from replica.server.service.drop_table import start_unless_stopping
from replica.server.service.identity import (
    ServerConfig,
    new_process_identifier,
)
from replica.server.service.registry import TableRegistry
from replica.storage.parts.file_names import table_folder

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0
_LONGEST_RETRY_SECONDS = 60.0  # each attempt reads all parts

_SPECIAL: dict[str, type[SpecialTable]] = {
    "Dictionary": Dictionary,
    "Join": JoinOrSet,
    "KeeperMap": KeeperMap,
    "Merge": MergeTable,
    "Set": JoinOrSet,
}

Instance = Table | MemoryTable | tuple[Dependent, TableSchema | None]
"""A compiled definition."""


class TableLifecycle:
    """Adds tables to the registry and removes them. A statement holds `ddl_lock` while it runs.

    A table that cannot be loaded stays in the registry as failed, and is retried until it starts or is removed.
    """

    def __init__(
        self,
        share: ServerShare,
        config: ServerConfig,
        registry: TableRegistry,
        tasks: asyncio.TaskGroup,
        interserver_address: str,
        distributed: DistributedTables,
    ) -> None:
        self._distributed = distributed
        self._share = share
        self._config = config
        self._registry = registry
        self._tables = registry.tables
        self._views = registry.views
        self._tasks = tasks
        self._server_task = asyncio.current_task()
        self._interserver_address = interserver_address
        self._identifier = new_process_identifier(share.environment.chance)
        self._catalog = Catalog(share.environment.disk)
        self._workers = share.environment.workers
        self._retried: set[Name] = set()
        self.ddl_lock = share.ddl_lock
        self.configured = share.configured

    async def prepare(self, definition: Definition) -> Instance:
        """Compile a new definition, and register its replica. Raises ClickHouseError."""
        table_folder(definition.database, definition.table)  # checks the name
        await self._distributed.check_new(definition)
        if isinstance(definition, CreateTable) and definition.engine is Engine.REPLICATED_MERGE_TREE:
            self._config.require_confirmed_macros(definition)
            self._config.require_distinct_replica(definition)
        instance = await self._compile(definition)
        if isinstance(instance, Table):
            for column in instance.state.structure.schema.columns:
                check_depth(column.type)  # not on loading, because older chsim accepted such types
        if isinstance(instance, ReplicatedTable):
            old = self._tables.get((definition.database, definition.table))
            if isinstance(old, ReplicatedTable) and old.state.znodes.root == instance.state.znodes.root:
                raise ReplicaAlreadyExists(
                    f"Replica {old.state.znodes.root} belongs to the table being replaced: drop that table first, "
                    "or put {uuid} in the path"
                )
            await self._register(instance)
        if isinstance(instance, KeeperMap):
            await instance.register()
        return instance

    async def check_converted(self, table: CreateTable) -> None:
        """Raise the ClickHouseError that would keep a table from starting with its new engine."""
        if table.engine is Engine.REPLICATED_MERGE_TREE:
            self._config.require_confirmed_macros(table)
            self._config.require_distinct_replica(table)
            self._refuse_local_owner(replica_znodes(table, self._config.macros, is_stored=False).root)
        await self._compile(table)

    async def as_late_replica(self, definition: Definition) -> Definition:
        """See `with_current_structure`."""
        if isinstance(definition, CreateTable) and (znodes := known_znodes(definition, self._config.macros)):
            self._refuse_local_owner(znodes.root)
            return await with_current_structure(self._share, definition, znodes)
        return definition

    async def after_logged_alters(self, table: CreateTable) -> CreateTable:
        znodes = known_znodes(table, self._config.macros)
        return await after_logged_alters(self._share, table, znodes) if znodes else table

    async def start(
        self,
        definition: Definition,
        instance: Instance | None = None,
        *,
        forced: bool = False,
        reread: bool = False,
        earlier: Table | None = None,
        is_renamed: bool = False,
    ) -> ClickHouseError | None:
        """Start what is in the catalog, in place of any view or Memory table. Return the error if it has failed.

        With `reread`, the definition is read from the catalog again, where an operator may have repaired it.
        `earlier` is the same table, which has been shut down: see `PartStore.take_over`.
        """
        message = f"{definition.database}.{definition.table} cannot be loaded"
        try:
            with reporting_full_disk():
                if reread or is_unreadable(definition):
                    definition = await self._catalog.read_again(definition)
                instance = instance or await self._compile(definition)
                if earlier and isinstance(instance, Table):
                    instance.state.store.take_over(earlier.state.store, is_renamed=is_renamed)
                if isinstance(instance, Table | SpecialTable):
                    await instance.load()
                await self._distributed.start(definition)
        except NotEnoughSpace as problem:
            log.warning("%s: %s", message, problem)
            return await self._fail(definition, instance, problem, forced)
        except ClickHouseError as problem:  # logged without a traceback; no simulated fault may cause it
            asyncio.get_running_loop().call_exception_handler({"message": f"{message}: {problem}"})
            return await self._fail(definition, instance, problem, forced)
        except Exception as problem:
            asyncio.get_running_loop().call_exception_handler({"message": message, "exception": problem})
            return await self._fail(definition, instance, as_clickhouse_error(problem), forced)
        self._vacate(name := (definition.database, definition.table))
        if isinstance(instance, Table):
            self._begin(instance, forced)
        elif isinstance(instance, MemoryTable):
            self._registry.memory[name] = instance
        else:
            self._views.add(*instance)
        return None

    def _vacate(self, name: Name) -> None:
        self._views.remove(name)
        for names in (self._registry.memory, self._tables, self._share.tables, self._views.failed):
            names.pop(name, None)

    async def _fail(
        self, definition: Definition, instance: Instance | None, problem: ClickHouseError, forced: bool
    ) -> ClickHouseError:
        name = (definition.database, definition.table)
        earlier = self._views.failed.get(name)
        failed = FailedTable(
            definition,
            f"it cannot be loaded: {problem.message}",
            earlier.since if earlier else self._share.environment.clock.now(),
            known_znodes(definition, self._config.macros),
        )
        self._vacate(name)
        self._views.failed[name] = failed
        if isinstance(instance, PlainTable) and instance.is_readable:
            await instance.shut_down(failed.error())
            self._tables[name] = instance
        if name not in self._retried:
            self._retried.add(name)
            start_unless_stopping(self._tasks, self._keep_starting(name, forced))
        return type(problem)(f"{failed.error().message}. Loading is retried in the background")

    async def _keep_starting(self, name: Name, forced: bool) -> None:
        seconds = _RETRY_SECONDS
        while name in self._views.failed:
            await asyncio.sleep(seconds)
            async with self.ddl_lock:
                if failed := self._views.failed.get(name):
                    problem = await self.start(failed.definition, forced=forced, reread=True)
                    is_full = isinstance(problem, NotEnoughSpace)
                    seconds = _RETRY_SECONDS if is_full else min(2 * seconds, _LONGEST_RETRY_SECONDS)
        self._retried.remove(name)

    async def stop(self, name: Name, reason: str = "dropped") -> None:
        """Remove a name, and wait for its running inserts."""
        await self._distributed.stop(name, reason)
        table, special = self._tables.get(name), self._registry.memory.get(name)
        self._vacate(name)
        if isinstance(special, SpecialTable):
            await special.stop()
        if table:
            await table.shut_down(TableIsDropped(f"Table {table.state.full_name} is {reason}"))

    async def alter_settings(self, command: AlterSettings) -> None:
        async with self.ddl_lock:
            table = self._registry.table(command.database, command.table)
            table.state.check_alterable()  # ClickHouse refuses any ALTER of a read-only table
            definition = await self._workers.run("compile table", partial(altered, table.definition, command))
            self._share.table_settings(definition)  # they may conflict with the configuration
            await commit_metadata({definition.table: definition})
            await self._catalog.add(definition)
            await table.alter_settings(definition)

    async def restart(self, command: RestartReplica) -> None:
        async with self.ddl_lock:
            if failed := self._views.failed.get(self._registry.owned(command.database, command.table)):
                problem = await self.start(failed.definition, reread=True)
            else:
                table = self._registry.replicated_table(command.database, command.table)
                refusal = TableIsBeingRestarted(f"Table {table.state.full_name} is restarting: try again")
                await table.shut_down(refusal)
                problem = await self.start(table.definition, earlier=table)
            if problem:
                raise problem

    async def restore(self, command: RestoreReplica) -> None:
        async with self.ddl_lock:
            table = self._registry.replicated_table(command.database, command.table)
            await check_restorable(table.state)
            await table.shut_down(
                TableIsBeingRestarted(f"Table {table.state.full_name} is being restored: try again")
            )
            try:
                await take_over_metadata(table.state)
                await put_parts_aside(table.state)
                job = partial(ReplicatedTable, self._share, table.definition, self._config.macros)
                await self._register(await self._workers.run("compile table", job))
            finally:
                problem = await self.start(table.definition)
            if problem:
                raise problem
            restored = self._registry.replicated_table(command.database, command.table)
            restored.state.blockers = table.state.blockers  # SYSTEM STOP outlasts a restore, unlike a restart
        await restored.wait_restored()

    async def _compile(self, definition: Definition) -> Instance:
        """Compile in a worker, because types, expressions and settings may need the SQL engine."""
        return await self._workers.run("compile table", partial(self._instance_of, definition))

    def _instance_of(self, definition: Definition) -> Instance:
        match definition:
            case CreateTable(engine=Engine.MERGE_TREE):
                return PlainTable(self._share, definition)
            case CreateTable():
                return ReplicatedTable(self._share, definition, self._config.macros)
            case CreateSpecialTable():
                return _SPECIAL.get(definition.engine, SpecialTable)(self._share, definition)
            case CreateMemoryTable():
                return MemoryTable(definition, compile_schema(definition), self._workers)
            case CreateAlias() | CreatePlainView(columns=()):
                return definition, None
        return definition, TableSchema.from_definitions(definition.columns)

    def _begin(self, table: Table, forced: bool) -> None:
        definition = table.definition
        self._tables[definition.database, definition.table] = table
        self._share.tables[definition.database, definition.table] = table.state
        # The worker of a database finishes its statement while the task group is already shutting down.
        if self._registry.replicated_databases and self._server_task and self._server_task.cancelling():
            raise Aborted("This server is stopping. The table is stored and starts with it")
        if isinstance(table, PlainTable):
            table.begin(self._tasks)
            return
        address, _, port = self._interserver_address.rpartition(":")
        host = Host(address, int(port), self._config.tcp_port, definition.database, definition.table)
        table.begin(self._tasks, host, self._identifier, forced=forced)

    def _refuse_local_owner(self, root: str) -> None:
        """Raise ReplicaAlreadyExists with the name of this server's table that is the replica `root`, if any."""
        for owner in (*(table.definition for table in self._tables.values()), *self._registry.detached.values()):
            znodes = known_znodes(owner, self._config.macros)
            if znodes and znodes.root == root:
                name = f"{backquote_if_needed(owner.database)}.{backquote_if_needed(owner.table)}"
                advice = "Each table needs its own path"
                if owner.table.startswith(REPLACEMENT_PREFIX):
                    advice = f"If no CREATE … AS SELECT is filling it, it is a leftover: run DROP TABLE {name} SYNC"
                raise ReplicaAlreadyExists(f"Replica {root} already exists: it is the table {name}. {advice}")

    async def _register(self, table: ReplicatedTable) -> None:
        retries = KeeperRetries(self._config.settings)
        while True:
            try:
                await table.register()
                return
            except ReplicaAlreadyExists:
                self._refuse_local_owner(table.state.znodes.root)
                raise
            except RequestTooLarge as problem:
                raise KeeperException(
                    f"The table definition is too large: {problem}. Use fewer columns, or raise the limit"
                ) from None
            except CoordinationError as problem:
                if not await retries.wait():
                    raise KeeperException(f"The table could not be registered: {problem}") from problem
