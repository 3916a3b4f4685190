"""MOVE PARTITION TO TABLE: copies into the other table, then a drop here. ClickHouse does it in two commits as well.

This replica stops showing the source parts at the first commit. If the second one fails, its cleanup deletes them
while the other replicas keep theirs, until the partition is dropped. That is ClickHouse's defect.

ClickHouse: StorageReplicatedMergeTree.cpp, `movePartitionToTable`.
"""

from __future__ import annotations

from coordinator.api import BadVersion, CoordinationError, Create, Delete, MultiFailed, Set
from replica.api.commands import MovePartition
from replica.api.errors import BadArguments, CannotAssignAlter, KeeperException, NotImplementedInModel
from replica.api.fault_points import Point
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.replication.keeper.block_number import BlockNumberLock
from replica.replication.keeper.session import ServerSession
from replica.replication.partition_commands.copied_parts import CopiedParts, check_copy_fits
from replica.replication.partition_commands.drop_partition import TRIES, too_many_tries
from replica.replication.partition_commands.intent import drop_replace_intent
from replica.replication.partition_commands.logged import Logged, check_alter_sync, wait_until_done
from replica.replication.partition_commands.meant_partition import one_partition
from replica.replication.partition_commands.other_table import check_same_structure, other_table
from replica.replication.partition_commands.range_to_drop import clear_range
from replica.replication.partition_commands.replace_partition import (
    active_parts,
    nothing_to_drop,
    pull_before_the_intent_ends,
)
from replica.replication.state.replicated import TableState


async def move_partition(state: TableState, command: MovePartition) -> None:
    """Move the parts that are active here. An insert into the partition that is still running is refused.

    Raises as `replace_partition`, CannotAssignAlter also when another statement changes whole partitions of this
    table at the same time, and KeeperException when the second commit fails.
    """
    check_alter_sync(command.alter_sync)
    partition_id = await one_partition(state, command.partition, command.partition_id)
    destination = other_table(state, command.to_database, command.to_table)
    if not isinstance(destination, TableState):
        raise NotImplementedInModel(
            f"MOVE PARTITION needs a replicated destination, but {destination.full_name} is not"
        )
    if destination is state:
        raise BadArguments(f"Cannot move a partition from {state.full_name} to the same table")
    check_same_structure(destination, state)
    session = state.writable_session()
    check_copy_fits(destination, session, state, active_parts(state, partition_id))
    _, alter_stat = await session.get(state.znodes.table.alter_partition_version)
    delimiter = await state.block_numbers.allocate_delimiter(session, partition_id)
    drop_range = PartName.drop_range(partition_id, delimiter.number)
    try:
        async with drop_replace_intent(state, drop_range):
            await _announce(state, session, alter_stat.version)
            await clear_range(state, session, drop_range)
            arrived = await _bring_in(state, destination, session, drop_range)
            await state.reach(Point.BETWEEN_COMMITS)
            await wait_until_done(destination, [arrived], command.alter_sync, command.inactive_timeout)
            dropped = await _drop(state, session, drop_range, delimiter)
            await pull_before_the_intent_ends(state)
        await wait_until_done(state, [dropped], command.alter_sync, command.inactive_timeout)
    finally:
        await delimiter.release()  # last, so that its failure does not fail the statement


async def _announce(state: TableState, session: ServerSession, version: int) -> None:
    """Make concurrent partition commands on the source retry."""
    try:
        await session.multi_checked([Set(state.znodes.table.alter_partition_version, b"", version)])
    except MultiFailed as failure:
        if isinstance(failure.error, BadVersion):
            raise CannotAssignAlter(
                f"Another partition command is running on {state.full_name}: try again"
            ) from failure
        raise failure.error from failure


async def _bring_in(source: TableState, destination: TableState, session: ServerSession, moved: PartName) -> Logged:
    partition_id = moved.partition_id
    for _ in range(TRIES):
        destination.writable_session()
        _, alter_stat = await session.get(destination.znodes.table.alter_partition_version)
        copied = CopiedParts(destination, session, source, moved)
        try:
            parts = [part for part in active_parts(source, partition_id) if moved.contains(part.name)]
            await copied.copy(parts, once=False)
            entry = await copied.commit(nothing_to_drop(partition_id), None, alter_stat.version)
        finally:
            await copied.give_up()
        if entry is not None:
            return entry
    raise too_many_tries(destination)


async def _drop(
    state: TableState, session: ServerSession, drop_range: PartName, delimiter: BlockNumberLock
) -> Logged:
    log = state.znodes.table.log
    entry = LogEntry(
        type=EntryType.DROP_RANGE,
        create_time=int(state.now()),
        source_replica=state.znodes.name,
        new_part=drop_range,
    )
    create = Create(f"{log}/log-", entry.to_text().encode(), sequential=True)
    try:
        results = await session.multi([create, Set(log, b""), Delete(delimiter.path)])
    except CoordinationError as problem:
        raise KeeperException(
            f"The parts are in the destination table but other replicas may still have them in {state.full_name}: "
            f"drop partition {drop_range.partition_id} there, and do not repeat the move ({problem})"
        ) from problem
    return Logged.made(entry, results[0])
