"""Insert under a name, and find the views that the rows pass through (InsertDependenciesBuilder.cpp).

A view sees the blocks inserted into its source on this server. Fetches and merges do not trigger it, and
neither does a source that is itself a view.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

import pyarrow as pa

from replica.api.commands import (
    BlockOutcome,
    CreateAlias,
    CreateDistributed,
    CreateTable,
    CreateView,
    InsertOptions,
    RowSource,
)
from replica.api.errors import TooDeepRecursion, UnknownDatabase, UnknownTable
from replica.api.rows import InsertBlock
from replica.cluster.distributed.settings import SendSettings
from replica.cluster.distributed.sink import DistributedSink, Statement
from replica.cluster.distributed.table import DistributedTable
from replica.dedup.mode import Deduplication, deduplication_of
from replica.dedup.tokens import SourceToken
from replica.definition.expression.conversion import converted_insert
from replica.definition.expression.defaults import complete
from replica.definition.expression.engine_evaluator import looked_up
from replica.definition.metadata.releases import CURRENT, OWN_ASYNC_IDS, is_before, is_earlier
from replica.replication.insert.dependents import Dependent, Passage, Route, Sharded, lookups_in
from replica.replication.insert.memory_sink import insert_into_memory, prepare_for_views
from replica.replication.insert.sink import push_to_views
from replica.replication.state.memory import MemoryTable
from replica.replication.state.replicated import TableState
from replica.replication.state.special import SpecialTable
from replica.schema import TableSchema, conform
from replica.server.engines.reads import Reads
from replica.server.engines.views import Name, Table, Views
from replica.storage.runtime.environment import OtherTables, Snapshot, Workers

_IGNORE_DROPPED = "ignore_materialized_views_with_dropped_target_table"


class Writes:
    """Methods raise UnknownTable if a target is missing, TooDeepRecursion if views form a cycle, and as the sink."""

    def __init__(self, views: Views, workers: Workers, release: str = CURRENT) -> None:
        self._release = release
        self._views = views
        self._workers = workers
        self._reads = Reads(views, workers)
        self._statements: dict[str, Statement] = {}

    async def insert(self, request: InsertBlock) -> BlockOutcome:
        name, options = request.name, request.options
        table = self._target(name, options)
        block, route = await self._forwarded(name, request.block, options), await self._route(name, options)
        return await self._write(replace(request, block=block), table, route)

    async def _write(
        self, request: InsertBlock, table: Table | MemoryTable | DistributedTable, route: Route
    ) -> BlockOutcome:
        """Write to the table and the views that the insert has found."""
        options, source_number, block = request.options, request.source_number, request.block
        token = SourceToken(block.num_rows, options.insert_deduplication_token, source_number)
        if isinstance(table, DistributedTable):
            return await self._insert_sharded(table, options, [token], block, route, is_async=False)
        if isinstance(table, MemoryTable):
            return await insert_into_memory(table, options, [token], block, route, is_async=False)
        if source_number and options.insert_deduplication_token and self._starts_new_inserts(request.name, options):
            outcome = await table.insert(options, 0, block.replace_schema_metadata(), route)
            return replace(outcome, source_number=source_number)
        return await table.insert(options, source_number, block, route)

    def _starts_new_inserts(self, name: Name, options: InsertOptions) -> bool:
        """In the background, a Distributed table writes each block to its own shard as the first of a new INSERT.

        With a token, all blocks then have one id, and all but the first are lost (DistributedSink.cpp).
        """
        is_distributed = any(each in self._views.distributed for each in self._views.written(name, options))
        return is_distributed and not SendSettings.of(options).is_foreground

    async def insert_together(
        self, name: Name, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        if self.flushes_as_one(name, options):
            first = replace(options, insert_deduplication_token=tokens[0].by_user)
            return await self.insert(InsertBlock(*name, first, 0, block))
        table = self._target(name, options)
        block, route = await self._forwarded(name, block, options), await self._route(name, options)
        if isinstance(table, DistributedTable):
            return await self._insert_sharded(table, options, tokens, block, route, is_async=True)
        if isinstance(table, MemoryTable):
            return await insert_into_memory(table, options, tokens, block, route, is_async=True)
        return await table.insert_together(options, tokens, block, route)

    def may_queue(self, name: Name, options: InsertOptions) -> bool:
        """Return True if a small block of this insert goes through the queue of asynchronous inserts.

        That of a SELECT does so only into a table with parts and no views, and without a sequential quorum.
        """
        if not options.async_insert or options.row_source is RowSource.DATA:
            return options.async_insert
        is_sequential = not options.insert_quorum_parallel and options.insert_quorum not in ("0", "1")
        if is_sequential or not options.async_insert_select_as_async_insert:
            return False
        return isinstance(self._views.find(name), CreateTable) and not any(self._views.fed_by(name))

    def flushes_as_one(self, name: Name, options: InsertOptions) -> bool:
        """Return True if the release makes a flush one ordinary insert, with the token of the first one in it.

        In earlier ClickHouse releases, only ReplicatedMergeTreeSinkWithAsyncDeduplicate has an id for each insert
        (StorageReplicatedMergeTree.cpp, `write`).
        """
        if not is_before(self._release, OWN_ASYNC_IDS):
            return False
        table = self._target(name, options)
        if isinstance(table, DistributedTable | MemoryTable):
            return isinstance(table, DistributedTable)
        if isinstance(self._views.get(name), CreateDistributed) or not isinstance(table.state, TableState):
            return True
        return not (deduplication_of(options).enabled and table.state.deduplication(options, is_async=True).enabled)

    async def _insert_sharded(
        self,
        table: DistributedTable,
        options: InsertOptions,
        tokens: Sequence[SourceToken],
        block: pa.Table,
        route: Route,
        *,
        is_async: bool,
    ) -> BlockOutcome:
        """A batch has the settings of its first insert, token included (AsynchronousInsertQueue.cpp)."""
        schema = self._views.schema((table.definition.database, table.definition.table))
        first = replace(options, insert_deduplication_token=tokens[0].by_user)
        sink = DistributedSink(table, schema, first, self._statements)
        info, rows = await prepare_for_views(schema, self._workers, options, tokens, block, route, is_async=is_async)
        outcome = await sink.insert(tokens[0].source_number, rows, block.column_names)
        return await push_to_views(outcome, route.dependents, info, rows, options) if rows.num_rows else outcome

    async def as_current(self, name: Name, schema: TableSchema, block: pa.Table) -> pa.Table:
        """Apply to a queued block the ALTERs that its table has had since it had `schema`."""
        while (current := self._views.schema(name)).version > schema.version:
            block = await self._workers.run("prepare insert", partial(converted_insert, block, schema, current))
            schema = current
        return block

    def async_deduplication(self, name: Name, options: InsertOptions) -> Deduplication:
        table = self._target(name, options)
        if isinstance(table, DistributedTable):
            return deduplication_of(options, is_async=True)
        if isinstance(table, MemoryTable):
            return table.deduplication
        return table.state.deduplication(options, is_async=not self.flushes_as_one(name, options))

    def _receiver(self, name: Name, options: InsertOptions) -> Table | MemoryTable | DistributedTable:
        last = self._views.written(name, options)[-1]
        self._views.check_write(last)
        table = self._views.distributed.get(last) or self._views.storage(last)
        # Refuse before any table is written, also if a view leads here.
        if isinstance(table, SpecialTable) and table.definition.is_declared:
            raise table.unsupported("INSERT")
        return table

    def _target(self, name: Name, options: InsertOptions) -> Table | MemoryTable | DistributedTable:
        table = self._receiver(name, options)
        if isinstance(table, SpecialTable) and not table.accepts_inserts:
            raise table.unsupported("INSERT")
        return table

    async def _forwarded(self, name: Name, block: pa.Table, options: InsertOptions) -> pa.Table:
        """A Distributed table applies its own defaults, and passes on the columns that its target accepts."""
        if not isinstance(self._views.get(name), CreateDistributed) or self._views.written(name, options) == [name]:
            return block
        own, target = self._views.schema(name), self._views.storage_schema(name, options)
        settings = options.view_settings
        sends_all = options.is_on("insert_allow_materialized_columns")
        ours, theirs = (own.stored, target.stored) if sends_all else (own.ordinary, target.ordinary)
        sent = [each for each in ours.names if each in theirs] or ours.names
        read = looked_up(own)
        lookups = lookups_in(self._views.engine, await self._reads.snapshots(read)) if read else None
        return await self._workers.run(
            "prepare insert", lambda: complete(conform(block, own), own, settings, lookups).select(sent)
        )

    async def _route(self, name: Name, options: InsertOptions) -> Route:
        definition = self._views.get(name)
        joined: dict[Name, Snapshot] = {}
        while True:  # until a pass needs no reads, so that the route is that of one moment
            read = looked_up(self._views.storage_schema(name, options))
            wanted = [other for other in read if other not in joined]
            dependents = tuple(self._behind(name, (), (".".join(name),), joined, wanted, options))
            if not wanted:
                route = Route(dependents, lookups=lookups_in(self._views.engine, joined) if read else None)
                return replace(route, source_id=definition.uuid) if isinstance(definition, CreateView) else route
            sequential = bool(options.select_sequential_consistency)
            joined.update(await self._reads.snapshots(wanted, sequential=sequential))

    def _behind(
        self,
        name: Name,
        passages: tuple[Passage, ...],
        trail: tuple[str, ...],
        joined: OtherTables,
        wanted: list[Name],
        options: InsertOptions,
    ) -> Iterator[Dependent]:
        """Yield the targets of the views on a name and on those it forwards to, each before its own dependents.

        Tables that a view or its target's defaults read and `joined` lacks are added to `wanted`.
        """
        for source in self._views.written(name, options):
            for view in self._views.fed_by(source):
                own, target = (view.database, view.table), (view.target_database, view.target_table)
                self._views.check_not_external(target)
                may_skip = options.ignores_view_errors or options.is_on(_IGNORE_DROPPED)
                if may_skip and self._views.find(target) is None:
                    continue
                onward = (*trail, ".".join(own), ".".join(target))
                if onward[-1] in trail:
                    raise TooDeepRecursion(
                        f"Dependencies of the table {trail[0]} are cyclic: {' -> '.join(onward)}. "
                        "Drop one of the views"
                    )
                table = self._receiver(own, options)
                further = (*passages, self._passage(view, source, joined, options))
                read = [n for n in (*view.joined, *looked_up(further[-1].target_schema)) if n not in joined]
                if options.ignores_view_errors:  # without its table, only this view fails
                    read = [n for n in read if not self._is_dropped(n)]
                wanted += read
                if isinstance(table, DistributedTable):
                    schema = further[-1].target_schema
                    sink = DistributedSink(table, schema, replace(options, statement_id=""), {})
                    yield Dependent(Sharded(table.full_name, self._workers, sink.insert), further)
                elif isinstance(table, MemoryTable):
                    yield Dependent(table, further)
                else:
                    yield Dependent(table.state, further, table.state.structure)
                yield from self._behind(target, further, onward, joined, wanted, options)

    def _is_dropped(self, name: Name) -> bool:
        try:
            self._views.stored(name)
        except (UnknownTable, UnknownDatabase):
            return name[0] != "system"
        return False

    def _passage(self, view: CreateView, source: Name, joined: OtherTables, options: InsertOptions) -> Passage:
        """On 26.11, block ids have a view's UUID after MODIFY QUERY, so a retry across that is stored again."""
        target = (view.target_database, view.target_table)
        has_uuid_in_ids = view.uuid in self._views.links.modified and not is_earlier(self._release)
        return Passage(
            self._views.engine,
            f"{view.database}.{view.table}",
            view.select,
            source,
            self._views.storage_schema(source, options),
            self._views.storage_schema(target, options),
            through_alias=isinstance(self._views.get(target), CreateAlias),
            others=joined,
            settings=options.view_settings,
            view_id=view.uuid if has_uuid_in_ids else "",
        )
