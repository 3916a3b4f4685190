"""DROP_RANGE and DROP_PART: what the range contains goes, after a copy in `detached/` if the entry says detach.

ClickHouse: StorageReplicatedMergeTree.cpp, `executeDropRange`.
"""

from __future__ import annotations

from replica.api.errors import LogicalError
from replica.protocol.log_entry import EntryType
from replica.replication.keeper.dedup_ids import remove_ids_inside
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.clear_range import (
    delete_inside,
    refuse_undecided_parts,
    remove_covered_entries,
    unregister_inside,
)
from replica.replication.quorum.dropping import end_quorums_inside
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import PartState


async def drop_range(state: TableState, session: ServerSession, queued: QueuedEntry) -> None:
    """Drop or detach the range; a part that is already outdated is not detached.

    Raises PartIsTemporarilyLocked while a part in the range may still be of an insert, and CoordinationError.
    """
    dropped = queued.entry.drop_range
    if dropped is None:
        raise LogicalError(f"Log entry {queued.znode_name} has no range to drop")
    if queued.entry.type is EntryType.DROP_PART:
        await remove_ids_inside(session, state.znodes.table, dropped)  # those that did not fit in the entry's multi
    await remove_covered_entries(state, session, dropped, queued.entry)
    refuse_undecided_parts(state, dropped)
    if queued.entry.is_detach:
        for part in state.store.parts_inside(dropped):
            if part.state is PartState.ACTIVE:
                await state.store.copy_to_detached(part)
    state.store.drop(dropped)
    await unregister_inside(state, session, dropped)
    await end_quorums_inside(session, state.znodes.table, dropped)
    await delete_inside(state, dropped)
    state.cleanup_wanted.set()
