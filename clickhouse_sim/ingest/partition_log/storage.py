"""The port: what a partition log needs of a database. Times are microseconds since 1970 by the database's clock.

Tables, in either database:

- `queues`: name, deduplication window, retention.
- `log_partitions`: the allocator (`last_offset`), the purge watermark of the sidecar (`txns_start`), that of the
  messages (`log_start`), when it was last written to. Its row lock is the partition's write serializer.
- `log_segments`: messages, some hundred to a row.
- `log_txns`, the sidecar: for each segment the hashes of its transaction ids, 16 bytes each. It outlives the segment.
- `log_consumers`: how far a consumer group is.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Protocol

from clickhouse_sim.ingest.partition_log.messages import QueueOptions

LOCK_WAIT_SECONDS = 25.0
"""How long a request waits for a locked partition. Shorter than the default timeout of the client."""


@dataclass(frozen=True, slots=True)
class PartitionState:
    """A partition as it is known without a lock."""

    id: int
    window_seconds: int
    last_offset: int


@dataclass(frozen=True, slots=True)
class LockedPartition:
    """A partition whose row lock is held; offsets of an empty one are -1 (`last_offset`) and 0 (the two starts)."""

    id: int
    name: str
    options: QueueOptions
    last_offset: int
    txns_start: int
    log_start: int
    written_at: int


@dataclass(frozen=True, slots=True)
class PushVerdict:
    """A segment was stored whole from `base_offset` on, or nothing of it, for `duplicates` are known: by place in the
    segment, the offset of the first occurrence that the window has. `at` is the time of the probe and of what was
    written."""

    at: int
    base_offset: int
    duplicates: Mapping[int, int]


@dataclass(frozen=True, slots=True)
class TxnsRow:
    """A row of the sidecar; the hash of offset `base_offset + i` is the i-th of `hashes`."""

    base_offset: int
    created_at: int
    hashes: bytes


@dataclass(frozen=True, slots=True)
class Hydration:
    """All that the sidecar knows of a window, as of one instant."""

    window_seconds: int
    last_offset: int
    rows: Sequence[TxnsRow]


@dataclass(frozen=True, slots=True)
class StoredSegment:
    base_offset: int
    body: bytes


@dataclass(frozen=True, slots=True)
class ConsumerState:
    """How far a group is: everything up to `acked_upto`, and single offsets above it. Leased until then, up to there;
    `delivered_upto` is the highest offset that ever was.

    A group that has never been is the default one.
    """

    acked_upto: int = -1
    acked_above: tuple[int, ...] = ()
    leased_until: int = 0
    leased_upto: int = -1
    delivered_upto: int = -1


@dataclass(frozen=True, slots=True)
class StorageCounts:
    queues: int
    partitions: int
    messages: int
    sidecar_rows: int


class LogTransaction(Protocol):
    """The operations inside a transaction. Lock a partition before using it."""

    def lock(self, partition_ids: Sequence[int]) -> list[LockedPartition]:
        """Take the row locks, in ascending order of id, until the end of the transaction."""
        ...

    def lock_unless_busy(self, partition_ids: Sequence[int]) -> set[int]:
        """As the first step of the transaction, lock all partitions with at most a short wait.

        Return an empty set on success. Otherwise lock none and return those that were busy.
        """
        ...

    def try_lock(self, partition_id: int, *, wait: bool) -> LockedPartition | None:
        """Lock one partition as the first step of the transaction, or return None if it is locked.

        With `wait`, wait a fraction of a second for it.
        """
        ...

    def now(self) -> int:
        """The clock at this moment, not at the beginning of the transaction."""
        ...

    def push_one(
        self, partition: LockedPartition, hashes: Sequence[bytes], verified: int, body: bytes
    ) -> PushVerdict:
        """Probe what lies past `verified`; if no hash is a duplicate, write segment and sidecar row, and move the
        allocator. It is `push.push_one` in the process of the broker, `log_push_one_v1` in PostgreSQL."""
        ...

    def offsets_of(self, partition_id: int, hashes: Sequence[bytes]) -> dict[bytes, list[int]]:
        """Every offset of those hashes that the sidecar has, ascending, in one pass over it."""
        ...

    def segment_of(self, partition_id: int, offset: int) -> StoredSegment | None:
        """The segment that holds the offset; None when it is deleted."""
        ...

    def segments_from(self, partition_id: int, offset: int, count: int) -> list[StoredSegment]:
        """At most `count` segments, in order, from the one that holds the offset or else the next."""
        ...

    def consumer(self, partition_id: int, group: str) -> ConsumerState: ...

    def save_consumer(self, partition_id: int, group: str, state: ConsumerState) -> None: ...

    def first_segment_since(self, partition_id: int, since: int) -> int | None:
        """The base offset of the first segment that was created at `since` or later."""
        ...

    def first_txns_since(self, partition_id: int, since: int) -> int | None:
        """The same of the sidecar."""
        ...

    def trim(self, partition_id: int, log_start: int, txns_start: int) -> None:
        """Delete segments and sidecar rows before these offsets, and write the offsets down."""
        ...


class LogStorage(Protocol):
    """A database. Every method raises StorageUnavailable if it fails."""

    def transaction(self) -> AbstractContextManager[LogTransaction]:
        """Committed and durable at its end; rolled back by an error inside."""
        ...

    def partition(self, queue: str, partition: str) -> PartitionState:
        """The partition, which is made where it is missing, as is the queue."""
        ...

    def hydration(self, partition_id: int, slack_seconds: int, after: int = -1) -> Hydration:
        """What the sidecar has of the window of the last write, and of the slack before it, as of one instant; of
        rows that end past `after` only."""
        ...

    def configure(self, queue: str, options: QueueOptions) -> None:
        """Replace all options of a queue, which is made where it is missing."""
        ...

    def partitions(self, queue: str | None = None, partition: str | None = None) -> list[int]:
        """Ids, ascending: of all partitions, of those of a queue, or of the one."""
        ...

    def waiting(self, queue: str, partition: str | None, group: str) -> list[int]:
        """Return the unleased partitions that may have messages for a group, oldest lease first.

        This is a hint. The caller checks again under the lock.
        """
        ...

    def counts(self) -> StorageCounts: ...

    def close(self) -> None: ...
