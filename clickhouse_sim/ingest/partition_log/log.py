"""The operations of the partition log: push, pop, ack, transaction, configure and retention."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from clickhouse_sim.ingest.partition_log.cache import SLACK_SECONDS, CacheStats, Step, VerificationCache
from clickhouse_sim.ingest.partition_log.consume import acknowledge, pop
from clickhouse_sim.ingest.partition_log.defaults import DEFAULT_GROUP, DEFAULT_LEASE_SECONDS
from clickhouse_sim.ingest.partition_log.errors import DuplicateInTransaction, UnknownTransactionId, partition_locked
from clickhouse_sim.ingest.partition_log.fusion import Fused, fuse
from clickhouse_sim.ingest.partition_log.identity import hash_of, request_key
from clickhouse_sim.ingest.partition_log.messages import (
    AckItem,
    AckStatus,
    Message,
    Popped,
    PushItem,
    PushStatus,
    QueueOptions,
    Receipt,
)
from clickhouse_sim.ingest.partition_log.push import Pushed, Segment, Vouch, push_bundle
from clickhouse_sim.ingest.partition_log.retention import retain
from clickhouse_sim.ingest.partition_log.settings import BrokerSettings
from clickhouse_sim.ingest.partition_log.soft_map import SoftMap
from clickhouse_sim.ingest.partition_log.storage import (
    LOCK_WAIT_SECONDS,
    LogStorage,
    LogTransaction,
    PartitionState,
    StorageCounts,
)
from clickhouse_sim.ingest.partition_log.validation import (
    LARGEST_BATCH,
    LONGEST_SECONDS,
    check_items,
    check_name,
    check_number,
    check_options,
    check_payload,
)

MEMO_SECONDS = 30
"""How long a change of a window may go unnoticed by the cache; a verdict never waits for it."""

Name = tuple[str, str]
"""Queue and partition."""


@dataclass(frozen=True, slots=True)
class LogStats:
    storage: StorageCounts
    cache: CacheStats | None


class PartitionsBusy(Exception):
    """`try_flush` wrote nothing because other transactions have locked the partitions in `names`."""

    def __init__(self, names: set[Name]) -> None:
        super().__init__(names)
        self.names = names


class _Memo(NamedTuple):
    state: PartitionState
    until: float


class PartitionLog:
    """A partitioned append-only queue, exact on `transactionId` within each (queue, partition) and its window.

    `now` is the clock of the cache and of timeouts, in seconds. `new_id` generates message ids, and `warn` receives
    warnings about a full cache. Threads may share a log on PostgreSQL, but not on SQLite. Any number of logs, in any
    number of processes, may use one database.

    Every method raises BadRequest for invalid arguments before it changes anything, and StorageUnavailable if the
    database failed or did not confirm the request, which is then safe to repeat.
    """

    def __init__(
        self,
        storage: LogStorage,
        *,
        now: Callable[[], float],
        new_id: Callable[[], UUID],
        settings: BrokerSettings | None = None,
        warn: Callable[[str], None] = lambda warning: None,
    ) -> None:
        chosen = settings or BrokerSettings()
        self._storage = storage
        self._now = now
        self._new_id = new_id
        self._warn = warn
        self._cache = VerificationCache(chosen.cache_bytes) if chosen.cache else None
        self._memos: SoftMap[Name, _Memo] = SoftMap()
        self._memory_lock = threading.Lock()  # guards cache and memos; never held during a database call

    # --- push -------------------------------------------------------------------------------------------------

    def push(self, items: Sequence[PushItem]) -> list[Receipt]:
        """Store the items that are not duplicates and return one receipt per item."""
        fused, _ = fused_request(items)
        return fused.shared(self.flush([items[place] for place in fused.leaders]))

    def flush(self, items: Sequence[PushItem]) -> list[Receipt]:
        """Push items that `fused_request` has already validated, from one or more requests."""
        return self._flush(items, wait=True)

    def try_flush(self, items: Sequence[PushItem]) -> list[Receipt]:
        """Like `flush`, but raise PartitionsBusy instead of waiting for a locked partition."""
        return self._flush(items, wait=False)

    def _flush(self, items: Sequence[PushItem], *, wait: bool) -> list[Receipt]:
        if not items:
            return []
        places_of = _places(items)
        bundle = self._bundle(items, places_of)
        cached = self._cached_offsets(bundle)
        with self._storage.transaction() as transaction:
            names = {segment.partition_id: name for segment, name in zip(bundle, places_of, strict=True)}
            if not wait and (busy := transaction.lock_unless_busy(sorted(names))):
                raise PartitionsBusy({names[id] for id in busy})
            pushed = push_bundle(transaction, bundle)
        self._learn(pushed, places_of, cached)
        return _in_order(pushed, places_of.values())

    def _bundle(self, items: Sequence[PushItem], places_of: Mapping[Name, Sequence[int]]) -> list[Segment]:
        """Build one segment per partition, with the cache's watermark."""
        bundle = []
        for name, places in places_of.items():
            state = self._state(name)
            messages = [
                Message(str(self._new_id()), items[place].transaction_id, items[place].payload) for place in places
            ]
            hashes = [hash_of(message.transaction_id) for message in messages]
            bundle.append(Segment(state.id, messages, hashes, self._vouch(state, hashes)))
        return bundle

    def _state(self, name: Name) -> PartitionState:
        with self._memory_lock:
            memo = self._memos.find(name)
        now = self._now()
        if memo is None or memo.until <= now:
            memo = _Memo(self._storage.partition(*name), now + MEMO_SECONDS)
            with self._memory_lock:
                self._memos[name] = memo
        return memo.state

    def _vouch(self, state: PartitionState, hashes: Sequence[bytes]) -> Vouch:
        cache = self._cache
        if cache is None:
            return Vouch()
        now = self._now()
        with self._memory_lock:
            step = cache.prepare(state.id, state.window_seconds, state.last_offset, now)
            if step is Step.PROBE_ALL:
                return Vouch()
            if step is Step.VOUCH:
                return cache.vouch(state.id, hashes)
            after = cache.verified_upto(state.id) if step is Step.CATCH_UP else -1
        loaded = self._storage.hydration(state.id, SLACK_SECONDS, after=after)
        with self._memory_lock:
            if step is Step.HYDRATE:
                cache.hydrate(state.id, loaded, now)
            elif state.id in cache and cache.verified_upto(state.id) == after:  # no other thread has changed it
                cache.catch_up(state.id, loaded, now)
            return cache.vouch(state.id, hashes)

    def _cached_offsets(self, bundle: Sequence[Segment]) -> list[int]:
        with self._memory_lock:
            return [self._cached_offset(segment.partition_id) for segment in bundle]

    def _cached_offset(self, id: int) -> int:
        return self._cache.verified_upto(id) if self._cache is not None and id in self._cache else -1

    def _learn(self, pushed: Sequence[Pushed], names: Iterable[Name], cached: Sequence[int]) -> None:
        """Record committed segments. `cached` holds the last cached offsets from before the transaction."""
        with self._memory_lock:
            now = self._now()
            for name, segment, before in zip(names, pushed, cached, strict=True):
                # Another thread may have loaded this segment from the database since the commit.
                loaded = before < segment.base_offset <= self._cached_offset(segment.partition_id)
                if self._cache is not None and not loaded:
                    self._cache.record(segment, now)
                if (memo := self._memos.find(name)) is not None:
                    last = segment.base_offset + len(segment.stored) - 1
                    state = PartitionState(segment.partition_id, segment.window_seconds, last)
                    self._memos[name] = memo._replace(state=state)
            warning = None if self._cache is None else self._cache.take_warning()
        if warning:
            self._warn(warning)

    # --- pop and ack ------------------------------------------------------------------------------------------

    def pop(
        self,
        queue: str,
        partition: str | None = None,
        *,
        group: str = DEFAULT_GROUP,
        batch: int = 1,
        lease_seconds: int = DEFAULT_LEASE_SECONDS,
    ) -> Popped:
        """Lease the oldest messages of one partition, or of any one, that the group has not acknowledged."""
        check_name("queue", queue)
        if partition is not None:
            check_name("partition", partition)
        check_name("group", group)
        check_number("batch", batch, range(1, LARGEST_BATCH + 1))
        check_number("leaseSeconds", lease_seconds, range(1, LONGEST_SECONDS + 1))
        deadline = self._now() + LOCK_WAIT_SECONDS
        wait = False  # the first pass skips locked partitions, because another one may have messages
        while True:
            skipped = False
            for id in self._storage.waiting(queue, partition, group):
                with self._storage.transaction() as transaction:
                    locked = transaction.try_lock(id, wait=wait) if partition is None else transaction.lock([id])[0]
                    if locked is None:
                        skipped = True
                    elif deliveries := pop(transaction, locked, group, batch, lease_seconds):
                        return Popped(locked.name, deliveries)
            if not skipped:
                return Popped(None, ())
            if self._now() >= deadline:
                raise partition_locked(LOCK_WAIT_SECONDS)
            wait = True

    def ack(self, items: Sequence[AckItem]) -> list[AckStatus]:
        """Acknowledge messages and return each status. Unknown or undelivered ones do not affect the others."""
        check_items(items)
        ids = self._ids_of(items)
        with self._storage.transaction() as transaction:
            return _acknowledge(transaction, items, ids)

    def _ids_of(self, items: Sequence[AckItem]) -> dict[Name, int | None]:
        """Look up partition ids without creating partitions."""
        names = dict.fromkeys(_name(item) for item in items)
        return {name: next(iter(self._storage.partitions(*name)), None) for name in names}

    # --- all or nothing ---------------------------------------------------------------------------------------

    def transaction(self, items: Sequence[PushItem], acks: Sequence[AckItem] = ()) -> list[Receipt]:
        """Store all items and acknowledge all messages atomically.

        Rolls everything back and raises DuplicateInTransaction if an item is already stored or occurs twice, or
        UnknownTransactionId if no message with an id was delivered to the group.
        """
        check_items(acks)
        fused, _ = fused_request(items)
        if len(fused.leaders) < len(items):
            twice = next(place for place, leader in enumerate(fused.leader_of) if fused.leaders[leader] != place)
            raise _duplicate(items[twice], "twice in this transaction")
        places_of = _places(items)
        bundle = self._bundle(items, places_of)
        cached = self._cached_offsets(bundle)
        ids = self._ids_of(acks)
        with self._storage.transaction() as transaction:
            # All locks first, so that those of the acknowledgements are in the one order, too.
            transaction.lock(sorted({*(segment.partition_id for segment in bundle), *_known(ids)}))
            pushed = push_bundle(transaction, bundle) if bundle else []
            receipts = _in_order(pushed, places_of.values())
            for item, receipt in zip(items, receipts, strict=True):
                if receipt.status is PushStatus.DUPLICATE:
                    raise _duplicate(item, f"as message {receipt.message_id} at offset {receipt.offset}")
            for ack, status in zip(acks, _acknowledge(transaction, acks, ids), strict=True):
                if not status.is_done:
                    raise _nothing_to_acknowledge(ack, status)
        self._learn(pushed, places_of, cached)
        return receipts

    # --- the rest ---------------------------------------------------------------------------------------------

    def configure(self, queue: str, options: QueueOptions) -> None:
        """Replace all options of the queue. An omitted option returns to its default."""
        check_name("queue", queue)
        check_options(options)
        self._storage.configure(queue, options)

    def retain(self) -> None:
        """Delete expired messages in all queues. Locked partitions come last, so that they delay no others."""
        skipped = []
        for id in self._storage.partitions():
            with self._storage.transaction() as transaction:
                if (free := transaction.try_lock(id, wait=False)) is None:
                    skipped.append(id)
                else:
                    retain(transaction, free)
        for id in skipped:
            with self._storage.transaction() as transaction:
                (locked,) = transaction.lock([id])
                retain(transaction, locked)

    def stats(self) -> LogStats:
        with self._memory_lock:
            cache = None if self._cache is None else self._cache.stats(self._now())
        return LogStats(self._storage.counts(), cache)

    def close(self) -> None:
        """Close the database."""
        self._storage.close()


def fused_request(items: Sequence[PushItem]) -> tuple[Fused, int]:
    """Check the items of one request, and fuse those with the same queue, partition and transaction id.

    Also the bytes that their payloads take as JSON.
    """
    check_items(items)
    size = sum(check_payload(f"items[{place}].payload", item.payload) for place, item in enumerate(items))
    return fuse(request_key(item.queue, item.partition, item.transaction_id) for item in items), size


def _name(item: PushItem | AckItem) -> Name:
    return item.queue, item.partition


def _places(items: Sequence[PushItem]) -> dict[Name, list[int]]:
    """Group the items' indexes by partition."""
    places_of: dict[Name, list[int]] = {}
    for place, item in enumerate(items):
        places_of.setdefault(_name(item), []).append(place)
    return places_of


def _in_order(pushed: Sequence[Pushed], places: Iterable[Sequence[int]]) -> list[Receipt]:
    """Return the receipts of all segments in request order."""
    receipts = {
        place: receipt
        for segment, of_segment in zip(pushed, places, strict=True)
        for place, receipt in zip(of_segment, segment.receipts, strict=True)
    }
    return [receipts[place] for place in sorted(receipts)]


def _known(ids: dict[Name, int | None]) -> list[int]:
    return [id for id in ids.values() if id is not None]


def _acknowledge(
    transaction: LogTransaction, items: Sequence[AckItem], ids: dict[Name, int | None]
) -> list[AckStatus]:
    statuses = [AckStatus.UNKNOWN] * len(items)
    hashes = [hash_of(item.transaction_id) for item in items]
    places_of: dict[int, dict[str, list[int]]] = {}
    for place, item in enumerate(items):
        if (id := ids[_name(item)]) is not None:
            places_of.setdefault(id, {}).setdefault(item.group, []).append(place)
    for partition in transaction.lock(sorted(places_of)):
        of_groups = places_of[partition.id]
        wanted = dict.fromkeys(hashes[place] for places in of_groups.values() for place in places)
        offsets_of = transaction.offsets_of(partition.id, [*wanted])
        for group, places in of_groups.items():
            done = acknowledge(transaction, partition, group, [hashes[place] for place in places], offsets_of)
            for place, status in zip(places, done, strict=True):
                statuses[place] = status
    return statuses


def _duplicate(item: PushItem, where: str) -> DuplicateInTransaction:
    return DuplicateInTransaction(
        f"transactionId {json.dumps(item.transaction_id)} is in {item.queue}/{item.partition} already, {where}; "
        "the whole transaction was rolled back."
    )


def _nothing_to_acknowledge(ack: AckItem, status: AckStatus) -> UnknownTransactionId:
    where, id = f"{ack.queue}/{ack.partition}", json.dumps(ack.transaction_id)
    why = f"{where} holds no transactionId {id}"
    if status is AckStatus.NOT_DELIVERED:
        why = f"transactionId {id} of {where} was not delivered to the group {ack.group} yet"
    return UnknownTransactionId(f"{why}; the whole transaction was rolled back.")
