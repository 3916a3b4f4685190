"""What every entry that drops a range does: free the queue of what the range makes needless, and take its parts away.

ClickHouse: ReplicatedMergeTreeQueue.cpp, `removePartProducingOpsInRange`; MergeTreeData.cpp,
`removePartsInRangeFromWorkingSet`.
"""

from __future__ import annotations

import contextlib

from coordinator.api import Delete, MultiFailed, NoNode
from replica.api.errors import PartIsTemporarilyLocked
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.replication.keeper.batches import delete_batches
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState, insert_time_operations
from replica.storage.parts.part_store import PartState


def refuse_undecided_parts(state: TableState, drop_range: PartName) -> None:
    """Raises PartIsTemporarilyLocked while it is not known of a part in the range whether it was committed.

    If it was, it came before the entry that drops the range, and is dropped with the others. None comes later: the
    entry's author first removed the locks of the inserts in the range.
    """
    for part in state.store.parts_inside(drop_range):
        if part.state is PartState.PRE_ACTIVE:
            raise PartIsTemporarilyLocked(
                f"The commit of part {part.name} is unresolved: {drop_range} will be dropped once it is resolved"
            )


async def remove_covered_entries(
    state: TableState, session: ServerSession, drop_range: PartName, covering: LogEntry
) -> None:
    """Take the entries that make parts in the range out of the queue, and wait until none of them is running."""
    queue = state.queue
    covered = queue.entries_inside(drop_range, covering)
    for queued in covered:
        queue.remove(queued, successful=False)
    for queued in covered:
        with contextlib.suppress(NoNode):
            await session.delete(state.znodes.queue_entry(queued.znode_name))
    if operations := insert_time_operations(state):
        await session.multi(operations)
    if covered:
        await state.note_progress()
        await state.wait_for_progress(lambda: not any(queued.currently_executing for queued in covered))


async def unregister_inside(state: TableState, session: ServerSession, drop_range: PartName) -> None:
    """Remove the znodes of this replica's parts in the range."""
    prefix, listed = f"{drop_range.partition_id}_", await session.children(state.znodes.parts)
    names = filter(None, (PartName.try_parse(name) for name in listed if name.startswith(prefix)))
    paths = [state.znodes.part(str(name)) for name in names if drop_range.contains(name)]
    for batch in delete_batches(session, paths):
        await _delete(session, batch)


async def delete_inside(state: TableState, drop_range: PartName) -> None:
    """Delete what was dropped in the range from the disk, before the entry leaves the queue.

    What is unregistered is not to be on the disk without an entry that says why: a start would take it for a part of
    another table.
    """
    await state.delete_dropped(drop_range)


async def _delete(session: ServerSession, paths: list[str]) -> None:
    try:
        await session.multi_checked([Delete(path) for path in paths])
    except MultiFailed as failure:
        if not isinstance(failure.error, NoNode):
            raise failure.error from failure
        if rest := [path for path in paths if path != paths[failure.index]]:  # a cleanup was quicker
            await _delete(session, rest)
