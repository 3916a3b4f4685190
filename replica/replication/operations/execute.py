"""From an entry's type to its operation.

ClickHouse: StorageReplicatedMergeTree.cpp, `executeLogEntry`.
"""

from __future__ import annotations

from replica.api.errors import LogicalError
from replica.protocol.log_entry import PART_PRODUCING_TYPES, EntryType
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.alter_metadata import alter_metadata
from replica.replication.operations.attach_part import attach_part
from replica.replication.operations.clone_part import clone_part_from_shard
from replica.replication.operations.drop_range import drop_range
from replica.replication.operations.get_part import get_part
from replica.replication.operations.has_part import has_part
from replica.replication.operations.merge_parts import merge_parts
from replica.replication.operations.mutate_part import mutate_part
from replica.replication.operations.replace_range import replace_range
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState


async def execute(state: TableState, session: ServerSession, queued: QueuedEntry) -> bool:
    """Carry the entry out; it leaves the queue then. False if it leaves without its part, which failed its quorum.

    Raises the ClickHouseError, CoordinationError or OSError that the entry then shows as its last exception, and
    NotDone or NoFreeSlot when the attempt has ended without its work and without an error.
    """
    entry = queued.entry
    part = entry.new_part if entry.type in PART_PRODUCING_TYPES else None
    if part is not None and await has_part(state, session, part):
        return True
    match entry.type:
        case EntryType.GET_PART:
            return await get_part(state, session, queued)
        case EntryType.ATTACH_PART:
            await attach_part(state, session, queued)
        case EntryType.MERGE_PARTS:
            await merge_parts(state, session, queued)
        case EntryType.MUTATE_PART:
            await mutate_part(state, session, queued)
        case EntryType.DROP_RANGE | EntryType.DROP_PART:
            await drop_range(state, session, queued)
        case EntryType.REPLACE_RANGE:
            await replace_range(state, session, queued)
        case EntryType.ALTER_METADATA:
            await alter_metadata(state, session, entry)
        case EntryType.SYNC_PINNED_PART_UUIDS:
            pass  # ClickHouse refreshes its cache of the pins; here every decision reads their znode
        case EntryType.CLONE_PART_FROM_SHARD:
            await clone_part_from_shard(state, session, entry)
        case _:
            # Obsolete types are parsed but not executed, as in ClickHouse. They block no other entry.
            raise LogicalError(
                f"Unexpected log entry type: {entry.type} ({queued.znode_name}). No server since 20.3 writes or "
                "executes it: if the entry is not needed, remove its znode from the queue and restart the replica"
            )
    return True
