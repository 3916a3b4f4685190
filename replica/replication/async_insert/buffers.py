"""Which asynchronous inserts wait together, and until when. Pure: time comes in with every question.

Inserts of one shape share a buffer: same table, same columns, same settings but for the deduplication token. It is
due when it is large, or holds many inserts, or when its first one has waited long enough.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import pyarrow as pa

from replica.api.commands import InsertOptions
from replica.dedup.mode import deduplication_of
from replica.replication.async_insert.busy_timeout import BusyTimeout
from replica.schema import TableSchema

SHARDS = 16
"""The number of queue shards, each with its own busy timeout. ClickHouse: `async_insert_threads`."""


@dataclass(frozen=True, slots=True)
class Shape:
    """What inserts have in common that can be one block; `options` have a token only if it is in the text."""

    database: str
    table: str
    columns: tuple[str, ...]
    options: InsertOptions
    schema: TableSchema | None = field(default=None, repr=False, hash=False)  # the table's, when they were queued

    @property
    def query(self) -> str:
        return f"INSERT INTO {self.database}.{self.table} ({', '.join(self.columns)}) FORMAT Arrow"

    @property
    def shard(self) -> int:
        """Which of the busy timeouts it shares with others; the same in every process."""
        return zlib.crc32(repr(self).encode()) % SHARDS


@dataclass(frozen=True, slots=True, eq=False)
class QueuedInsert:
    """One insert that waits: its rows, its user's token, and when it came (seconds since 1970)."""

    query_id: str
    came: float
    token: str
    block: pa.Table
    causes: tuple[str, ...] = ()


@dataclass(slots=True)
class Buffer:
    """The inserts of one shape that wait, in the order in which they came.

    `since` is the time of the first; `timeout_ms` how long it waits at most, 0 when there is nothing to wait for.
    """

    shape: Shape
    since: float
    timeout_ms: int
    inserts: list[QueuedInsert] = field(default_factory=list)

    @property
    def bytes(self) -> int:
        return sum(each.block.nbytes for each in self.inserts)

    @property
    def due(self) -> float:
        """When it is to be flushed at the latest."""
        return self.since + self.timeout_ms / 1000

    @property
    def is_full(self) -> bool:
        """By size; by number only of inserts that are deduplicated, as in ClickHouse."""
        options = self.shape.options
        if self.bytes >= options.async_insert_max_data_size:
            return True
        is_long = len(self.inserts) >= options.async_insert_max_query_number
        return is_long and deduplication_of(options, is_async=True).enabled


class Buffers:
    """All that wait, one buffer a shape. Times are seconds of one clock that never goes back."""

    def __init__(self) -> None:
        self._waiting: dict[Shape, Buffer] = {}
        self._timeouts = [BusyTimeout() for _ in range(SHARDS)]

    def __iter__(self) -> Iterator[Buffer]:
        """The oldest first."""
        return iter(list(self._waiting.values()))

    def add(self, shape: Shape, insert: QueuedInsert, now: float) -> None:
        """Let an insert wait with others of its shape."""
        before = self._timeouts[shape.shard]
        after = self._timeouts[shape.shard] = before.after_insert(shape.options, now)
        buffer = self._waiting.setdefault(shape, Buffer(shape, now, after.milliseconds))
        buffer.inserts.append(insert)
        if buffer.is_full or before.is_overdue(shape.options, now):
            buffer.timeout_ms = 0

    def flushed(self, shape: Shape, now: float) -> None:
        """A flush of this shape has succeeded."""
        self._timeouts[shape.shard] = self._timeouts[shape.shard].after_flush(now)

    @property
    def next_due(self) -> float | None:
        """When `take_due` has something to give next; None while nothing waits."""
        return min((each.due for each in self), default=None)

    def take_due(self, now: float) -> list[Buffer]:
        """Those that are full or have waited long enough; nothing comes into them any more."""
        return self.take(lambda buffer: buffer.due <= now)

    def take(self, wanted: Callable[[Buffer], bool] = lambda buffer: True) -> list[Buffer]:
        """Those that are wanted, whether they are due or not."""
        taken = [each for each in self if wanted(each)]
        for each in taken:
            del self._waiting[each.shape]
        return taken
