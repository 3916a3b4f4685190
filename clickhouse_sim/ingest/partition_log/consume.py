"""Lease messages to a consumer group and record its acknowledgements."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from clickhouse_sim.ingest.partition_log.messages import (
    MICROSECONDS,
    AckStatus,
    Delivery,
    decoded,
)
from clickhouse_sim.ingest.partition_log.storage import ConsumerState, LockedPartition, LogTransaction

_SEGMENTS_AT_ONCE = 8
_BYTES_AT_ONCE = 64 << 20
"""A pop returns a partial batch after reading this many bytes of segments."""


def pop(
    transaction: LogTransaction, partition: LockedPartition, group: str, batch: int, lease_seconds: int
) -> tuple[Delivery, ...]:
    """Up to `batch` messages of a locked partition, oldest first, and a lease on them; none while another one lasts.

    What is not acknowledged when the lease ends is delivered again.
    """
    consumer = _clamped(transaction.consumer(partition.id, group), partition)
    now = transaction.now()
    if consumer.leased_until > now:
        return ()
    deliveries = _unacknowledged(transaction, partition.id, consumer, batch)
    if deliveries:
        until = now + lease_seconds * MICROSECONDS
        last = deliveries[-1].offset
        delivered_upto = max(consumer.delivered_upto, last)
        leased = replace(consumer, leased_until=until, leased_upto=last, delivered_upto=delivered_upto)
        transaction.save_consumer(partition.id, group, leased)
    return tuple(deliveries)


def acknowledge(
    transaction: LogTransaction,
    partition: LockedPartition,
    group: str,
    hashes: Sequence[bytes],
    offsets_of: Mapping[bytes, Sequence[int]],
) -> list[AckStatus]:
    """Acknowledge messages for a group, given the offsets of each hash.

    Among messages with one id, mark the oldest delivered and unacknowledged one. A repeated or late ack therefore
    never removes an undelivered message.
    """
    before = _clamped(transaction.consumer(partition.id, group), partition)
    done = set(before.acked_above)
    statuses = []
    for hash in hashes:
        offsets = offsets_of.get(hash, ())
        pending = next((each for each in offsets if each > before.acked_upto and each not in done), None)
        if pending is not None and pending <= before.delivered_upto:
            done.add(pending)
            statuses.append(AckStatus.ACKED)
        elif offsets and pending != offsets[0] and offsets[0] <= before.delivered_upto:
            statuses.append(AckStatus.ALREADY_ACKED)
        else:
            statuses.append(AckStatus.NOT_DELIVERED if offsets else AckStatus.UNKNOWN)
    if len(done) > len(before.acked_above):
        transaction.save_consumer(partition.id, group, _with(before, sorted(done)))
    return statuses


def _clamped(consumer: ConsumerState, partition: LockedPartition) -> ConsumerState:
    """Advance the consumer past messages deleted by retention."""
    if consumer.acked_upto >= partition.log_start - 1:
        return consumer
    return _advanced(replace(consumer, acked_upto=partition.log_start - 1))


def _with(consumer: ConsumerState, acked_above: Sequence[int]) -> ConsumerState:
    return _advanced(replace(consumer, acked_above=tuple(acked_above)))


def _advanced(consumer: ConsumerState) -> ConsumerState:
    """Merge contiguous acks into `acked_upto`, and end a fully acknowledged lease."""
    upto = consumer.acked_upto
    above = []
    for offset in consumer.acked_above:
        if offset == upto + 1:
            upto = offset
        elif offset > upto:
            above.append(offset)
    ended = upto >= consumer.leased_upto
    until = 0 if ended else consumer.leased_until
    return replace(consumer, acked_upto=upto, acked_above=tuple(above), leased_until=until)


def _unacknowledged(
    transaction: LogTransaction, partition_id: int, consumer: ConsumerState, batch: int
) -> list[Delivery]:
    deliveries: list[Delivery] = []
    done = set(consumer.acked_above)
    offset = consumer.acked_upto + 1
    size = 0
    while segments := transaction.segments_from(partition_id, offset, _SEGMENTS_AT_ONCE):
        for segment in segments:
            for place, message in enumerate(decoded(segment.body), segment.base_offset):
                if place >= offset and place not in done:
                    row = Delivery(message.message_id, message.transaction_id, message.payload, place)
                    deliveries.append(row)
                    if len(deliveries) == batch:
                        return deliveries
            offset = place + 1
            size += len(segment.body)
            if deliveries and size >= _BYTES_AT_ONCE:
                return deliveries
    return deliveries
