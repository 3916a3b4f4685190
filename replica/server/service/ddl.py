"""CREATE, REPLACE and DROP, with steps ordered so that a crash leaves the old or the new state."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace

from coordinator.api import CoordinationError
from replica.api.commands import (
    CreateDatabase,
    CreatePlainView,
    CreateReplicatedDatabase,
    CreateTable,
    CreateView,
    Definition,
    Dependent,
    DropDatabase,
    DropTable,
)
from replica.api.errors import (
    AccessDenied,
    BadArguments,
    ClickHouseError,
    DatabaseAlreadyExists,
    DatabaseNotEmpty,
    IncorrectQuery,
    TableAlreadyExists,
    TableNotEmpty,
    error_class,
)
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.inner_table import inner_name, is_inner, with_inner_name
from replica.protocol.macros import with_names_in_path
from replica.replication.background.attach import take_force_flag
from replica.replication.keeper.metadata_transaction import commit_metadata, current_transaction
from replica.server.engines.view_checks import check_lookups, checked
from replica.server.engines.views import Name, Table
from replica.server.service.catalog import Catalog, Contents, WithData
from replica.server.service.drop_table import Drops
from replica.server.service.lifecycle import Instance, TableLifecycle
from replica.server.service.registry import DEFAULT_DATABASE, SYSTEM_DATABASE, TableRegistry
from replica.storage.parts.file_names import table_folder
from replica.storage.runtime.environment import Environment
from replica.storage.runtime.randomness import new_uuid

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0


class Ddl:
    """Runs one statement at a time, and keeps the catalog and the registry in step. Methods raise ClickHouseError."""

    def __init__(
        self, environment: Environment, registry: TableRegistry, lifecycle: TableLifecycle, drops: Drops
    ) -> None:
        self._environment = environment
        self._catalog = Catalog(environment.disk)
        self._registry = registry
        self._views = registry.views
        self._lifecycle = lifecycle
        self._drops = drops
        self._lock = lifecycle.ddl_lock

    async def start(self, contents: Contents) -> None:
        """Finish or undo the statements that a crash interrupted, and start what the catalog lists."""
        self._registry.databases.update({each.database: each for each in contents.databases})
        self._registry.detached.update({_name(each): each for each in contents.detached})
        self._registry.permanently_detached.update(map(_name, contents.detached))
        stored = {_name(each): each for each in contents.definitions}
        for staged in contents.staged:
            if _name(staged) in stored:
                await self._catalog.unstage(staged)
            else:
                await self._finish_replacing(staged)
                stored[_name(staged)] = staged
        for table in contents.dropped:
            self._drops.begin(table, replaced=_name(table) in stored)
        for table in contents.delayed:
            self._drops.begin_delayed(table)
        forced = await take_force_flag(self._environment.disk)
        # Views come first, so that no insert bypasses one.
        for definition in sorted(stored.values(), key=lambda each: not isinstance(each, Dependent)):
            await self._lifecycle.start(definition, forced=forced)
        await self._drop_orphans()

    async def create_database(
        self, database: CreateDatabase, register: Callable[[CreateDatabase], Awaitable[None]] | None = None
    ) -> None:
        """`register` gets the database with its UUID before it is stored."""
        async with self._lock:
            if database.database in self._registry.databases:
                if database.if_not_exists:
                    return
                raise DatabaseAlreadyExists(f"Database {database.database} already exists")
            table_folder(database.database, database.database)  # checks the name
            database = replace(
                database, if_not_exists=False, uuid=database.uuid or new_uuid(self._environment.chance)
            )
            if register:
                await register(database)
            await self._catalog.add(database)
            self._registry.databases[database.database] = database

    def check_droppable(self, name: str, *, with_detached: bool = False) -> None:
        if name in (DEFAULT_DATABASE, SYSTEM_DATABASE):
            raise AccessDenied(f"Database {name} is built in and cannot be dropped")
        self._views.check_database(name)
        detached = [table for database, table in self._registry.detached if database == name]
        if detached and not with_detached:
            raise DatabaseNotEmpty(f"Table {detached[0]} is detached: attach it first")
        self._registry.check_no_dependents([(name, table) for table in self._registry.definitions_in(name)])

    async def drop_database(self, command: DropDatabase, *, with_detached: bool = False) -> None:
        async with self._lock:
            if command.if_exists and command.database not in self._registry.databases:
                return
            self.check_droppable(command.database, with_detached=with_detached)
            for name in [name for name in self._registry.detached if name[0] == command.database]:
                await self._catalog.mark_detached(self._registry.detached[name], detached=False)
                await self._remove(self._registry.detached[name])
                self._registry.permanently_detached.discard(name)
                del self._registry.detached[name]
            names = [name for name in self._views.names() if name[0] == command.database]
            for name in sorted(names, key=lambda each: self._views.get(each) is None):  # views before their targets
                await self._remove(self._views.stored(name), sync=command.sync)
            await self._catalog.remove(self._registry.databases[command.database])
            del self._registry.databases[command.database]
        await self._wait(names)

    async def create(self, definition: Definition) -> None:
        name = _name(definition)
        await self._drops.wait(*name)
        async with self._lock:
            old = self._existing(definition)
            if old is not None and definition.if_not_exists:
                return
            uuid = definition.uuid or new_uuid(self._environment.chance)
            definition = replace(definition, if_not_exists=False, or_replace=False, must_exist=False, uuid=uuid)
            if isinstance(definition, CreateView):
                definition = with_inner_name(definition)
            # In a Replicated database, only the initiator checks a definition against other tables.
            is_late = (transaction := current_transaction()) is not None and not transaction.is_initial
            if not is_late:
                if isinstance(definition, Dependent):
                    definition = await checked(definition, self._views, self._environment.workers)
                await check_lookups(definition, self._views, self._environment.workers)
            try:
                await self._add(definition, old, is_late)
            finally:
                orphans = await self._drop_orphans(old)
        await self._wait([name, *orphans])

    async def drop(self, command: DropTable) -> None:
        name = (command.database, command.table)
        async with self._lock:
            if command.if_exists and self._views.find(name) is None:
                return
            definition = self._views.stored(name)
            if command.only_view and not isinstance(definition, CreateView | CreatePlainView):
                raise IncorrectQuery(f"Table {'.'.join(name)} is not a View: use DROP TABLE")
            if command.only_dictionary and engine_name(definition) != "Dictionary":
                raise IncorrectQuery(f"Table {'.'.join(name)} is not a Dictionary: use DROP TABLE")
            if engine_name(definition) == "Dictionary" and not command.only_dictionary:
                raise error_class(520, "CANNOT_DETACH_DICTIONARY_AS_TABLE")(
                    f"Cannot drop dictionary {'.'.join(name)} as a table: use DROP DICTIONARY"
                )
            if command.checks_dependents:
                self._registry.check_no_dependents([name])
            if command.if_empty and self._has_rows(self._registry.owned(*name)):
                raise TableNotEmpty(f"Table {'.'.join(name)} is not empty")
            await commit_metadata(dict.fromkeys(_with_inner(definition)))
            await self._remove(definition, sync=command.sync)
            orphans = await self._drop_orphans(definition, sync=command.sync)
        await self._wait([name, *orphans])

    async def restore(self, definition: Definition) -> None:
        """Add one stored definition of a Replicated database as it is, in place of any view of that name."""
        async with self._lock:
            await self._store(*await self._prepare(definition, is_late=True), None)

    async def discard(self, definition: Definition) -> None:
        """Drop one definition without the checks of DROP."""
        async with self._lock:
            await self._remove(definition)

    def _existing(self, definition: Definition) -> Definition | None:
        """Return what has the name now. Raises if the statement does not allow for that."""
        name = _name(definition)
        self._views.check_not_external(name)
        self._views.check_database(definition.database)
        if definition.database == SYSTEM_DATABASE:
            raise AccessDenied(f"Database {SYSTEM_DATABASE} is read-only: create the table in another one")
        if not definition.table:
            raise BadArguments("A table needs a name")
        if name in self._registry.detached:
            if definition.if_not_exists:
                return self._registry.detached[name]
            raise TableAlreadyExists(f"Table {'.'.join(name)} already exists (detached): use ATTACH TABLE")
        old = self._views.stored(name) if definition.must_exist else self._views.find(name)
        if old is not None and not definition.if_not_exists:
            if not definition.or_replace:
                raise TableAlreadyExists(f"Table {'.'.join(name)} already exists")
            if old.uuid == definition.uuid:
                raise TableAlreadyExists(f"Table {'.'.join(name)} already has UUID {old.uuid}: omit the UUID")
        return old

    def _has_rows(self, name: Name) -> bool:
        if name in self._views.failed:
            self._views.definition(name)  # raises unless its parts are known
        if name in self._registry.memory:
            return bool(self._registry.memory[name].rows().num_rows)
        table = self._registry.tables.get(name)
        return table is not None and any(part.rows for part in table.state.store.active_parts())

    async def _add(self, definition: Definition, old: Definition | None, is_late: bool) -> None:
        """An inner table is committed with its view, and stored before it."""
        tables = [(definition, old)]
        if isinstance(definition, CreateView) and definition.inner is not None:
            tables.insert(0, (definition.inner, self._existing(definition.inner)))
        try:
            prepared = [(*await self._prepare(new, is_late), replaced) for new, replaced in tables]
            changes: dict[str, Definition | None] = dict.fromkeys(_with_inner(old) if old else ())
            await commit_metadata(changes | {new.table: new for new, _, _ in prepared})
        except (ClickHouseError, CoordinationError):
            self._abandon(tables[0][0])
            raise
        for new, instance, replaced in prepared:
            await self._store(new, instance, replaced)

    def _abandon(self, new: Definition) -> None:
        """Unregister the table of a failed CREATE in a Replicated database. The other replicas retry theirs."""
        tables = (*map(self._views.stored, self._views.names()), *self._registry.detached.values())
        is_unused = all(table.uuid != new.uuid for table in tables)
        if (
            (transaction := current_transaction())
            and transaction.is_initial
            and is_unused
            and isinstance(new, CreateTable)
        ):
            self._drops.abandon(new, transaction.is_stored)

    async def _prepare(self, definition: Definition, is_late: bool) -> tuple[Definition, Instance]:
        if isinstance(definition, CreateTable):
            definition = with_names_in_path(definition)
        await self._drops.wait(*_name(definition))  # a drop may have begun while this waited for the lock
        if isinstance(definition, CreateTable):
            await self._drops.claim_path(definition)
        if is_late:
            definition = await self._lifecycle.as_late_replica(definition)
        instance = await self._lifecycle.prepare(definition)
        if isinstance(instance, Table):
            definition = instance.definition  # a joining replica has learned the metadata version
        return definition, instance

    async def _store(self, definition: Definition, instance: Instance, old: Definition | None) -> None:
        write = self._catalog.stage if isinstance(old, WithData) else self._catalog.add
        try:
            await write(definition)
        except OSError:
            # ClickHouse meets a full disk before it registers the replica, so the statement can be repeated.
            # A Replicated database repeats it by itself, with the same UUID.
            if isinstance(definition, CreateTable) and definition.database not in self._registry.replicated_databases:
                await self._drops.withdraw(definition)
            raise
        if isinstance(old, WithData):
            await self._catalog.mark_dropped(old)  # the commit point
            await self._lifecycle.stop(_name(old))
            await self._finish_replacing(definition)
            self._drops.begin(old, replaced=True)
        self._views.links.reset(definition.uuid)
        if problem := await self._lifecycle.start(definition, instance):
            raise problem

    async def _finish_replacing(self, staged: Definition) -> None:
        """Both tables use the same folder. The old one is already dropped, so disk errors are retried."""
        while True:
            try:
                await self._drops.remove_data(*_name(staged))
                await self._catalog.add(staged)
                await self._catalog.unstage(staged)
                return
            except OSError as problem:
                log.warning("%s.%s cannot be replaced yet: %s", *_name(staged), problem)
            await asyncio.sleep(_RETRY_SECONDS)

    async def _remove(self, definition: Definition, *, sync: bool = True) -> None:
        await self._drops.wait(*_name(definition))  # for a table that this one replaced
        await self._catalog.unstage(definition)  # or a failed REPLACE would take effect at the next start
        if isinstance(definition, WithData):
            await self._catalog.mark_dropped(definition)
            await self._lifecycle.stop(_name(definition))
            self._drops.begin(definition, sync=sync)
        else:
            await self._catalog.remove(definition)
            await self._lifecycle.stop(_name(definition))

    async def _drop_orphans(self, dropped: Definition | None = None, *, sync: bool = True) -> list[Name]:
        """Drop the inner tables that have no view. They are created before their view and dropped after it.

        In a Replicated database, only that of the `dropped` view: another view may be detached on other replicas.
        """
        views = (*self._views, *self._views.unloaded(), *self._registry.detached.values())
        owned = {inner_name(view) for view in views}
        orphans = [name for name in self._views.names() if is_inner(self._views.stored(name)) and name not in owned]
        orphans = [
            name
            for name in orphans
            if not isinstance(self._registry.databases.get(name[0]), CreateReplicatedDatabase)
            or (dropped and name == inner_name(dropped))
        ]
        for name in orphans:
            await self._remove(self._views.stored(name), sync=sync)
        return orphans

    async def _wait(self, names: list[Name]) -> None:
        for name in names:
            await self._drops.wait(*name)


def _with_inner(definition: Definition) -> list[str]:
    inner = inner_name(definition)
    return [definition.table, inner[1]] if inner else [definition.table]


def _name(definition: Definition) -> Name:
    return definition.database, definition.table
