"""The authoritative duplicate check: lock the partition, probe for the hashes, then allocate offsets."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from clickhouse_sim.ingest.partition_log.fusion import fuse, fuse_nothing
from clickhouse_sim.ingest.partition_log.messages import (
    MICROSECONDS,
    ZERO_UUID,
    Message,
    PushStatus,
    Receipt,
    decoded,
    encoded,
)
from clickhouse_sim.ingest.partition_log.storage import LockedPartition, LogTransaction, PushVerdict

CANNOT_VOUCH = -1


@dataclass(frozen=True, slots=True)
class Vouch:
    """The cache's guarantee that none of a segment's hashes is in the window at or below `verified`.

    It is ignored if the queue's window is no longer `window_seconds`.
    """

    verified: int = CANNOT_VOUCH
    window_seconds: int = 0


@dataclass(frozen=True, slots=True)
class Segment:
    """Messages for one partition, with their hashes in the same order."""

    partition_id: int
    messages: Sequence[Message]
    hashes: Sequence[bytes]
    vouch: Vouch = Vouch()


@dataclass(frozen=True, slots=True)
class Pushed:
    """What became of a segment: `stored` are the hashes that were, from `base_offset` on, at `written_at`."""

    partition_id: int
    window_seconds: int
    receipts: Sequence[Receipt]
    base_offset: int
    stored: Sequence[bytes]
    written_at: int


def push_bundle(transaction: LogTransaction, bundle: Sequence[Segment]) -> list[Pushed]:
    """Store what is new; one segment a partition.

    All locks are taken first. A segment with a duplicate writes nothing, so that nothing has to be undone for it: the
    rest of it is pushed again, under the same lock, and the bundle commits.
    """
    locked = transaction.lock(sorted(segment.partition_id for segment in bundle))
    partition_of = {partition.id: partition for partition in locked}
    return [_push_segment(transaction, partition_of[segment.partition_id], segment) for segment in bundle]


def _verified(vouch: Vouch, window_seconds: int) -> int:
    return vouch.verified if vouch.window_seconds == window_seconds else CANNOT_VOUCH


class Clocked(Protocol):
    def now(self) -> int: ...


def now_of(transaction: Clocked, partition: LockedPartition) -> int:
    """The time for a partition: it does not go back behind the last write, wherever the clock is set to."""
    return max(transaction.now(), partition.written_at)


def _push_segment(transaction: LogTransaction, partition: LockedPartition, segment: Segment) -> Pushed:
    window = partition.options.dedup_window_seconds
    fused = fuse(segment.hashes) if window else fuse_nothing(len(segment.hashes))
    messages = [segment.messages[place] for place in fused.leaders]
    hashes = [segment.hashes[place] for place in fused.leaders]
    verdict = transaction.push_one(partition, hashes, _verified(segment.vouch, window), encoded(messages))

    original_of = verdict.duplicates
    fresh = [place for place in range(len(hashes)) if place not in original_of]
    stored = [hashes[place] for place in fresh]
    if original_of and fresh:
        # The lock has been held since the probe, which found none of these.
        body = encoded([messages[place] for place in fresh])
        verdict = transaction.push_one(partition, stored, partition.last_offset, body)
    receipts: list[Receipt] = []
    read: dict[int, list[Message]] = {}
    next_offset = verdict.base_offset
    for place, message in enumerate(messages):
        if (original := original_of.get(place)) is not None:
            message_id = _message_id(transaction, partition.id, original, read)
            receipts.append(Receipt(PushStatus.DUPLICATE, message_id, original))
        else:
            receipts.append(Receipt(PushStatus.QUEUED, message.message_id, next_offset))
            next_offset += 1
    return Pushed(partition.id, window, fused.shared(receipts), verdict.base_offset, stored, verdict.at)


class Sidecar(Clocked, Protocol):
    """What `push_one` needs of a database that cannot do it itself."""

    def first_offsets(self, partition_id: int, hashes: Sequence[bytes], after: int, since: int) -> dict[bytes, int]:
        """The probe: of those hashes that the sidecar has, the smallest offset of each; only rows that end past
        `after` and were created at `since` or later count."""
        ...

    def append(self, partition_id: int, base_offset: int, created_at: int, hashes: bytes, body: bytes) -> None:
        """Write segment and sidecar row, and move the allocator past them."""
        ...


def push_one(
    sidecar: Sidecar, partition: LockedPartition, hashes: Sequence[bytes], verified: int, body: bytes
) -> PushVerdict:
    """What `log_push_one_v1` does in PostgreSQL, for a locked partition."""
    now = now_of(sidecar, partition)
    originals = _probe(sidecar, partition, verified, hashes, now)
    base = partition.last_offset + 1
    if not originals:
        sidecar.append(partition.id, base, now, b"".join(hashes), body)
    return PushVerdict(now, base, {place: originals[hash] for place, hash in enumerate(hashes) if hash in originals})


def _probe(
    sidecar: Sidecar, partition: LockedPartition, verified: int, hashes: Sequence[bytes], now: int
) -> dict[bytes, int]:
    """The duplicates among the hashes, each with the offset of the original that the window still has."""
    window = partition.options.dedup_window_seconds
    after = max(verified, partition.txns_start - 1)
    if not window or partition.last_offset <= after:
        return {}
    return sidecar.first_offsets(partition.id, hashes, after, now - window * MICROSECONDS)


def _message_id(transaction: LogTransaction, partition_id: int, offset: int, read: dict[int, list[Message]]) -> str:
    """The id of a stored message; `read` are the segments that were looked into already, by base offset."""
    for base, messages in read.items():
        if base <= offset < base + len(messages):
            return messages[offset - base].message_id
    segment = transaction.segment_of(partition_id, offset)
    if segment is None:
        return ZERO_UUID
    read[segment.base_offset] = decoded(segment.body)
    return read[segment.base_offset][offset - segment.base_offset].message_id
