"""Creating, starting, altering, restarting and dropping the tables of a running server."""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Sequence
from dataclasses import replace

from coordinator.api import CoordinationError, RequestTooLarge
from replica.api.commands import (
    AlterSettings,
    CreateTable,
    CreateView,
    Definition,
    Dependent,
    DropTable,
    Engine,
    RestartReplica,
    RestoreReplica,
)
from replica.api.errors import (
    BadArguments,
    IncorrectQuery,
    KeeperException,
    TableAlreadyExists,
    TableIsBeingRestarted,
    TableIsDropped,
    UnknownDatabase,
)
from replica.background.attach import take_force_flag
from replica.engines.merge_tree import PlainTable
from replica.engines.replicated_merge_tree import ReplicatedTable
from replica.engines.views import Table
from replica.insert.retries import KeeperRetries
from replica.membership.restoration import check_restorable, put_parts_aside
from replica.metadata.alter_settings import altered
from replica.protocol.znodes import Host
from replica.schema.types.depth import check_depth
from replica.service.catalog import Catalog
from replica.service.drop_table import Drops
from replica.service.identity import (
    ServerConfig,
    new_process_identifier,
    new_uuid,
)
from replica.service.registry import DEFAULT_DATABASE, TableRegistry
from replica.state.stored_table import ServerShare

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0


class TableLifecycle:
    """Runs DDL one statement at a time, and keeps the catalog and the registry in step."""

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
        self._drops = Drops(share, self._catalog, config.macros, tasks)
        self._ddl_lock = asyncio.Lock()

    async def start(self, stored: Sequence[Definition], dropped: Sequence[CreateTable]) -> None:
        """Start the tables of the catalog and resume unfinished drops."""
        for table in dropped:
            self._drops.begin(table)
        forced = await take_force_flag(self._share.environment.disk)
        tables = []
        for definition in stored:
            if isinstance(definition, CreateTable):
                tables.append(definition)
            else:
                self._views.add(definition)  # before the tables, so that no insert bypasses a view
        for table in tables:
            await self._start_stored(table, forced=forced)

    async def create(self, definition: CreateTable) -> None:
        await self._drops.wait(definition.database, definition.table)
        async with self._ddl_lock:
            if self._exists(definition):
                return
            definition = replace(
                definition, if_not_exists=False, uuid=definition.uuid or new_uuid(self._share.environment.chance)
            )
            table = self._table_of(definition)
            for column in table.state.structure.schema.columns:
                check_depth(column.type)  # not on loading, because earlier releases accepted such types
            if isinstance(table, ReplicatedTable):
                await self._register(table)
            await self._catalog.add(definition)
            await self._start(table)

    async def create_dependent(self, definition: Dependent) -> None:
        await self._drops.wait(definition.database, definition.table)
        async with self._ddl_lock:
            if not self._exists(definition):
                checked = self._views.checked(definition)
                checked = replace(
                    checked, if_not_exists=False, uuid=definition.uuid or new_uuid(self._share.environment.chance)
                )
                await self._catalog.add(checked)
                self._views.add(checked)

    async def drop(self, command: DropTable) -> None:
        name = (command.database, command.table)
        async with self._ddl_lock:
            dependent = self._views.get(name)
            if command.if_exists and dependent is None and name not in self._tables:
                return
            if command.only_view and not isinstance(dependent, CreateView):
                if dependent is None:
                    self._registry.table(*name)
                raise IncorrectQuery(f"Table {command.database}.{command.table} is not a View: use DROP TABLE")
            if dependent is not None:
                await self._catalog.remove(dependent)
                self._views.remove(dependent)
                return
            table = self._registry.table(command.database, command.table)
            await self._catalog.mark_dropped(table.definition)
            del self._tables[command.database, command.table]
            self._share.tables.pop((command.database, command.table), None)
            await table.shut_down(TableIsDropped(f"Table {table.state.full_name} is dropped"))
            self._drops.begin(table.definition)
        await self._drops.wait(command.database, command.table)

    async def alter_settings(self, command: AlterSettings) -> None:
        async with self._ddl_lock:
            table = self._registry.table(command.database, command.table)
            table.state.check_alterable()  # ClickHouse refuses any ALTER of a read-only table
            definition = altered(table.definition, command)
            await self._catalog.add(definition)
            await table.alter_settings(definition)

    async def restart(self, command: RestartReplica) -> None:
        async with self._ddl_lock:
            table = self._registry.replicated_table(command.database, command.table)
            await table.shut_down(TableIsBeingRestarted(f"Table {table.state.full_name} is restarting: try again"))
            await self._start_again(table)

    async def restore(self, command: RestoreReplica) -> None:
        async with self._ddl_lock:
            table = self._registry.replicated_table(command.database, command.table)
            await check_restorable(table.state)
            await table.shut_down(
                TableIsBeingRestarted(f"Table {table.state.full_name} is being restored: try again")
            )
            try:
                await put_parts_aside(table.state)
                await self._register(self._new_instance(table))
            finally:
                restored = await self._start_again(table)
        await restored.wait_restored()

    def _exists(self, definition: Definition) -> bool:
        """Return True if IF NOT EXISTS applies. Raises TableAlreadyExists, UnknownDatabase and BadArguments."""
        name = (definition.database, definition.table)
        if definition.database != DEFAULT_DATABASE:
            raise UnknownDatabase(
                f"Database {definition.database} does not exist: the only database is {DEFAULT_DATABASE}"
            )
        if not definition.table:
            raise BadArguments("A table needs a name")
        if (name in self._tables or name in self._views) and not definition.if_not_exists:
            raise TableAlreadyExists(f"Table {definition.database}.{definition.table} already exists")
        return name in self._tables or name in self._views

    def _table_of(self, definition: CreateTable) -> Table:
        """Build the table's engine. Raises ClickHouseError for an invalid definition."""
        match definition.engine:
            case Engine.MERGE_TREE:
                return PlainTable(self._share, definition)
            case Engine.REPLICATED_MERGE_TREE:
                return ReplicatedTable(self._share, definition, self._config.macros)

    async def _start_stored(self, definition: CreateTable, *, forced: bool) -> None:
        """Start a table from the catalog. Wait while the disk is too full to detach broken parts."""
        while True:
            table = self._table_of(definition)
            try:
                await self._start(table, forced=forced)
                return
            except OSError as problem:
                if problem.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
                log.warning("%s cannot be started: %s", table.state.full_name, problem)
            await asyncio.sleep(_RETRY_SECONDS)

    async def _start(self, table: Table, *, forced: bool = False) -> None:
        await table.load()
        definition = table.definition
        self._tables[definition.database, definition.table] = table
        if isinstance(table, PlainTable):
            table.begin(self._tasks)
            return
        self._share.tables[definition.database, definition.table] = table.state
        address, _, port = self._interserver_address.rpartition(":")
        host = Host(address, int(port), self._config.tcp_port, definition.database, definition.table)
        table.begin(self._tasks, host, self._identifier, forced=forced)

    def _new_instance(self, table: ReplicatedTable) -> ReplicatedTable:
        return ReplicatedTable(self._share, table.definition, self._config.macros)

    async def _start_again(self, table: ReplicatedTable) -> ReplicatedTable:
        """Replace a table that was shut down. On OSError, raise it and keep retrying in the background."""
        instance = self._new_instance(table)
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
            async with self._ddl_lock:
                if self._tables.get((table.state.database, table.state.name)) is not table:
                    return
                try:
                    await self._start(self._new_instance(table))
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
