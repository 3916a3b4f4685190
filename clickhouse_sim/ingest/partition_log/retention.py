"""Delete messages past their retention, and their hashes once these have also left the window."""

from __future__ import annotations

from clickhouse_sim.ingest.partition_log.messages import MICROSECONDS
from clickhouse_sim.ingest.partition_log.push import now_of
from clickhouse_sim.ingest.partition_log.storage import LockedPartition, LogTransaction


def retain(transaction: LogTransaction, partition: LockedPartition) -> None:
    """Delete what is due in a locked partition.

    The sidecar keeps a hash for as long as its message can be acknowledged, and for at least the window.
    """
    now = now_of(transaction, partition)
    end = partition.last_offset + 1
    log_start = partition.log_start
    if seconds := partition.options.retention_seconds:
        first = transaction.first_segment_since(partition.id, now - seconds * MICROSECONDS)
        log_start = end if first is None else first
    first = transaction.first_txns_since(partition.id, now - partition.options.dedup_window_seconds * MICROSECONDS)
    in_window = end if first is None else first
    txns_start = max(partition.txns_start, min(log_start, in_window))
    if (log_start, txns_start) != (partition.log_start, partition.txns_start):
        transaction.trim(partition.id, log_start, txns_start)
