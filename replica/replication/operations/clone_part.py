"""CLONE_PART_FROM_SHARD: download a part of another shard's table into `detached/`.

ClickHouse: StorageReplicatedMergeTree.cpp, `executeClonePartFromShard`.
"""

from __future__ import annotations

from replica.api.errors import NoReplicaHasPart
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_move import MoveState, task_of_entry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes, checked_table_path
from replica.replication.keeper.part_moves import Task, read_task
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.get_part import download
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.runtime.environment import shuffled


async def clone_part_from_shard(state: TableState, session: ServerSession, entry: LogEntry) -> None:
    """Do nothing if the entry's move no longer needs the part: the source may have merged or dropped it by now.

    Raises as `download_from_shard`.
    """
    assert entry.new_part is not None
    if task_of_entry(entry.log_entry_id) and not await waiting_move(session, entry, MoveState.DESTINATION_FETCH):
        return
    source = TableZnodes(checked_table_path(entry.source_shard))
    temporary = await download_from_shard(state, session, source, entry.new_part)
    try:
        if not await state.store.detached.has(entry.new_part, temporary.image.files):
            await state.store.detached.take_in(temporary.folder, str(entry.new_part))
            return
    except OSError:
        await state.store.discard(temporary)
        raise
    await state.store.discard(temporary)


async def waiting_move(session: ServerSession, entry: LogEntry, move_state: MoveState) -> Task | None:
    """Return the task that wrote the entry, if it is still in that state and is not being rolled back."""
    path = task_of_entry(entry.log_entry_id)
    task = await read_task(session, path) if path else None
    return task if task and task.move.state is move_state and not task.move.rollback else None


async def download_from_shard(
    state: TableState, session: ServerSession, source: TableZnodes, name: PartName
) -> TemporaryPart:
    """Raises NoReplicaHasPart, and as `get_part`."""
    replicas = [*map(source.replica, await session.children(source.replicas))]
    for replica in shuffled(state.environment.chance, "fetch source", replicas):
        if None not in await session.get_many([replica.is_active, replica.part(str(name))]):
            return await download(state, session, replica, name, is_own_table=False)
    raise NoReplicaHasPart(f"Not found active replica on shard {source.root} to clone part {name}")
