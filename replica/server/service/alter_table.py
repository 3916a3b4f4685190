"""Run an ALTER of any kind of table or view. The change holds `ddl_lock`; the wait that follows does not."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any

from replica.api.commands import (
    AlterSettings,
    AlterTable,
    CreateAlias,
    CreateMemoryTable,
    CreateTable,
    CreateView,
    Definition,
    ModifyQuery,
    Mutate,
)
from replica.api.errors import Aborted, NotImplementedInModel, TableIsBeingRestarted, Unfinished
from replica.cluster.database.refusals import check_unlogged
from replica.definition.metadata.alter_actions import former_names, is_local
from replica.definition.metadata.clauses import engine_name
from replica.replication.alter.local import alter_locally
from replica.replication.alter.other_engines import Described, altered_description, altered_memory
from replica.replication.alter.plan import AlterPlan, actions_of, plan_alter
from replica.replication.alter.replicated import assign_alter, wait_for_alter, wait_for_current_structure
from replica.replication.keeper.metadata_transaction import commit_metadata, current_transaction
from replica.replication.mutations.validation import checked_mutation
from replica.replication.mutations.waiting import wait_for_mutation
from replica.replication.partition_commands.logged import check_alter_sync
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.schema import TableSchema
from replica.server.engines.view_checks import check_unused_by_views, checked
from replica.server.engines.views import Name
from replica.server.service.catalog import Catalog
from replica.server.service.registry import TableRegistry
from replica.storage.runtime.cancellation import to_the_end

_Wait = tuple[StoredTable, Callable[[], Coroutine[Any, Any, None]]]


class Alters:
    """Methods raise ClickHouseError and OSError."""

    def __init__(self, share: ServerShare, registry: TableRegistry) -> None:
        self._lock = share.ddl_lock
        self._workers = share.environment.workers
        self._catalog = Catalog(share.environment.disk)
        self._registry = registry
        self._views = registry.views

    async def alter(self, command: AlterTable) -> None:
        check_alter_sync(command.alter_sync)
        await self.wait_for_table_log(command)
        async with self._lock:
            remaining = await to_the_end(self._change(command))
        if remaining is not None:
            await _wait(*remaining)

    async def clear(self, table: TableState, statement: Mutate) -> str:
        """Run CLEAR COLUMN or the like as an ALTER that keeps the definition, and return the id of its mutation.

        It is ordered with the other ALTERs, and refused like them on a replica that lags (AlterCommands.cpp).
        """
        table.check_alterable()
        commands, partitions = await checked_mutation(table, statement)
        async with self._lock:
            definition = replace(table.definition, metadata_version=table.definition.metadata_version + 1)
            plan = AlterPlan(definition, table.structure, False, (commands,), frozenset(), partitions)
            assigned = await to_the_end(assign_alter(table, plan))
        command = AlterTable(
            table.database,
            table.name,
            (),
            alter_sync=statement.mutations_sync,
            inactive_timeout=statement.inactive_timeout,
        )
        await _wait(table, partial(wait_for_alter, table, assigned, command))
        return assigned.mutation

    async def wait_for_table_log(self, command: AlterTable | AlterSettings) -> None:
        """In a Replicated database, order a change of settings or comments after the ALTERs in the table's log.

        Otherwise the initiator would publish an old structure, and an earlier ALTER would overwrite a comment.
        A committed ALTER of columns waits too, since it may be invalid for the old structure.
        """
        if transaction := current_transaction():
            table = self._registry.tables.get(self._registry.owned(command.database, command.table))
            waits = transaction.is_initial
            if isinstance(command, AlterTable):
                waits = not transaction.is_initial or all(map(is_local, actions_of(command)))
            if waits and table and isinstance(table.state, TableState):
                await table.state.requests.wait_for(wait_for_current_structure(table.state))

    async def modify_query(self, command: ModifyQuery) -> None:
        async with self._lock:
            old = self._views.definition((command.database, command.table))
            if not isinstance(old, CreateView):
                raise NotImplementedInModel(
                    f"MODIFY QUERY needs a materialized view, but {old.table} has the engine {engine_name(old)}"
                )
            new = replace(
                old,
                source_database=command.source_database,
                source_table=command.source_table,
                select=command.select,
                joined=command.joined,
            )
            # An inner table exists by now and may have been altered, so it is checked like a TO table.
            # Only a TO table may get a selected column later (StorageMaterializedView.cpp, `alter`).
            unchecked = replace(new, columns=(), inner=None, ignores_extra_columns=old.inner is None)
            selected = await checked(unchecked, self._views, self._workers, converts=False)
            assert isinstance(selected, CreateView)
            await to_the_end(self._describe(replace(new, columns=selected.columns)))
            self._views.links.modified.add(new.uuid)

    async def _change(self, command: AlterTable) -> _Wait | None:
        name = (command.database, command.table)
        while isinstance(old := self._views.definition(name), CreateAlias):
            name = self._views.chain(name)[1]
            check_unlogged(replace(command, database=name[0]), self._registry.replicated_databases)
        if isinstance(old, CreateTable):
            return await self._change_stored(self._registry.tables[name].state, command)
        if isinstance(old, CreateMemoryTable):
            table = self._registry.memory[name]
            new, schema = await self._workers.run("plan alter", partial(altered_memory, old, table.schema, command))
            await self._check_views(name, command)
            await table.redefine(new, schema, self._store)
        else:
            self._views.schema(name)  # raises for a parameterized view
            described = await self._workers.run("plan alter", partial(altered_description, old, command))
            await self._check_views(name, command)
            await self._describe(described)
        return None

    async def _change_stored(self, table: StoredTable, command: AlterTable) -> _Wait | None:
        table.check_alterable()
        plan = await self._workers.run("plan alter", partial(plan_alter, table.definition, table.structure, command))
        await self._check_views((table.database, table.name), command)
        if isinstance(table, TableState) and not plan.is_local:
            assigned = await assign_alter(table, plan)
            await _keep_local_changes(table, plan)
            return table, partial(wait_for_alter, table, assigned, command)
        mutation = await alter_locally(table, plan)
        return (table, partial(wait_for_mutation, table, mutation, command.alter_sync)) if mutation else None

    async def _check_views(self, name: Name, command: AlterTable) -> None:
        names = self._views.schema(name).names
        former = await self._workers.run("plan alter", lambda: former_names(names, actions_of(command)))
        if dropped := set(names) - set(former.values()):
            await check_unused_by_views(name, dropped, self._views, self._workers)

    async def _store(self, definition: Definition) -> None:
        await commit_metadata({definition.table: definition})
        await self._catalog.add(definition)

    async def _describe(self, definition: Described) -> None:
        schema = await self._workers.run("compile table", partial(TableSchema.from_definitions, definition.columns))
        await self._store(definition)
        self._views.add(definition, schema)
        self._views.links.reset(definition.uuid)


async def _wait(table: StoredTable, wait: Callable[[], Coroutine[Any, Any, None]]) -> None:
    try:
        await table.requests.wait_for(wait())
    except (Aborted, TableIsBeingRestarted) as problem:
        raise Unfinished(f"The ALTER is recorded, but waiting for it failed. {problem.message}") from None


async def _keep_local_changes(table: TableState, plan: AlterPlan) -> None:
    """Apply the settings and the table's comment, which the log entry does not carry."""
    local = replace(table.definition, settings=plan.definition.settings, comment=plan.definition.comment)
    if local != table.definition:
        try:
            await table.redefine(local, table.structure)
        except OSError as problem:
            raise Unfinished(
                f"The ALTER is in the log, but its settings and comment could not be stored: {problem}. Repeat those"
            ) from None
