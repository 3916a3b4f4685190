"""FORGET PARTITION: remove the block numbers of an empty partition, so that they restart at 0.

ClickHouse: StorageReplicatedMergeTree.cpp, `forgetPartition`. It checks only local parts. Restarted numbers give old
names to new parts, so here no replica may have, or still have to do, anything in the partition.
"""

from __future__ import annotations

from coordinator.api import CheckNotExists, Delete, MultiFailed, NodeExists, NoNode, RequestRefused
from replica.api.commands import ForgetPartition
from replica.api.errors import CannotForgetPartition
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import ReplicaZnodes
from replica.replication.keeper.batches import commit_deletes_first
from replica.replication.keeper.session import ServerSession
from replica.replication.partition_commands.drop_partition import TRIES, too_many_tries
from replica.replication.partition_commands.meant_partition import one_partition
from replica.replication.quorum.failure import failed_parts
from replica.replication.state.replicated import TableState


async def forget_partition(state: TableState, command: ForgetPartition) -> None:
    """Forget it. Raises CannotForgetPartition for one that is not empty or not known, and CoordinationError."""
    partition_id = await one_partition(state, command.partition, command.partition_id)
    for _ in range(TRIES):
        await state.puller().pull()
        if await _forget(state, state.writable_session(), partition_id):
            return
    raise too_many_tries(state)


async def _forget(state: TableState, session: ServerSession, partition_id: str) -> bool:
    """False when the log has grown meanwhile.

    The number of the next log entry makes it safe: an insert that comes in between either holds a lock, which is a
    child of the znode, or it has written that entry.
    """
    table = state.znodes.table
    next_entry = int((await session.get(state.znodes.log_pointer))[0])  # as of the pull
    try:
        locks = await session.children(table.partition(partition_id))
    except NoNode:
        raise CannotForgetPartition(f"Partition {partition_id} is unknown") from None
    if locks:
        raise _in_use(partition_id)
    for name in await session.children(table.replicas):
        if reason := await _why_not_empty(session, table.replica(name), partition_id, next_entry):
            raise CannotForgetPartition(f"Partition {partition_id} is not empty: {reason}")
    if partition_id in state.cleanups_until_empty:
        raise CannotForgetPartition(
            f"Partition {partition_id} is not empty until the next cleanup after its parts were dropped. Wait up to "
            f"max_cleanup_delay_period, or run SYSTEM START CLEANUP {state.full_name}, and repeat the statement"
        )
    # Their names will be reused, and no replica has or awaits an old one.
    failed = [path for path, part in await failed_parts(session, table) if part.partition_id == partition_id]
    no_new_entry = CheckNotExists(table.log_entry(f"log-{next_entry:010d}"))
    forget = Delete(table.partition(partition_id))
    try:
        deletes = await commit_deletes_first(session, failed, [no_new_entry, forget], [no_new_entry])
        await session.multi_checked([no_new_entry, forget, *deletes])
    except MultiFailed as failure:
        if failure.index == 0 and isinstance(failure.error, NodeExists):
            return False
        if isinstance(failure.error, RequestRefused):
            raise _in_use(partition_id) from failure
        raise failure.error from failure
    return True


async def _why_not_empty(
    session: ServerSession, replica: ReplicaZnodes, partition_id: str, next_entry: int
) -> str | None:
    """What a replica still has, or has to do, of what is in the log before that entry.

    What was in the queue when it was looked at, or has become a part by then: the order of the looks leaves no gap.
    """
    pointer, _ = await session.get(replica.log_pointer)
    if int(pointer or b"0") < next_entry:
        return f"{replica.name} has not copied the whole log"
    names = await session.children(replica.queue)
    answers = await session.get_many([replica.queue_entry(name) for name in names])
    for name, answer in zip(names, answers, strict=True):
        if answer is not None and partition_id in _partitions(LogEntry.from_znode(*answer)):
            return f"{replica.name} has not executed {name} yet"
    for part in filter(None, map(PartName.try_parse, await session.children(replica.parts))):
        if part.partition_id == partition_id:
            return f"{replica.name} has part {part}"
    return None


def _partitions(entry: LogEntry) -> set[str]:
    parts = (entry.new_part, entry.drop_range, *entry.virtual_parts)
    return {part.partition_id for part in parts if part is not None}


def _in_use(partition_id: str) -> CannotForgetPartition:
    return CannotForgetPartition(f"Partition {partition_id} is not empty: an insert is in progress")
