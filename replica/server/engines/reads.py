"""Read the rows under a name, whatever kind of table or view it is."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from replica.api.commands import CreatePlainView, ListParts, PrunePartitions, SyncMode
from replica.api.errors import NoSuchColumnInTable, NoSuchDataPart, TooDeepRecursion
from replica.api.fault_points import Point
from replica.api.rows import Scan
from replica.cluster.distributed.table import DistributedTable
from replica.definition.expression.conversion import converted
from replica.definition.expression.defaults import with_columns
from replica.definition.sql_engine.syntax import Node
from replica.protocol.quoting import backquote
from replica.replication.state.listed_parts import KEY_PREFIX, listed_parts, scan_listed
from replica.replication.state.memory import MemoryTable
from replica.replication.state.partition_pruning import can_prune, pruned_partitions
from replica.replication.state.scan import Readable, everything, scan_parts
from replica.replication.state.special import Neighbours, SpecialTable
from replica.schema import Column, TableSchema, conform
from replica.server.engines.replicated_merge_tree import ReplicatedTable
from replica.server.engines.views import Name, Table, Views, version_of
from replica.storage.runtime.environment import OtherTables, Snapshot, Workers


class Reads:
    """Methods raise ClickHouseError. A `trail` lists the plain views that are being evaluated."""

    def __init__(self, views: Views, workers: Workers) -> None:
        self._views = views
        self._workers = workers
        self.on_memory_read: Callable[[MemoryTable], None] = lambda _: None

    async def scan(self, request: Scan, trail: tuple[Name, ...] = ()) -> pa.Table:
        """Return rows with the types that the name declares. Keys from `list_parts` choose the parts."""
        name, columns, keys = request.name, request.columns, request.paths
        if keys and keys[0].startswith(KEY_PREFIX):
            return await scan_listed(self._with_parts(name).state, keys, columns, request.enough_rows)
        last = self._views.written(name)[-1]
        shown, held = self._views.schema(name), self._views.schema(last)
        names = list(shown.stored.names) if columns is None else columns
        computed = tuple(each for each in names if each in held and each not in held.stored)
        retyped = [n for n in names if n in shown and n in held and shown.column(n).type != held.column(n).type]
        read = [*held.stored.names, *(each for each in names if each not in held)] if computed else names
        rows = await self._stored(replace(request, database=last[0], table=last[1], columns=read), trail)
        if not (computed or retyped):
            return rows
        return await self._workers.run(
            "scan", lambda: _converted(with_columns(rows, held, computed).select(names), retyped, held, shown)
        )

    async def list_parts(self, command: ListParts) -> list[dict[str, Any]]:
        table = self._with_parts((command.database, command.table))
        readable = await _begin_read(table, command.sequential_consistency)
        version = version_of(table.definition, table.state.structure.schema)
        return listed_parts(table.state, readable, version, command.settings)

    async def prune_partitions(self, command: PrunePartitions) -> list[dict[str, Any]]:
        table = self._with_parts((command.database, command.table))
        structure = table.state.structure
        version = version_of(table.definition, structure.schema)

        def usable(conditions: Sequence[str]) -> list[Node]:
            return [each for each in map(json.loads, conditions) if can_prune(each, structure)]

        filters = await self._workers.run("prune partitions", lambda: list(map(usable, command.filters)))
        pruned = await pruned_partitions(table.state, filters, command.settings) if all(filters) else ()
        return [{"partitions": sorted(pruned), "version": version}]

    def _with_parts(self, name: Name) -> Table:
        self._views.check_read(self._views.chain(name)[-1])
        if not isinstance(table := self._views.storage(name), Table):
            raise NoSuchDataPart(f"Table {'.'.join(name)} has no parts")
        return table

    async def snapshots(
        self, names: Sequence[Name], trail: tuple[Name, ...] = (), *, sequential: bool = False
    ) -> OtherTables:
        """Return the current rows and the schema of each table."""
        return {name: await self._snapshot(name, trail, sequential) for name in names}

    async def _snapshot(self, name: Name, trail: tuple[Name, ...], sequential: bool) -> Snapshot:
        """Read again if an ALTER comes between choosing the columns and scanning them."""
        while True:
            version, empty = self._views.version(name), self._views.empty_snapshot(name)
            try:
                rows = await self.scan(Scan(*name, empty.rows.column_names, sequential_consistency=sequential), trail)
            except NoSuchColumnInTable:
                if self._views.version(name) == version:
                    raise
            else:
                if rows.schema == empty.rows.schema or self._views.version(name) == version:
                    return empty._replace(rows=rows)

    def neighbours(self, trail: tuple[Name, ...]) -> Neighbours:
        return Neighbours(self._views.names, partial(self.snapshots, trail=trail))

    async def _gathered(self, table: DistributedTable, columns: list[str], schema: TableSchema) -> pa.Table:
        """Read one replica of each shard. Raises AllConnectionTriesFailed."""
        target = (table.definition.target_database, table.definition.target_table)
        wanted = [schema.column(each).name for each in columns]
        found = []
        for shard in table.initiator.layout(table.engine.cluster):
            rows = await table.initiator.connections.scan(
                shard.replicas, target, wanted or list(schema.ordinary.names[:1])
            )
            found.append(await self._workers.run("scan", partial(conform, rows, schema)))
        return pa.concat_tables(found).select(wanted)

    async def _stored(self, request: Scan, trail: tuple[Name, ...]) -> pa.Table:
        """Read the table or view that holds the rows itself. The request names its columns."""
        name, columns, sequential = request.name, request.columns or [], request.sequential_consistency
        self._views.check_read(name)
        schema = self._views.schema(name)
        if name in self._views.distributed:
            return await self._gathered(self._views.distributed[name], columns, schema)
        if isinstance(view := self._views.get(name), CreatePlainView):
            if name in trail:
                raise TooDeepRecursion(f"View {'.'.join(name)} reads itself: drop or replace it")
            others = await self.snapshots(view.joined, (*trail, name), sequential=sequential)
            empty = schema.stored.arrow_schema.empty_table()
            picked = f"SELECT {', '.join(map(backquote, columns or schema.names[:1]))} FROM ({view.select})"
            select = partial(self._views.engine.select, picked, name, empty, schema, schema, others)
            rows = await self._workers.run("scan", lambda: conform(select(), schema))
        elif isinstance(table := self._views.storage(name), SpecialTable):
            if name in trail:
                raise TooDeepRecursion(f"Table {table.full_name} reads itself: drop or replace it")
            rows = await table.read(self.neighbours((*trail, name)))
            self.on_memory_read(table)
        elif isinstance(table, MemoryTable):
            self.on_memory_read(table)
            rows = table.rows()
        else:
            readable = await _begin_read(table, sequential)
            return await scan_parts(table.state, columns, readable, request.enough_rows)
        return rows.select([schema.column(each).name for each in columns])


async def _begin_read(table: Table, sequential: bool) -> Readable:
    """Choose the parts that may be read. On Cloud, a sequentially consistent read first waits for missing ones."""
    if sequential and isinstance(table, ReplicatedTable) and table.state.server.configured.is_cloud:
        await table.sync(SyncMode.LIGHTWEIGHT)
    await table.state.reach(Point.BEFORE_READ)
    return await table.readable(sequential=sequential) if isinstance(table, ReplicatedTable) else everything


def _converted(rows: pa.Table, names: list[str], held: TableSchema, shown: TableSchema) -> pa.Table:
    for name in names:
        old, new = (TableSchema((Column(name, schema.column(name).type),)) for schema in (held, shown))
        column = converted(rows.select([name]), old, new, [name])
        rows = rows.set_column(rows.column_names.index(name), column.field(0), column.column(0))
    return rows
