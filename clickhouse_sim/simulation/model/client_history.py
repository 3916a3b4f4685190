"""The blocks that simulated clients insert, and the record of their requests that invariants check against."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum

import pyarrow as pa

from replica.api.commands import BlockOutcome, InsertStatus
from replica.dedup.tokens import SourceToken
from replica.protocol.part_name import PartName

ROWS_PER_BLOCK = 4

_COLUMNS = pa.schema({"k": pa.uint64(), "v": pa.string(), "x": pa.int64()})


class Way(StrEnum):
    """How a client inserts a block."""

    BY_DATA = "by data"
    BY_TOKEN = "by token"
    TOGETHER = "together"
    ASYNCHRONOUSLY = "asynchronously"

    @property
    def is_async(self) -> bool:
        """Whether blocks come in by twos, each the only one of its asynchronous insert."""
        return self in (Way.TOGETHER, Way.ASYNCHRONOUSLY)


@dataclass
class InsertHistory:
    """Which blocks were tried, in which way and under which tokens, and which acknowledged with which status.

    `sequential` were acknowledged under a sequential quorum, as these parts. `false_acknowledgements` are the
    responses that defects of ClickHouse have caused.
    """

    tried: dict[int, list[SourceToken]] = field(default_factory=dict)
    ways: dict[int, Way] = field(default_factory=dict)
    acknowledged: dict[int, InsertStatus] = field(default_factory=dict)
    sequential: dict[int, list[PartName]] = field(default_factory=dict)
    false_acknowledgements: Sequence[BlockOutcome] = ()
    rewritten_parts: int = 0
    unreachable_quorums: int = 0

    def status_of(self, outcome: BlockOutcome) -> InsertStatus:
        """Return the status that a client may rely on."""
        return InsertStatus.UNKNOWN if outcome in self.false_acknowledgements else outcome.status

    def note(self, number: int, way: Way, token: SourceToken) -> None:
        """A block is about to be tried."""
        self.ways[number] = way
        tokens = self.tried.setdefault(number, [])
        if token not in tokens:
            tokens.append(token)


def block_of(*numbers: int) -> pa.Table:
    """The rows of blocks, over both partitions of a table partitioned by `k % 2`; no two blocks share a key."""
    return rows_of([key for number in numbers for key in keys_of(number)])


def keys_of(number: int) -> range:
    """The keys of the rows of a block."""
    return range(number * ROWS_PER_BLOCK, (number + 1) * ROWS_PER_BLOCK)


def rows_of(keys: Sequence[int]) -> pa.Table:
    """The rows with these keys: the other columns follow from the key."""
    texts = [f"block {key // ROWS_PER_BLOCK}" for key in keys]
    return pa.table([keys, texts, [key if key % 3 else None for key in keys]], schema=_COLUMNS)


@dataclass
class PartitionHistory:
    """`unfinished`: the partitions whose drop or replacement has an unknown status.

    Such a statement may have forgotten deduplication ids and then not dropped what they pointed to.
    """

    unfinished: set[str] = field(default_factory=set)
    done: int = 0
