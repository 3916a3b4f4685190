"""Combine what happened on each shard into the outcome of the inserted block."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome, ShardOutcome, ViewOutcome
from replica.api.errors import ClickHouseError, NetworkError, SocketTimeout, UnknownStatusOfInsert
from replica.dedup.mode import Deduplication, deduplication_of


@dataclass(frozen=True, slots=True)
class Delivery:
    """What became of the rows of one shard at one destination. `selected` marks them in the block."""

    shard: int
    server: str
    selected: np.ndarray
    outcomes: Sequence[BlockOutcome]
    queue_file: str = ""


def queued(rows: int) -> BlockOutcome:
    return BlockOutcome(0, rows, (PartOutcome("", InsertStatus.QUEUED, rows),))


def failed(rows: int, error: ClickHouseError, *, was_sent: bool = False) -> BlockOutcome:
    is_unknown = isinstance(error, UnknownStatusOfInsert) or (
        was_sent and isinstance(error, NetworkError | SocketTimeout)
    )
    status = InsertStatus.UNKNOWN if is_unknown else InsertStatus.NOT_STORED
    return BlockOutcome(0, rows, (PartOutcome("", status, rows, error=error.message, error_code=error.code),))


def combined(
    table: str, options: InsertOptions, rows: int, deliveries: Sequence[Delivery], *, is_random: bool
) -> BlockOutcome:
    """`options` are those that the shards received. With `is_random`, a retry may choose other shards."""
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
    """A part that went through another Distributed table keeps its last place."""
    return tuple(p if p.shard else replace(p, shard=delivery.shard, server=delivery.server) for p in parts)
