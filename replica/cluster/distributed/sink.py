"""Insert a block through a Distributed table: split it by shard, then send or queue each share (DistributedSink.cpp).

A shard gets a new INSERT with the user's settings and token. Nothing is atomic across shards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
import pyarrow as pa

from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome, ShardOutcome, ViewOutcome
from replica.api.errors import (
    Aborted,
    ClickHouseError,
    InvalidShardId,
    NetworkError,
    SocketTimeout,
    StorageRequiresParameter,
    TimeoutExceeded,
    UnknownStatusOfInsert,
    as_clickhouse_error,
)
from replica.api.fault_points import Point
from replica.cluster.distributed import queue_file
from replica.cluster.distributed.settings import SendSettings, passed_on
from replica.cluster.distributed.shard_insert import ShardInsert
from replica.cluster.distributed.sharding import shard_numbers, sharding_key, total_weight
from replica.cluster.distributed.table import DistributedTable, queue_name
from replica.dedup.mode import Deduplication, deduplication_of
from replica.schema import Column, TableSchema
from replica.storage.runtime.fault_points import Sharding

_ABANDONED_SECONDS = 3600


@dataclass(frozen=True, slots=True)
class _Destination:
    """`server` is empty for any one replica of the shard. `queue` is empty for this server's own table."""

    shard: int
    server: str
    queue: str


@dataclass(slots=True)
class Statement:
    """A foreground INSERT, which keeps its connections and the rows that do not yet fill a block."""

    started: float
    used: float
    inserts: dict[_Destination, ShardInsert] = field(default_factory=dict)


class DistributedSink:
    """Inserts one block. `statements` are the table's foreground INSERTs that have more blocks to come, by id.

    Raises StorageRequiresParameter, InvalidShardId, and as `passed_on`.
    """

    def __init__(
        self, table: DistributedTable, schema: TableSchema, options: InsertOptions, statements: dict[str, Statement]
    ) -> None:
        self._table = table
        self._schema = schema
        self._statements = statements
        self._statement_id = options.statement_id and f"{options.statement_id} {table.full_name}"
        self._settings = settings = SendSettings.of(options)
        self._options = passed_on(options, settings)
        self._layout = table.layout
        self._connections = table.initiator.connections
        self._environment = table.initiator.server.environment
        sent = schema.stored if settings.insert_allow_materialized_columns else schema.ordinary
        self._sent = TableSchema(tuple(Column(each.name, each.type) for each in sent.columns))
        if settings.insert_shard_id > len(self._layout):
            raise InvalidShardId(f"insert_shard_id must be between 1 and the number of shards, {len(self._layout)}")
        has_rule = (
            table.engine.sharding_key or settings.insert_shard_id or settings.insert_distributed_one_random_shard
        )
        if len(self._layout) > 1 and not has_rule:
            raise StorageRequiresParameter(
                f"Cannot insert into {table.full_name}, which has several shards and no sharding key: add a key, or "
                "set insert_shard_id or insert_distributed_one_random_shard"
            )

    async def insert(self, source_number: int, rows: pa.Table, listed: Sequence[str] | None = None) -> BlockOutcome:
        """Insert rows with all stored columns, of which the INSERT has `listed` some or, by default, all.

        After a ClickHouseError, nothing of this block was written.
        """
        if source_number == 0:
            await self._table.wait_for_room()
        shards, is_random = await self._shards_of(rows, listed or rows.column_names)
        shares = {
            each: shards == each.shard for number in np.unique(shards) for each in self._destinations(int(number))
        }
        sent = rows.select(self._sent.names)
        if self._settings.is_foreground:
            deliveries = await self._send_now(source_number, sent, shares)
        else:
            deliveries = await self._send_later(sent, shares)
        outcome = _combined(self._table.full_name, self._options, rows.num_rows, deliveries, is_random=is_random)
        return replace(outcome, source_number=source_number)

    async def _shards_of(self, rows: pa.Table, listed: Sequence[str]) -> tuple[np.ndarray, bool]:
        """Return the shard of each row, and whether a retry may choose another."""
        layout, text, chance = self._layout, self._table.engine.sharding_key, self._environment.chance
        if self._settings.insert_shard_id or len(layout) == 1 or not rows.num_rows:
            return np.full(rows.num_rows, self._settings.insert_shard_id or 1), False
        has_choice = sum(each.weight > 0 for each in layout) > 1
        if not text:
            slot = chance.choose("random shard", range(total_weight(layout)))
            return self._placed(rows, None, shard_numbers(np.full(rows.num_rows, slot), layout), has_choice)
        seed = chance.choose("seed of a sharding key", range(2**32))

        def job() -> tuple[np.ndarray, bool]:
            key = sharding_key(text, self._schema)
            return key.values(rows, seed), has_choice and not key.is_deterministic(listed)

        keys, is_random = await self._environment.workers.run("prepare insert", job)
        return self._placed(rows, keys, shard_numbers(keys, layout), is_random)

    def _placed(
        self, rows: pa.Table, keys: np.ndarray | None, shards: np.ndarray, is_random: bool
    ) -> tuple[np.ndarray, bool]:
        choices = [number for number, each in enumerate(self._layout, start=1) if each.weight]
        sharding = Sharding(self._table.full_name, rows, keys, shards, choices, is_random)
        return self._environment.fault_points.placed(sharding), is_random

    def _destinations(self, number: int) -> list[_Destination]:
        shard, own = self._layout[number - 1], self._connections.own_name
        local = []
        if own in shard.replicas and self._settings.prefer_localhost_replica:
            local.append(_Destination(number, own, ""))
        if shard.internal_replication:
            return local or [_Destination(number, "", queue_name(number))]
        others = ((at, name) for at, name in enumerate(shard.replicas, start=1) if not (local and name == own))
        return local + [_Destination(number, name, queue_name(number, at)) for at, name in others]

    async def _open(self, destination: _Destination, first: int = 0) -> ShardInsert:
        connections, target, options = self._connections, self._table.target, self._options
        if not destination.queue:
            connection, options = await connections.to_own(target), replace(options, async_insert=False)
        elif destination.server:
            connection = await connections.to_server(destination.server, target, self._settings)
        else:
            replicas = self._layout[destination.shard - 1].replicas
            connection = await connections.to_shard(replicas, target, self._settings)
        return ShardInsert(connection, self._sent, options, self._environment.workers, first)

    async def _send_later(self, rows: pa.Table, shares: dict[_Destination, np.ndarray]) -> list[Delivery]:
        """Write to this server's shard and queue the others, in order. The first failure skips the rest."""
        deliveries: list[Delivery] = []
        error: ClickHouseError | None = None
        for destination, selected in shares.items():
            count, file = int(selected.sum()), ""
            if error is not None:
                outcomes = [_failed(count, type(error)("Skipped because an earlier shard failed"))]
            else:
                try:
                    if deliveries and deliveries[-1].shard != destination.shard:
                        await self._table.reach(Point.BETWEEN_SHARDS)
                    outcomes, file = await self._write_or_queue(destination, rows.filter(selected))
                except (ClickHouseError, OSError) as problem:
                    outcomes = [_failed(count, as_clickhouse_error(problem))]
                error = outcomes[-1].failure()
            deliveries.append(Delivery(destination.shard, destination.server, selected, outcomes, file))
        return deliveries

    async def _write_or_queue(self, destination: _Destination, rows: pa.Table) -> tuple[list[BlockOutcome], str]:
        if not destination.queue:
            insert = await self._open(destination)
            return await _sent(insert, await insert.blocks([rows], is_last=True)), ""
        header = queue_file.Header(self._table.target, self._options, self._sent)
        data = await self._environment.workers.run("prepare insert", partial(queue_file.encode, header, rows))
        delay_ms = self._settings.distributed_background_insert_sleep_time_ms
        return [_queued(rows.num_rows)], await self._table.enqueue(destination.queue, data, delay_ms)

    async def _send_now(
        self, source_number: int, rows: pa.Table, shares: dict[_Destination, np.ndarray]
    ) -> list[Delivery]:
        """Connect to all destinations, and only then send to all in parallel: an unreachable shard stores nothing.

        With a statement id, rows wait until they fill a block or an empty block ends the INSERT.
        """
        statement, now = self._take_statement(source_number), asyncio.get_running_loop().time
        is_last = not (self._statement_id and rows.num_rows)
        nothing = np.zeros(rows.num_rows, dtype=bool)
        shares = {**dict.fromkeys(statement.inserts, nothing), **shares}
        blocks: dict[_Destination, list[pa.Table]] = {}

        async def prepare(destination: _Destination) -> None:
            if destination not in statement.inserts:
                statement.inserts[destination] = await self._open(
                    destination, 0 if self._statement_id else source_number
                )
            share = rows.filter(shares[destination])
            blocks[destination] = await statement.inserts[destination].blocks([share], is_last=is_last)

        await _for_each(list(shares), prepare)
        if rows.num_rows and 0 < self._settings.distributed_background_insert_timeout < int(
            now() - statement.started
        ):
            raise TimeoutExceeded("Synchronous distributed insert timeout exceeded: raise insert_distributed_timeout")
        outcomes: dict[_Destination, list[BlockOutcome]] = {each: [] for each in shares}
        due = sorted((each for each in shares if blocks[each]), key=lambda each: each.shard)

        async def send(destination: _Destination) -> None:
            try:
                if destination.shard != due[0].shard:
                    await self._table.reach(Point.BETWEEN_SHARDS)
                outcomes[destination] = await _sent(statement.inserts[destination], blocks[destination])
            except ClickHouseError as problem:
                outcomes[destination] = [_failed(sum(map(len, blocks[destination])), problem)]

        await _for_each(due, send)
        if not (is_last or any(each[-1].failure() for each in outcomes.values() if each)):
            statement.used = now()
            self._statements[self._statement_id] = statement
        return [
            Delivery(each.shard, statement.inserts[each].connection.server, shares[each], outcomes[each])
            for each in sorted(shares, key=lambda each: each.shard)
            if outcomes[each] or shares[each].any()
        ]

    def _take_statement(self, source_number: int) -> Statement:
        now = asyncio.get_running_loop().time()
        for key in [key for key, each in self._statements.items() if each.used < now - _ABANDONED_SECONDS]:
            del self._statements[key]
        if not (self._statement_id and source_number):
            return Statement(now, now)
        if self._statement_id not in self._statements:
            raise Aborted(
                f"The INSERT into {self._table.full_name} was interrupted, and only some rows may be stored"
            )
        return self._statements.pop(self._statement_id)


async def _sent(insert: ShardInsert, blocks: list[pa.Table]) -> list[BlockOutcome]:
    """Send blocks in order, up to the first that fails."""
    outcomes = []
    for block in blocks:
        try:
            outcomes.append(await insert.send(block))
        except ClickHouseError as problem:
            outcomes.append(_failed(block.num_rows, problem, was_sent=True))
        if outcomes[-1].failure():
            break
    return outcomes


async def _for_each(destinations: list[_Destination], work: Callable[[_Destination], Awaitable[None]]) -> None:
    """Work on all in parallel, and then raise the first ClickHouseError."""
    errors: dict[_Destination, ClickHouseError] = {}

    async def attempt(destination: _Destination) -> None:
        try:
            await work(destination)
        except ClickHouseError as problem:
            errors[destination] = problem

    async with asyncio.TaskGroup() as group:
        for each in destinations:
            group.create_task(attempt(each))
    for each in destinations:
        if error := errors.get(each):
            raise type(error)(
                f"Shard {each.shard}: {error.message.rstrip('.')}. No shard received rows of this block"
            )


# --- the outcome of a block ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Delivery:
    """The outcome of one shard's rows at one destination. `selected` marks those rows in the block."""

    shard: int
    server: str
    selected: np.ndarray
    outcomes: Sequence[BlockOutcome]
    queue_file: str = ""


def _queued(rows: int) -> BlockOutcome:
    return BlockOutcome(0, rows, (PartOutcome("", InsertStatus.QUEUED, rows),))


def _failed(rows: int, error: ClickHouseError, *, was_sent: bool = False) -> BlockOutcome:
    """Return the outcome after an error. It is unknown if the connection failed after the rows were sent."""
    is_unknown = isinstance(error, UnknownStatusOfInsert) or (
        was_sent and isinstance(error, NetworkError | SocketTimeout)
    )
    status = InsertStatus.UNKNOWN if is_unknown else InsertStatus.NOT_STORED
    return BlockOutcome(0, rows, (PartOutcome("", status, rows, error=error.message, error_code=error.code),))


def _combined(
    table: str, options: InsertOptions, rows: int, deliveries: Sequence[Delivery], *, is_random: bool
) -> BlockOutcome:
    """Combine the deliveries to all shards into the outcome of the inserted block.

    `options` are those that the shards received. With `is_random`, a retry may choose other shards.
    """
    parts: list[PartOutcome] = []
    views: list[ViewOutcome] = []
    shards: list[ShardOutcome] = []
    for each in deliveries:
        own = BlockOutcome(
            0,
            sum(block.rows for block in each.outcomes),
            tuple(part for block in each.outcomes for part in block.parts),
            views=tuple(view for block in each.outcomes for view in block.views),
        )
        mask = np.packbits(each.selected, bitorder="little").tobytes().hex()
        count = int(each.selected.sum())
        status = own.status if each.outcomes else InsertStatus.QUEUED
        shards.append(ShardOutcome(table, each.shard, each.server, status, count, mask, each.queue_file, is_random))
        shards += (onward for block in each.outcomes for onward in block.shards)
        parts += _placed(own.parts, each)
        views += (replace(view, parts=_placed(view.parts, each)) for view in own.views)
    summary = "; ".join(each.summary for each in shards if each.table == table)
    parts = [replace(p, error=f"{p.error.rstrip('.')}. Insertion status: {summary}") if p.error else p for p in parts]
    blocks = [block for each in deliveries for block in each.outcomes]
    decisions = sorted(block.deduplication for block in blocks if block.deduplication)  # `off` comes first
    decision = decisions[0] if decisions else str(deduplication_of(options))
    if is_random and not decision.startswith("off"):
        decision = str(Deduplication(False, f"a retry through {table} may choose other shards"))
    computations = sum(block.data_hash_computations for block in blocks)
    return BlockOutcome(0, rows, tuple(parts), decision, computations, tuple(views), shards=tuple(shards))


def _placed(parts: Sequence[PartOutcome], delivery: Delivery) -> tuple[PartOutcome, ...]:
    """Label the parts with the delivery's shard and server, unless a nested Distributed table has done so."""
    return tuple(p if p.shard else replace(p, shard=delivery.shard, server=delivery.server) for p in parts)
