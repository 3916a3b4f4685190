"""Insert under a name, and find the views that the rows pass through (InsertDependenciesBuilder.cpp).

A view sees the blocks inserted into its source on this server. Fetches and merges do not trigger it.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from replica.api.commands import BlockOutcome, CreateAlias, CreateDistributed, CreateView, InsertOptions
from replica.api.errors import TooDeepRecursion
from replica.dedup.mode import Deduplication
from replica.dedup.tokens import SourceToken
from replica.engines.reads import Reads
from replica.engines.views import Name, Views
from replica.expression import complete
from replica.insert.dependents import Dependent, Passage, Route
from replica.insert.memory_sink import insert_into_memory
from replica.runtime.environment import Workers
from replica.schema import conform
from replica.state.memory import MemoryTable


class Writes:
    """Methods raise UnknownTable if a target is missing, TooDeepRecursion if views form a cycle, and as the sink."""

    def __init__(self, views: Views, workers: Workers) -> None:
        self._views = views
        self._workers = workers
        self._reads = Reads(views, workers)

    async def insert(self, name: Name, options: InsertOptions, source_number: int, block: pa.Table) -> BlockOutcome:
        table = self._views.storage(name)
        route, block = await self._route(name), await self._forwarded(name, block)
        if isinstance(table, MemoryTable):
            token = SourceToken(block.num_rows, options.insert_deduplication_token, source_number)
            return await insert_into_memory(table, options, [token], block, route, is_async=False)
        return await table.insert(options, source_number, block, route)

    async def insert_together(
        self, name: Name, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        table = self._views.storage(name)
        route, block = await self._route(name), await self._forwarded(name, block)
        if isinstance(table, MemoryTable):
            return await insert_into_memory(table, options, tokens, block, route, is_async=True)
        return await table.insert_together(options, tokens, block, route)

    def async_deduplication(self, name: Name, options: InsertOptions) -> Deduplication:
        table = self._views.storage(name)
        if isinstance(table, MemoryTable):
            return table.deduplication
        return table.state.deduplication(options, is_async=True)

    async def _forwarded(self, name: Name, block: pa.Table) -> pa.Table:
        """A Distributed table applies its own defaults, and passes on the columns that its target accepts."""
        if not isinstance(self._views.get(name), CreateDistributed):
            return block
        own, target = self._views.schema(name), self._views.storage_schema(name)
        sent = [each for each in own.ordinary.names if each in target.ordinary] or own.ordinary.names
        return await self._workers.run("prepare insert", lambda: complete(conform(block, own), own).select(sent))

    async def _route(self, name: Name) -> Route:
        definition = self._views.get(name)
        dependents = tuple(await self._behind(name, (), (".".join(name),)))
        return Route(dependents, definition.uuid) if isinstance(definition, CreateView) else Route(dependents)

    async def _behind(self, name: Name, passages: tuple[Passage, ...], trail: tuple[str, ...]) -> list[Dependent]:
        """Return the targets of the views on a name and on those it forwards to, each before its own dependents."""
        found = []
        for source in self._views.chain(name):
            for view in self._views:
                if not isinstance(view, CreateView) or (view.source_database, view.source_table) != source:
                    continue
                own = (view.database, view.table)
                if self._views.get(own) is not view:
                    continue  # dropped while a joined table was read
                onward = (*trail, ".".join(own), f"{view.target_database}.{view.target_table}")
                if onward[-1] in trail:
                    raise TooDeepRecursion(
                        f"Dependencies of the table {trail[0]} are cyclic: {' -> '.join(onward)}. "
                        "Drop one of the views"
                    )
                target = self._views.storage(own)
                further = (*passages, await self._passage(view, source))
                if self._views.get(own) is view:
                    found.append(Dependent(target if isinstance(target, MemoryTable) else target.state, further))
                    found += await self._behind(own, further, onward)
        return found

    async def _passage(self, view: CreateView, source: Name) -> Passage:
        target = (view.target_database, view.target_table)
        return Passage(
            self._views.engine,
            f"{view.database}.{view.table}",
            view.select,
            source,
            self._views.storage_schema(source),
            self._views.storage_schema(target),
            through_alias=isinstance(self._views.get(target), CreateAlias),
            others=await self._reads.snapshots(view.joined),
        )
