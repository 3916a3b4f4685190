"""DROP and DETACH PARTITION, TRUNCATE: a range is written into the log for each partition that has blocks.

ClickHouse: StorageReplicatedMergeTree.cpp, `dropAllPartsInPartitions`.
"""

from __future__ import annotations

from functools import partial

from coordinator.api import BadVersion, Create, Delete, MultiFailed, Operation, Set
from replica.api.commands import DropPartition
from replica.api.errors import CannotAssignAlter
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.replication.keeper.batches import batches
from replica.replication.keeper.block_number import LAST_BLOCK_NUMBER, BlockNumberLock, last_lock_path, release_all
from replica.replication.keeper.metadata_transaction import commit_with_table
from replica.replication.keeper.session import ServerSession
from replica.replication.partition_commands.logged import Logged, check_alter_sync, wait_until_done
from replica.replication.partition_commands.meant_partition import meant_partition
from replica.replication.partition_commands.range_to_drop import clear_range
from replica.replication.state.replicated import TableState
from replica.storage.runtime.cancellation import to_the_end

TRIES = 1000
"""The limit on attempts when another statement changes whole partitions concurrently."""


async def drop_partition(state: TableState, command: DropPartition) -> None:
    """Write the entries and wait for them. Partitions that do not fit in one multi are dropped in several.

    Raises TableIsReadOnly, CannotAssignAlter, what `clear_range` and `wait_until_done` raise, and CoordinationError.
    """
    check_alter_sync(command.alter_sync)
    meant = await meant_partition(state, command.partition, command.partition_id)
    session, table = state.writable_session(), state.znodes.table
    partitions = await session.children(table.block_numbers) if meant is None else [meant]
    versions = [Set(table.alter_partition_version, b""), Set(table.log, b"")]
    logged: list[Logged] = []
    for batch in batches(session, partitions, partial(_largest_operations, state), versions, max_items=None):
        logged += await _log_drops(state, batch, command.detach)
    await wait_until_done(state, logged, command.alter_sync, command.inactive_timeout)


def _largest_operations(state: TableState, partition_id: str) -> list[Operation]:
    """Return an upper bound of what one partition adds to the multi."""
    entry = _entry(state, PartName.drop_range(partition_id, LAST_BLOCK_NUMBER), detach=True)
    return [_create(state, entry), Delete(last_lock_path(state.znodes.table, partition_id))]


async def _log_drops(state: TableState, partitions: list[str], detach: bool) -> list[Logged]:
    for _ in range(TRIES):
        entries = await _write_entries(state, state.writable_session(), partitions, detach)
        if entries is not None:
            return entries
    raise too_many_tries(state)


def too_many_tries(state: TableState) -> CannotAssignAlter:
    return CannotAssignAlter(
        f"Concurrent partition commands keep changing {state.full_name}: gave up after {TRIES} attempts"
    )


async def _write_entries(
    state: TableState, session: ServerSession, partitions: list[str], detach: bool
) -> list[Logged] | None:
    """What is in the log now; None when another statement was quicker."""
    table = state.znodes.table
    _, alter_stat = await session.get(table.alter_partition_version)
    locks: list[BlockNumberLock] = []
    entries: list[LogEntry] = []
    operations: list[Operation] = []
    try:
        for partition_id in partitions:
            locks.append(lock := await state.block_numbers.allocate_delimiter(session, partition_id))
            if lock.number == 0:
                continue  # there has never been anything
            entry = _entry(state, PartName.drop_range(partition_id, lock.number - 1), detach)
            entries.append(entry)
            operations += [_create(state, entry), Delete(lock.path)]
        if not entries:
            return []
        await clear_range(state, session, *(entry.new_part for entry in entries if entry.new_part))
        operations += [Set(table.alter_partition_version, b"", alter_stat.version), Set(table.log, b"")]
        results = await commit_with_table(session, operations)
        locks = [lock for lock in locks if lock.number == 0]
        return [Logged.made(entry, result) for entry, result in zip(entries, results[::2], strict=False)]
    except MultiFailed as failure:
        if isinstance(failure.error, BadVersion):
            return None
        raise failure.error from failure
    finally:
        await to_the_end(release_all(locks))


def _entry(state: TableState, drop_range: PartName, detach: bool) -> LogEntry:
    return LogEntry(
        type=EntryType.DROP_RANGE,
        create_time=int(state.now()),
        source_replica=state.znodes.name,
        new_part=drop_range,
        is_detach=detach,
    )


def _create(state: TableState, entry: LogEntry) -> Create:
    return Create(f"{state.znodes.table.log}/log-", entry.to_text().encode(), sequential=True)
