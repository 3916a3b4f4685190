"""Entries that a replica parses but cannot execute. They stay in the queue without blocking others.

ClickHouse: StorageReplicatedMergeTree.cpp, `executeLogEntry`, for the two that it refuses itself.
"""

from __future__ import annotations

from replica.api.errors import ClickHouseError, LogicalError, NotImplementedInModel
from replica.protocol.log_entry import EntryType
from replica.scheduling.queue import QueuedEntry

_DEPRECATED = (EntryType.CLEAR_COLUMN, EntryType.CLEAR_INDEX)
_REMEDY = "if the entry is not needed, remove its znode from the queue and restart the replica"


def refusal(queued: QueuedEntry) -> ClickHouseError:
    """Return why an entry of this type is not executed."""
    kind, name = queued.entry.type, queued.znode_name
    if kind in _DEPRECATED:
        return LogicalError(
            f"Unexpected log entry type: {kind} ({name}). No server since 20.3 writes or executes it: {_REMEDY}"
        )
    return NotImplementedInModel(f"Log entry {name} is {kind}, which this model cannot execute: {_REMEDY}")
