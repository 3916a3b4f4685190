"""The Distributed tables of a server: their start and end, and the statements that control their send queues."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from replica.api.commands import (
    CreateDistributed,
    Definition,
    FlushDistributed,
    InsertOptions,
    ProbeTable,
    SwitchDistributedSends,
)
from replica.api.errors import BadArguments, TableAlreadyExists
from replica.cluster.distributed.table import ROOT, DistributedTable, Initiator, folder_name
from replica.definition.metadata.distributed import distributed_engine
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.engines.views import Name
from replica.server.service.registry import TableRegistry
from replica.server.system_tables.replicas import absolute_delay

_STOP_SECONDS = 5.0


class DistributedTables:
    """Keeps `Views.distributed` in step with the definitions."""

    def __init__(self, initiator: Initiator, registry: TableRegistry) -> None:
        self._initiator = initiator
        self._environment = initiator.server.environment
        self._registry = registry
        self._views = registry.views
        self._tables = registry.views.distributed
        self._renamed: dict[str, DistributedTable] = {}

    async def check_new(self, definition: Definition) -> None:
        """Raise TableAlreadyExists if another table has the folder that this one would use.

        Raises BadArguments if the name of its cluster has an unknown macro.
        """
        if isinstance(definition, CreateDistributed) and folder_name(definition) in self._folders_in_use():
            raise TableAlreadyExists(f"Another Distributed table has UUID {definition.uuid}: omit the UUID")
        if isinstance(definition, CreateDistributed) and "{" in definition.engine_full:
            job = partial(distributed_engine, definition.engine_full)
            self._initiator.layout((await self._environment.workers.run("compile table", job)).cluster)

    async def start(self, definition: Definition) -> None:
        """Start a table if it is a Distributed one, and drop any that it replaces. Raises OSError."""
        name = (definition.database, definition.table)
        await self.stop(name, "dropped")
        if isinstance(definition, CreateDistributed):
            if (table := self._renamed.pop(folder_name(definition), None)) is None:
                job = partial(distributed_engine, definition.engine_full)
                engine = await self._environment.workers.run("compile table", job)
                table = DistributedTable(self._initiator, definition, engine)
                await table.start()
            table.definition, self._tables[name] = definition, table

    async def stop(self, name: Name, reason: str) -> None:
        """`reason` is that of `TableLifecycle.stop`. A table that is renamed continues to send."""
        if (table := self._tables.get(name)) is None:
            return
        if reason == "being renamed":
            self._renamed[folder_name(table.definition)] = table
        else:
            await table.stop()
        if reason == "dropped":
            with suppress(OSError):  # the next start removes the folder
                await table.clear()
        del self._tables[name]

    async def remove_orphans(self) -> None:
        """Remove the queues of tables whose DROP was interrupted."""
        disk = self._environment.disk
        with suppress(OSError):
            for name in sorted(set(await disk.list(ROOT)) - self._folders_in_use()):
                await disk.remove(f"{ROOT}/{name}")

    def _folders_in_use(self) -> set[str]:
        definitions = (*self._views, *self._views.unloaded(), *self._registry.detached.values())
        return {folder_name(each) for each in definitions if isinstance(each, CreateDistributed)}

    async def shut_down(self) -> None:
        """Stop all tables. What cannot be sent within a few seconds stays on disk."""
        if tables := [each for _, each in sorted(self._tables.items())]:
            with suppress(TimeoutError):
                async with asyncio.timeout(_STOP_SECONDS), asyncio.TaskGroup() as group:
                    for table in tables:
                        group.create_task(table.stop())

    async def execute(self, command: FlushDistributed | SwitchDistributedSends | ProbeTable) -> list[dict[str, Any]]:
        name = (command.database, command.table)
        match command:
            case ProbeTable():
                return [self._probe(name)]
            case FlushDistributed():
                self._views.definition(name)
                if name not in self._tables:
                    raise BadArguments(f"Table {'.'.join(name)} is not distributed")
                await self._tables[name].flush(partial(_changed, command))
            case SwitchDistributedSends():
                for allowed in (t.sends_allowed for each, t in self._tables.items() if each == name or not name[1]):
                    (allowed.clear if command.stop else allowed.set)()
        return []

    def _probe(self, name: Name) -> dict[str, Any]:
        columns = {each.name: [each.type.text, each.default_kind] for each in self._views.schema(name).columns}
        row: dict[str, Any] = {"columns": columns, "is_readonly": False, "delay": 0}
        if isinstance(table := self._registry.tables.get(name), ReplicatedTable):
            delay = int(absolute_delay(table.state, self._environment.clock.now()))
            row.update(is_readonly=table.state.is_readonly, delay=delay)
        elif distributed := self._tables.get(name):
            row.update(target=list(distributed.target), shards=[list(each.replicas) for each in distributed.layout])
        return row


def _changed(command: FlushDistributed, options: InsertOptions) -> InsertOptions:
    settings = {**dict(options.view_settings), **dict(command.options.view_settings)}
    changes = {name: getattr(command.options, name) for name in command.changed if hasattr(options, name)}
    return replace(replace(options, **changes), view_settings=tuple(sorted(settings.items())))
