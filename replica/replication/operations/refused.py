"""Entries of obsolete types, which a replica parses but does not execute. They block no other entry.

ClickHouse: StorageReplicatedMergeTree.cpp, `executeLogEntry`, refuses them too.
"""

from __future__ import annotations

from replica.api.errors import ClickHouseError, LogicalError
from replica.replication.scheduling.queue import QueuedEntry


def refusal(queued: QueuedEntry) -> ClickHouseError:
    """Return why an entry of this type is not executed."""
    return LogicalError(
        f"Unexpected log entry type: {queued.entry.type} ({queued.znode_name}). No server since 20.3 writes or "
        "executes it: if the entry is not needed, remove its znode from the queue and restart the replica"
    )
