"""Invariants of partition logs that share a database, checked against commits and responses.

The reference model tracks every committed transaction by id rather than by hash, and which data retention was allowed
to purge. It never deletes anything.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

from clickhouse_sim.ingest.partition_log import (
    ZERO_UUID,
    AckItem,
    AckStatus,
    Delivery,
    DuplicateInTransaction,
    PartitionLog,
    Popped,
    PushItem,
    PushStatus,
    QueueOptions,
    Receipt,
    StorageUnavailable,
    UnknownTransactionId,
)
from clickhouse_sim.ingest.partition_log.messages import decoded
from clickhouse_sim.ingest.partition_log.sqlite_storage import SqliteStorage, SqliteTransaction
from clickhouse_sim.ingest.partition_log.storage import LockedPartition, LogTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken

EXACT = INVARIANTS.add("push results match the model")
ORIGINAL = INVARIANTS.add("a duplicate returns its original's id")
DENSE = INVARIANTS.add("offsets have no gaps")
KEPT = INVARIANTS.add("receipts match the log")
RETAINED = INVARIANTS.add("nothing is purged early")
ANSWERED = INVARIANTS.add("every event is stored")
ALL_OR_NOTHING = INVARIANTS.add("a refused transaction writes nothing")
DELIVERED = INVARIANTS.add("every message is delivered, unless retention has deleted it")
ACKED = INVARIANTS.add("acknowledged messages are not redelivered")
AGAIN = INVARIANTS.add("unacknowledged messages are redelivered")
LEASED = INVARIANTS.add("leases are exclusive")

# Of four transactions in trouble, these two fail. The others succeed, so that the log still advances.
_FAILS_BEFORE_COMMIT = 1
_FAILS_AFTER_COMMIT = 3

Place = tuple[str, int]
"""Partition and offset."""


class Stored(NamedTuple):
    """A committed message. `created_at` is the database's time in microseconds."""

    transaction_id: str
    message_id: str
    created_at: int


@dataclass
class LogModel:
    """The reference model: every commit and every response.

    By partition, `deleted` and `purged` are the offsets below which retention deleted messages and hashes. `fused`
    counts the items of a flush that were equal to an earlier one.
    """

    options: QueueOptions = field(default_factory=QueueOptions)
    stored: dict[str, list[Stored]] = field(default_factory=dict)
    deleted: dict[str, int] = field(default_factory=dict)
    purged: dict[str, int] = field(default_factory=dict)
    made: set[tuple[str, str]] = field(default_factory=set)
    receipts: list[tuple[PushItem, Receipt]] = field(default_factory=list)
    refused: set[tuple[str, str]] = field(default_factory=set)
    delivered: dict[Place, int] = field(default_factory=dict)
    acked: set[Place] = field(default_factory=set)
    acks_asked: Counter[tuple[str, str]] = field(default_factory=Counter)
    fused: int = 0

    def verdicts(self, items: Sequence[PushItem], now: int) -> list[tuple[PushStatus, int]]:
        """Return the results that the rules require for a flush of these items at this time."""
        fresh: dict[str, list[str]] = {}
        window = self.options.dedup_window_seconds
        verdicts = []
        for item in items:
            log = self.stored.get(item.partition, [])
            mine = fresh.setdefault(item.partition, [])
            at = max(now, log[-1].created_at if log else 0)
            since = at - window * 1_000_000
            known = [
                offset
                for offset, each in enumerate(log)
                if each.transaction_id == item.transaction_id
                and each.created_at >= since
                and offset >= self.purged.get(item.partition, 0)
            ] + [len(log) + place for place, id in enumerate(mine) if id == item.transaction_id]
            if window and known:
                verdicts.append((PushStatus.DUPLICATE, known[0]))
            else:
                verdicts.append((PushStatus.QUEUED, len(log) + len(mine)))
                mine.append(item.transaction_id)
        return verdicts

    def judge(
        self, items: Sequence[PushItem], expected: Sequence[tuple[PushStatus, int]], receipts: Sequence[Receipt]
    ) -> None:
        """Compare the receipts of a flush with the expected results. Raises PropertyBroken."""
        for item, verdict, receipt in zip(items, expected, receipts, strict=True):
            if verdict != (receipt.status, receipt.offset):
                raise PropertyBroken(EXACT, f"{item}: expected {verdict}, got {receipt}")
            gone = receipt.offset < self.deleted.get(item.partition, 0)
            held = None if gone else self._at(item.partition, receipt.offset)
            right = ZERO_UUID if gone else held and held.message_id
            if receipt.message_id != right:
                raise PropertyBroken(ORIGINAL, f"{item}: expected {right}, got {receipt}")

    def _at(self, partition: str, offset: int) -> Stored | None:
        log = self.stored.get(partition, [])
        return log[offset] if offset < len(log) else None

    def committed(self, partition: str, base_offset: int, created_at: int, body: bytes) -> None:
        """Record a committed segment. Raises PropertyBroken."""
        log = self.stored.setdefault(partition, [])
        if base_offset != len(log):
            raise PropertyBroken(
                DENSE, f"{partition} ends at offset {len(log) - 1}, but the next write was at {base_offset}"
            )
        log += [Stored(each.transaction_id, each.message_id, created_at) for each in decoded(body)]

    def trimmed(self, partition: str, log_start: int, txns_start: int, now: int) -> None:
        """Record what retention deleted, and check that it had expired. Raises PropertyBroken."""
        log = self.stored.get(partition, [])
        at = max(now, log[-1].created_at if log else 0)
        kept, window = self.options.retention_seconds, self.options.dedup_window_seconds
        for offset in range(self.deleted.get(partition, 0), log_start):
            if not kept or log[offset].created_at >= at - kept * 1_000_000:
                raise PropertyBroken(RETAINED, f"{partition}/{offset} was deleted within its retention of {kept} s")
        for offset in range(self.purged.get(partition, 0), txns_start):
            if offset >= log_start or log[offset].created_at >= at - window * 1_000_000:
                raise PropertyBroken(RETAINED, f"the hash of {partition}/{offset} was purged within {window} s")
        self.deleted[partition], self.purged[partition] = log_start, txns_start

    def popped(self, partition: str, deliveries: Sequence[Delivery], now: int, lease_seconds: int) -> None:
        """Record a lease, and check that its messages were free. Raises PropertyBroken."""
        for each in deliveries:
            place = (partition, each.offset)
            if place in self.acked:
                raise PropertyBroken(ACKED, f"{place} was delivered after it was acknowledged")
            if now < self.delivered.get(place, 0):
                raise PropertyBroken(LEASED, f"{place} was delivered while leased to another consumer")
            self.delivered[place] = now + lease_seconds * 1_000_000

    def check(self) -> None:
        """Check the invariants that apply at the end of a run. Raises PropertyBroken."""
        in_log = {(name, each.transaction_id) for name, log in self.stored.items() for each in log}
        if missing := sorted(self.made - in_log):
            raise PropertyBroken(ANSWERED, f"never stored: {missing[:5]}")
        if half := sorted(self.refused & in_log):
            raise PropertyBroken(ALL_OR_NOTHING, f"stored, though their transaction was refused: {half[:5]}")
        for item, receipt in self.receipts:
            held = self._at(item.partition, receipt.offset)
            if held is None or held.transaction_id != item.transaction_id:
                raise PropertyBroken(KEPT, f"{item} got the receipt {receipt}, but the log holds {held}")
            if receipt.message_id not in (held.message_id, ZERO_UUID):
                raise PropertyBroken(KEPT, f"{item} got the receipt {receipt}, but the log holds {held}")
        for name, log in self.stored.items():
            for offset in range(self.deleted.get(name, 0), len(log)):
                if (name, offset) not in self.delivered:
                    raise PropertyBroken(DELIVERED, f"{name}/{offset} was neither delivered nor deleted")
        self._check_acks()

    def _check_acks(self) -> None:
        """Check that the consumer sent an acknowledgement for each copy of a message that was not deleted."""
        for name, log in self.stored.items():
            left = Counter(each.transaction_id for each in log[self.deleted.get(name, 0) :])
            for id, count in left.items():
                if self.acks_asked[name, id] < count:
                    raise PropertyBroken(
                        AGAIN, f"{name} holds {id!r} {count} times, more often than it was acknowledged"
                    )


class WatchedTransaction(SqliteTransaction):
    """Reports its operations after the commit."""

    watched: list[tuple[object, ...]]
    names: dict[int, str]

    def locked(self, partition_ids: Sequence[int]) -> list[LockedPartition]:
        found = super().locked(partition_ids)
        self.names |= {partition.id: partition.name for partition in found}
        return found

    def append(self, partition_id: int, base_offset: int, created_at: int, hashes: bytes, body: bytes) -> None:
        super().append(partition_id, base_offset, created_at, hashes, body)
        self.watched.append(("append", self.names[partition_id], base_offset, created_at, body))

    def trim(self, partition_id: int, log_start: int, txns_start: int) -> None:
        super().trim(partition_id, log_start, txns_start)
        self.watched.append(("trim", self.names[partition_id], log_start, txns_start, self._now()))


class WatchedStorage(SqliteStorage):
    """One database in memory, which survives crashes and updates the reference model.

    While it is `in_trouble`, every other transaction that wrote ends in an error, before its commit or after it.
    """

    transactions: type[WatchedTransaction] = WatchedTransaction
    in_trouble = False
    _troubles = 0

    def keep(self, reference: LogModel) -> None:
        self._reference = reference

    def close(self) -> None:
        """Do nothing, because the database outlives every broker."""

    def configure(self, queue: str, options: QueueOptions) -> None:
        super().configure(queue, options)
        self._reference.options = options

    def is_acknowledged(self, group: str) -> bool:
        """Return whether the group has acknowledged every message that was not deleted."""
        return not self._rows(
            """SELECT 1 FROM log_partitions p
                LEFT JOIN log_consumers c ON c.partition_id = p.id AND c.consumer_group = ?
                WHERE p.last_offset > coalesce(c.acked_upto, -1) AND p.last_offset >= p.log_start""",
            (group,),
        )

    @contextmanager
    def transaction(self) -> Iterator[LogTransaction]:
        watched: list[tuple[object, ...]] = []
        with self._translated_errors():
            with self._begun() as connection:
                transaction = self.transactions(connection, self._now)
                transaction.watched, transaction.names = watched, {}
                yield transaction
                trouble = self._trouble() if watched else 0
                if trouble == _FAILS_BEFORE_COMMIT:
                    raise StorageUnavailable("the connection broke before the commit")
            self._note(watched)
            if trouble == _FAILS_AFTER_COMMIT:
                raise StorageUnavailable("the connection broke after the commit")

    def _trouble(self) -> int:
        self._troubles += self.in_trouble
        return self._troubles % 4 if self.in_trouble else 0

    def _note(self, watched: Sequence[tuple[object, ...]]) -> None:
        for what, name, *rest in watched:
            if what == "append":
                self._reference.committed(str(name), *cast(tuple[int, int, bytes], tuple(rest)))
            else:
                self._reference.trimmed(str(name), *cast(tuple[int, int, int], tuple(rest)))


class JudgedLog(PartitionLog):
    """Compares every flush and transaction with the reference model. Also raises PropertyBroken."""

    reference: LogModel
    database_now: Callable[[], int]

    def flush(self, items: Sequence[PushItem]) -> list[Receipt]:
        self.reference.fused += len(items) - len({(item.partition, item.transaction_id) for item in items})
        expected = self.reference.verdicts(items, self.database_now())
        receipts = super().flush(items)
        self.reference.judge(items, expected, receipts)
        return receipts

    def transaction(self, items: Sequence[PushItem], acks: Sequence[AckItem] = ()) -> list[Receipt]:
        expected = self.reference.verdicts(items, self.database_now())
        names = [(item.partition, item.transaction_id) for item in acks]
        self.reference.acks_asked.update(names)
        try:
            receipts = super().transaction(items, acks)
        except (DuplicateInTransaction, UnknownTransactionId) as refusal:
            self.reference.acks_asked.subtract(names)  # a refused transaction acknowledges nothing
            are_all_new = all(status is PushStatus.QUEUED for status, _ in expected)
            if isinstance(refusal, DuplicateInTransaction) and are_all_new:
                raise PropertyBroken(
                    EXACT, f"transaction refused as a duplicate, but none of its messages is stored: {refusal}"
                ) from None
            raise
        self.reference.judge(items, expected, receipts)
        return receipts

    def ack(self, items: Sequence[AckItem]) -> list[AckStatus]:
        self.reference.acks_asked.update((item.partition, item.transaction_id) for item in items)
        return super().ack(items)

    def pop(self, queue: str, partition: str | None = None, **options: Any) -> Popped:
        now = self.database_now()
        popped = super().pop(queue, partition, **options)
        if popped.partition is not None:
            self.reference.popped(popped.partition, popped.deliveries, now, options["lease_seconds"])
        return popped
