"""Keep a task for each refreshable view of a server, and execute its refreshes.

Without APPEND, a refresh fills a temporary table and exchanges it with the target, so readers and a restart find
either the old rows or the new ones. ClickHouse: StorageMaterializedView.cpp, `prepareRefresh`.
"""

from __future__ import annotations

import asyncio
import contextvars
from dataclasses import replace
from functools import partial

import pyarrow as pa

from replica.api.commands import (
    ControlView,
    CreateRefreshableView,
    DropTable,
    InsertOptions,
    ModifyRefresh,
    RowSource,
    ViewAction,
)
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.api.rows import InsertBlock
from replica.replication.refresh.task import RefreshTask
from replica.replication.state.stored_table import ServerShare
from replica.server.engines.reads import Reads
from replica.server.engines.refresh_target import check_replaceable, check_schedule
from replica.server.engines.views import Name
from replica.server.engines.writes import Writes
from replica.server.service.catalog import Catalog
from replica.server.service.ddl import Ddl
from replica.server.service.registry import TableRegistry
from replica.server.service.table_names import TableNames
from replica.storage.runtime.cancellation import to_the_end

_INSERT = InsertOptions(row_source=RowSource.UNSTABLE_SELECT)


class Refreshes:
    """`tasks` are by the view's UUID, so RENAME keeps the schedule. Methods raise ClickHouseError and OSError."""

    def __init__(
        self, share: ServerShare, registry: TableRegistry, ddl: Ddl, names: TableNames, group: asyncio.TaskGroup
    ) -> None:
        self.tasks: dict[str, RefreshTask] = {}
        self._share = share
        self._registry = registry
        self._views = registry.views
        self._reads = Reads(registry.views, share.environment.workers)
        self._writes = Writes(registry.views, share.environment.workers)
        self._ddl = ddl
        self._names = names
        self._group = group
        self._running: dict[RefreshTask, asyncio.Task[None]] = {}
        self._context = contextvars.copy_context()  # a task does not belong to the statement that starts it

    def follow_catalog(self) -> None:
        """Start, update and end tasks. During a rename it does nothing, and must be called again afterwards."""
        if not (self._views.refreshes and self._registry.names_are_stable.is_set()):
            return
        views = {each.uuid: each for each in self._views if isinstance(each, CreateRefreshableView)}
        for uuid in [each for each in self.tasks if each not in views]:
            self.tasks.pop(uuid).end()
        for uuid, view in views.items():
            if uuid not in self.tasks:
                task = self.tasks[uuid] = RefreshTask(view, self._share.environment, self._find)
                self._running[task] = self._group.create_task(self._run(task), context=self._context.copy())
            self.tasks[uuid].view = view
        for task in self.tasks.values():
            task.wake()

    async def wait_for_ended(self) -> None:
        """Wait until the views that are dropped or detached have stopped writing."""
        self.follow_catalog()
        if ended := [each for task, each in self._running.items() if task not in self.tasks.values()]:
            await asyncio.wait(ended)

    async def control(self, command: ControlView) -> None:
        name = (command.database, command.table)
        task = self._find(name)
        if task is None and command.action in (ViewAction.REFRESH, ViewAction.WAIT, ViewAction.CANCEL):
            raise BadArguments(f"Refreshable view {'.'.join(name)} doesn't exist: see system.view_refreshes")
        for each in [task] if task else [] if command.table else list(self.tasks.values()):
            if command.action is ViewAction.WAIT:
                await each.wait()
            else:
                each.control(command.action)

    async def modify(self, command: ModifyRefresh) -> None:
        name = (command.database, command.table)

        async def store(view: CreateRefreshableView) -> None:
            await Catalog(self._share.environment.disk).add(view)
            self._views.add(view, None)

        async with self._share.ddl_lock:
            view = self._views.definition(name)
            if not isinstance(view, CreateRefreshableView):
                raise NotImplementedInModel(f"MODIFY REFRESH needs a refreshable view: {'.'.join(name)} is not one")
            if view.refresh.append != command.refresh.append:
                raise NotImplementedInModel("Adding or removing APPEND is not supported: create the view again")
            if self._views.refreshes:
                check_schedule(command.refresh)
            await to_the_end(store(replace(view, refresh=command.refresh)))

    def _find(self, name: Name) -> RefreshTask | None:
        return next((each for each in self.tasks.values() if (each.view.database, each.view.table) == name), None)

    async def _run(self, task: RefreshTask) -> None:
        await task.run(self._refresh, self.follow_catalog)
        del self._running[task]

    async def _refresh(self, task: RefreshTask) -> None:
        view = task.view
        target = (view.target_database, view.target_table)
        await self._registry.names_are_stable.wait()
        schema = self._views.storage_schema(target)
        async with self._share.ddl_lock:  # so that no table is renamed or replaced between two reads
            others = await self._reads.snapshots(view.joined)
        task.read = sum(len(each.rows) for each in others.values()), sum(each.rows.nbytes for each in others.values())
        no_rows = schema.stored.arrow_schema.empty_table()
        select = partial(self._views.engine.select, view.select, view.no_source, no_rows, schema, schema, others)
        rows = await self._share.environment.workers.run("refresh view", select)
        if view.refresh.append:
            await self._insert(task, target, rows)
        else:
            await self._replace(task, target, rows)
        task.written = len(rows), rows.nbytes

    async def _insert(self, task: RefreshTask, table: Name, rows: pa.Table) -> None:
        await self._registry.names_are_stable.wait()
        task.check_interrupted()
        if rows.num_rows and (
            failure := (await self._writes.insert(InsertBlock(*table, _INSERT, 0, rows))).failure()
        ):
            raise failure

    async def _replace(self, task: RefreshTask, target: Name, rows: pa.Table) -> None:
        """After a crash, the refresh that follows the start replaces the temporary table."""
        await self._registry.names_are_stable.wait()
        old = self._views.definition(target)
        check_replaceable(old)
        temporary = (old.database, f".tmp.inner_id.{task.view.uuid}")
        try:
            await self._ddl.create(replace(old, table=temporary[1], uuid="", or_replace=True))
            fresh = self._views.definition(temporary)
            await self._insert(task, temporary, rows)
            task.check_interrupted()
            await self._names.exchange_rows(old, fresh)
        except Exception:  # but not a cancellation, with which the server stops
            await self._ddl.drop(DropTable(*temporary, if_exists=True))
            raise
        await self._ddl.drop(DropTable(*temporary, if_exists=True))
