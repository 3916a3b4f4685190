"""Compiling, starting, altering, restarting and stopping the tables of a running server."""

from __future__ import annotations

import asyncio
import errno
import logging
from functools import partial

from coordinator.api import CoordinationError, RequestTooLarge
from replica.api.commands import (
    AlterSettings,
    CreateAlias,
    CreateMemoryTable,
    CreateTable,
    Definition,
    Dependent,
    Engine,
    RestartReplica,
    RestoreReplica,
)
from replica.api.errors import (
    KeeperException,
    ReplicaAlreadyExists,
    TableIsBeingRestarted,
    TableIsDropped,
)
from replica.engines.merge_tree import PlainTable
from replica.engines.replicated_merge_tree import ReplicatedTable
from replica.engines.views import Name, Table
from replica.insert.retries import KeeperRetries
from replica.membership.restoration import check_restorable, put_parts_aside, take_over_metadata
from replica.metadata.alter_settings import altered
from replica.metadata.table_structure import compile_schema
from replica.protocol.znodes import Host
from replica.schema import TableSchema
from replica.schema.types.depth import check_depth
from replica.service.catalog import Catalog
from replica.service.identity import (
    ServerConfig,
    new_process_identifier,
)
from replica.service.registry import TableRegistry
from replica.state.memory import MemoryTable
from replica.state.stored_table import ServerShare
from replica.storage.file_names import table_folder

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0

Instance = Table | MemoryTable | tuple[Dependent, TableSchema | None]
"""A compiled definition."""


class TableLifecycle:
    """Adds tables to the registry and removes them. A statement holds `ddl_lock` while it runs."""

    def __init__(
        self,
        share: ServerShare,
        config: ServerConfig,
        registry: TableRegistry,
        tasks: asyncio.TaskGroup,
        interserver_address: str,
    ) -> None:
        self._share = share
        self._config = config
        self._registry = registry
        self._tables = registry.tables
        self._views = registry.views
        self._tasks = tasks
        self._interserver_address = interserver_address
        self._identifier = new_process_identifier(share.environment.chance)
        self._catalog = Catalog(share.environment.disk)
        self._workers = share.environment.workers
        self.ddl_lock = share.ddl_lock

    async def prepare(self, definition: Definition) -> Instance:
        """Compile a new definition, and register its replica. Raises ClickHouseError."""
        table_folder(definition.database, definition.table)  # checks the name
        instance = await self._compile(definition)
        if isinstance(instance, Table):
            for column in instance.state.structure.schema.columns:
                check_depth(column.type)  # not on loading, because earlier releases accepted such types
        if isinstance(instance, ReplicatedTable):
            old = self._tables.get((definition.database, definition.table))
            if isinstance(old, ReplicatedTable) and old.state.znodes.root == instance.state.znodes.root:
                raise ReplicaAlreadyExists(
                    f"Replica {old.state.znodes.root} belongs to the table being replaced: drop that table first, "
                    "or put {uuid} in the path"
                )
            await self._register(instance)
        return instance

    async def start(self, instance: Instance, *, forced: bool = False) -> None:
        """Make an instance available under its name, in place of any view or Memory table."""
        if isinstance(instance, Table):
            await self._start(instance, forced=forced)
        definition = instance[0] if isinstance(instance, tuple) else instance.definition
        name = (definition.database, definition.table)
        self._views.remove(name)
        self._registry.memory.pop(name, None)
        if isinstance(instance, MemoryTable):
            self._registry.memory[name] = instance
        elif isinstance(instance, tuple):
            self._views.add(*instance)

    async def stop(self, name: Name, reason: str = "dropped") -> None:
        """Remove a name, and wait for its running inserts."""
        self._views.remove(name)
        self._registry.memory.pop(name, None)
        self._share.tables.pop(name, None)
        if table := self._tables.pop(name, None):
            await table.shut_down(TableIsDropped(f"Table {table.state.full_name} is {reason}"))

    async def alter_settings(self, command: AlterSettings) -> None:
        async with self.ddl_lock:
            table = self._registry.table(command.database, command.table)
            table.state.check_alterable()  # ClickHouse refuses any ALTER of a read-only table
            definition = await self._workers.run("compile table", partial(altered, table.definition, command))
            await self._catalog.add(definition)
            await table.alter_settings(definition)

    async def restart(self, command: RestartReplica) -> None:
        async with self.ddl_lock:
            table = self._registry.replicated_table(command.database, command.table)
            await table.shut_down(TableIsBeingRestarted(f"Table {table.state.full_name} is restarting: try again"))
            await self._start_again(table)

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
                await self._register(await self._new_instance(table))
            finally:
                restored = await self._start_again(table)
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
            case CreateMemoryTable():
                return MemoryTable(definition, compile_schema(definition), self._workers)
            case CreateAlias():
                return definition, None
        return definition, TableSchema.from_definitions(definition.columns)

    async def start_stored(self, definition: Definition, *, forced: bool) -> None:
        """Start a table from the catalog. Wait while the disk is too full to detach broken parts."""
        while True:
            try:
                await self.start(await self._compile(definition), forced=forced)
                return
            except OSError as problem:
                if problem.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
                log.warning("%s.%s cannot be started: %s", definition.database, definition.table, problem)
            await asyncio.sleep(_RETRY_SECONDS)

    async def _start(self, table: Table, *, forced: bool = False) -> None:
        await table.load()
        definition = table.definition
        self._tables[definition.database, definition.table] = table
        self._share.tables[definition.database, definition.table] = table.state
        if isinstance(table, PlainTable):
            table.begin(self._tasks)
            return
        address, _, port = self._interserver_address.rpartition(":")
        host = Host(address, int(port), self._config.tcp_port, definition.database, definition.table)
        table.begin(self._tasks, host, self._identifier, forced=forced)

    async def _new_instance(self, table: ReplicatedTable) -> ReplicatedTable:
        return await self._workers.run(
            "compile table", partial(ReplicatedTable, self._share, table.definition, self._config.macros)
        )

    async def _start_again(self, table: ReplicatedTable) -> ReplicatedTable:
        """Replace a table that was shut down. On OSError, raise it and keep retrying in the background."""
        instance = await self._new_instance(table)
        try:
            await self._start(instance)
        except OSError:
            self._tasks.create_task(self._keep_starting(table))
            raise
        return instance

    async def _keep_starting(self, table: ReplicatedTable) -> None:
        """Retry until the table starts, or another statement drops or starts it."""
        while True:
            await asyncio.sleep(_RETRY_SECONDS)
            async with self.ddl_lock:
                if self._tables.get((table.state.database, table.state.name)) is not table:
                    return
                try:
                    await self._start(await self._new_instance(table))
                    return
                except OSError as problem:
                    log.warning("%s cannot be started: %s", table.state.full_name, problem)

    async def _register(self, table: ReplicatedTable) -> None:
        retries = KeeperRetries(self._config.settings)
        while True:
            try:
                await table.register()
                return
            except RequestTooLarge as problem:
                raise KeeperException(
                    f"The table definition is too large: {problem}. Use fewer columns, or raise the limit"
                ) from None
            except CoordinationError as problem:
                if not await retries.wait():
                    raise KeeperException(f"The table could not be registered: {problem}") from problem
