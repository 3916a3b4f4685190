"""DETACH, ATTACH, RENAME and EXCHANGE of tables and views (DatabaseAtomic.cpp). Views refer to tables by name."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from replica.api.commands import (
    AttachTable,
    CreatePlainView,
    CreateReplicatedDatabase,
    CreateSpecialTable,
    CreateTable,
    CreateView,
    Definition,
    DetachTable,
    NameCommand,
    RenameTable,
)
from replica.api.errors import (
    Aborted,
    AccessDenied,
    CannotGetCreateTableQuery,
    ClickHouseError,
    NotImplementedInModel,
    TableAlreadyExists,
    UnknownTable,
    error_class,
)
from replica.definition.metadata.inner_table import inner_name, is_inner
from replica.protocol.macros import with_names_in_path
from replica.replication.keeper.metadata_transaction import commit_metadata, current_transaction
from replica.replication.state.dictionary import Dictionary
from replica.replication.state.view_links import source_of
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.engines.views import Name
from replica.server.service.catalog import Catalog
from replica.server.service.drop_table import Drops
from replica.server.service.engine_conversion import converted, remove_stale_local_state
from replica.server.service.lifecycle import TableLifecycle
from replica.server.service.registry import SYSTEM_DATABASE, TableRegistry
from replica.server.service.rename_journal import Moves, commit_renames, retry_renames
from replica.storage.parts.file_names import table_folder
from replica.storage.runtime.environment import Disk


class TableNames:
    def __init__(self, disk: Disk, registry: TableRegistry, lifecycle: TableLifecycle, drops: Drops) -> None:
        self._disk = disk
        self._catalog = Catalog(disk)
        self._registry = registry
        self._views = registry.views
        self._lifecycle = lifecycle
        self._drops = drops

    async def execute(self, command: NameCommand) -> None:
        """Raises ClickHouseError and OSError, with nothing changed.

        The exceptions are a table that fails to load, which is attached, and the renames before a refused one.
        """
        started: list[Definition] = []
        refusal = None
        async with self._lifecycle.ddl_lock:
            match command:
                case DetachTable():
                    await self._detach(command)
                case AttachTable():
                    started = await self._attach(command)
                case RenameTable():
                    steps, moves, refusal = self._valid_steps(command)
                    started = await self._rename(moves, steps) if steps else []
        for each in started:
            if isinstance(table := self._registry.tables.get((each.database, each.table)), ReplicatedTable):
                await table.wait_started()
        if refusal:
            raise refusal

    async def exchange_rows(self, one: Definition, other: Definition) -> None:
        """Atomically give two tables each other's rows. Raises Aborted if either no longer has that definition."""
        async with self._lifecycle.ddl_lock:
            if any(self._views.find((each.database, each.table)) != each for each in (one, other)):
                raise Aborted(f"Table {one.database}.{one.table} was altered or dropped meanwhile")
            await self._rename({(one.database, one.table): other, (other.database, other.table): one})

    async def move(self, moves: Moves) -> None:
        """Atomically give tables the names and UUIDs of these definitions, without the checks of RENAME."""
        async with self._lifecycle.ddl_lock:  # an ALTER in a table's log may have changed its definition
            await self._rename(
                {
                    old: replace(self._views.stored(old), database=new.database, table=new.table, uuid=new.uuid)
                    for old, new in moves.items()
                }
            )

    async def _detach(self, command: DetachTable) -> None:
        name = (command.database, command.table)
        if command.if_exists and self._views.find(name) is None:
            return
        definition = self._own_definition(name)
        if command.permanently:
            self._registry.check_no_dependents([name])
            await commit_metadata({command.table: None})
            await self._catalog.mark_detached(definition, detached=True)
            self._registry.permanently_detached.add(name)
        self._registry.detached[name] = definition
        await self._lifecycle.stop(name, "detached")

    async def _attach(self, command: AttachTable) -> list[Definition]:
        name = (command.database, command.table)
        self._views.check_database(command.database)
        if self._views.find(name) is not None:
            if command.if_not_exists and command.as_replicated is None:
                return []
            raise TableAlreadyExists(f"Table {'.'.join(name)} already exists")
        if (definition := self._registry.detached.get(name)) is None:
            raise CannotGetCreateTableQuery(f"There is no detached table {'.'.join(name)}")
        if command.as_replicated is not None:
            definition = await self._convert(name, replicated=command.as_replicated)
        published = definition
        if isinstance(definition, CreateTable) and current_transaction():
            published = await self._lifecycle.after_logged_alters(definition)
        await commit_metadata({command.table: published})
        await self._catalog.mark_detached(definition, detached=False)
        self._registry.permanently_detached.discard(name)
        if isinstance(definition, CreateView):
            self._views.links.attach(definition)
        problem = await self._lifecycle.start(definition, reread=True)
        del self._registry.detached[name]
        if problem:
            raise problem
        return [definition]

    async def _convert(self, name: Name, *, replicated: bool) -> CreateTable:
        """Store a detached table with its other engine."""
        if isinstance(self._registry.databases[name[0]], CreateReplicatedDatabase):
            raise NotImplementedInModel(
                f"Only a table of an Atomic database can be converted, and {name[0]} is Replicated: create another "
                "table and use ATTACH PARTITION … FROM"
            )
        stored = await self._catalog.read_again(self._registry.detached[name])
        table = converted(stored, self._lifecycle.configured, replicated=replicated)
        await self._lifecycle.check_converted(table)
        if not replicated:
            await remove_stale_local_state(self._disk, table)
        await self._catalog.add(table)  # the commit point
        self._registry.detached[name] = table
        return table

    def _valid_steps(self, first: RenameTable) -> tuple[list[RenameTable], Moves, ClickHouseError | None]:
        """Return the renames up to the first that is refused, their combined effect, and that refusal."""
        origins = {name: name for name in self._views.names()}
        steps: list[RenameTable] = []
        moves: Moves = {}
        step: RenameTable | None = first
        while step is not None:
            if _names(step)[0] in origins or not step.if_exists:
                try:
                    origins = self._after(step, origins)
                    moves = {old: self._renamed(old, new) for new, old in origins.items() if old != new}
                except ClickHouseError as refusal:
                    return steps, moves, refusal
                steps.append(step)
            step = step.then
        return steps, moves, None

    def _after(self, step: RenameTable, before: Mapping[Name, Name]) -> dict[Name, Name]:
        """Check a rename and apply it to a mapping from each name to the one that its table has now."""
        (source, target), origins = _names(step), dict(before)
        for name in (source, target) if step.exchange else (source,):
            self._views.check_database(name[0])
            if name not in origins:
                raise UnknownTable(f"Table {'.'.join(name)} does not exist")
        if step.exchange:
            origins[source], origins[target] = origins[target], origins[source]
        elif target in origins or target in self._registry.detached:
            raise TableAlreadyExists(f"Table {'.'.join(target)} already exists")
        else:
            self._registry.check_no_dependents([source])
            origins[target] = origins.pop(source)
        for name in (source, target) if step.exchange else (target,):
            self._check_no_cycle(name, origins)
        return origins

    def _check_no_cycle(self, name: Name, origins: Mapping[Name, Name]) -> None:
        """ClickHouse: DatabaseCatalog.cpp, `checkTableCanBeRenamedWithNoCyclicDependencies`."""
        reached = [name]
        for current in reached:
            referenced = _referenced(self._views.stored(origins[current])) if current in origins else []
            if name in referenced:
                raise error_class(269, "INFINITE_LOOP")(
                    f"Under the name {'.'.join(name)}, {'.'.join(origins[name])} would depend on itself: "
                    "create the view again instead"
                )
            reached += [other for other in referenced if other not in reached]

    def _renamed(self, old: Name, new: Name) -> Definition:
        definition = self._own_definition(old)
        self._views.check_not_external(new)
        self._views.check_database(new[0])
        table_folder(*new)  # checks the name
        if new[0] == SYSTEM_DATABASE:
            raise AccessDenied(f"Database {SYSTEM_DATABASE} is read-only")
        if inner_name(definition) and old[0] != new[0]:
            raise NotImplementedInModel("A view with its own table cannot move to another database: create it there")
        if isinstance(definition, CreateTable):
            definition = with_names_in_path(definition)
            if any(
                macro in definition.zookeeper_path + definition.replica_name for macro in ("{table}", "{database}")
            ):
                raise NotImplementedInModel(f"Cannot rename {'.'.join(old)}: its path depends on its name")
        return replace(definition, database=new[0], table=new[1])

    def _own_definition(self, name: Name) -> Definition:
        if is_inner(definition := self._views.stored(name)):
            raise NotImplementedInModel(f"{'.'.join(name)} belongs to a materialized view: name the view instead")
        return definition

    async def _rename(self, moves: Moves, steps: Sequence[RenameTable] = ()) -> list[Definition]:
        for old, new in moves.items():
            await self._drops.wait(*old)
            await self._drops.wait(new.database, new.table)
            await self._catalog.unstage(self._views.definition(old))  # raises if it is not loaded
        await commit_metadata({table: None for _, table in moves} | {new.table: new for new in moves.values()})
        await commit_renames(self._disk, moves)
        memory, tables = dict(self._registry.memory), dict(self._registry.tables)
        self._registry.names_are_stable.clear()
        try:
            detached = [view for view in self._registry.detached.values() if isinstance(view, CreateView)]
            for step in (rename for rename in steps if not rename.exchange):
                self._views.links.rename_table(*_names(step), (*self._views.materialized(), *detached))
            for old in moves:
                await self._lifecycle.stop(old, "being renamed")
            await retry_renames(self._disk)
            for old, new in moves.items():
                problem = await self._lifecycle.start(new, earlier=tables.get(old), is_renamed=True)
                if old in memory and not problem:
                    before, renamed = memory[old], self._registry.memory[new.database, new.table]
                    if isinstance(before, Dictionary) and isinstance(renamed, Dictionary):
                        renamed.take_over(before)
                    elif _has_only_memory(new):
                        await renamed.append(before.rows(), before.schema)
        finally:
            self._registry.names_are_stable.set()
        return list(moves.values())


def _has_only_memory(table: Definition) -> bool:
    return not isinstance(table, CreateSpecialTable) or table.arguments.get("persistent") == "0"


def _names(step: RenameTable) -> tuple[Name, Name]:
    return (step.database, step.table), (step.to_database, step.to_table)


def _referenced(definition: Definition) -> list[Name]:
    if isinstance(definition, CreateView):
        return [source_of(definition), (definition.target_database, definition.target_table), *definition.joined]
    return list(definition.joined) if isinstance(definition, CreatePlainView) else []
