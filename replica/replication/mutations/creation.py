"""Record a mutation of a replicated table.

ClickHouse: StorageReplicatedMergeTree.cpp, `mutate` and `allocateBlockNumbersInAffectedPartitions`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress

from coordinator.api import (
    BadVersion,
    Check,
    Create,
    MultiFailed,
    NoNode,
    Operation,
    Result,
    SessionLost,
    Set,
)
from replica.api.errors import KeeperException
from replica.protocol.mutation_entry import MutationEntry
from replica.protocol.znodes import TableZnodes, sequence_number
from replica.replication.keeper.batches import batches
from replica.replication.keeper.block_number import BlockNumberLock, release_all
from replica.replication.keeper.metadata_transaction import commit_with_table
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.commands import unknown_status
from replica.replication.state.replicated import TableState
from replica.storage.runtime.cancellation import to_the_end

Locks = dict[str, BlockNumberLock]


async def create_mutation(
    state: TableState, commands: str, partitions: Sequence[str] | None, unaffected: Collection[str] = ()
) -> str:
    """Return the new mutation's id. Raises TableIsReadOnly and KeeperException, which says if it may exist."""
    session = state.writable_session()
    with suppress(SessionLost):
        while True:
            async with mutation_operations(state, session, commands, partitions, unaffected=unaffected) as operations:
                try:
                    return mutation_id((await to_the_end(commit_with_table(session, operations)))[-1])
                except MultiFailed as failure:
                    if not isinstance(failure.error, BadVersion):
                        raise failure.error from failure
                except SessionLost as lost:
                    raise KeeperException(unknown_status(state.full_name, commands, str(lost))) from lost
    raise KeeperException(f"The mutation of {state.full_name} was not created: the session was lost. Try again")


def mutation_id(result: Result) -> str:
    """Return the id, given the result of the last of `mutation_operations`."""
    return str(result).rpartition("/")[2]


@asynccontextmanager
async def mutation_operations(
    state: TableState,
    session: ServerSession,
    commands: str,
    partitions: Sequence[str] | None = None,
    alter_version: int = -1,
    unaffected: Collection[str] = (),
) -> AsyncIterator[list[Operation]]:
    """Lock a block number in each partition, and yield the two operations that add the entry.

    Without `partitions`, those are all but `unaffected`, including any that this replica has not seen yet.

    Commit inside the `with` block, with `to_the_end`. The first fails with BadVersion if another mutation came
    first; start again then. So a higher id has a higher block number in every partition.
    """
    table = state.znodes.table
    _, stat = await session.get(table.mutations)
    locks: Locks = {}
    try:
        if partitions is None:
            await to_the_end(_lock_all_partitions(session, table, locks, unaffected))
        for partition in partitions or ():
            locks[partition] = await state.block_numbers.allocate_delimiter(session, partition)
        numbers = {partition: lock.number for partition, lock in locks.items()}
        entry = MutationEntry(int(state.now()), commands, numbers, state.znodes.name, alter_version)
        yield [Set(table.mutations, b"", stat.version), Create(table.mutation(""), entry.to_znode(), sequential=True)]
    finally:
        await to_the_end(release_all(locks.values()))


async def _lock_all_partitions(
    session: ServerSession, table: TableZnodes, locks: Locks, unaffected: Collection[str]
) -> None:
    def lock(partition: str) -> Create:
        prefix = f"{table.partition(partition)}/block-"
        return Create(prefix, table.other_lock_value.encode(), ephemeral=True, sequential=True)

    await session.sync(table.block_numbers)
    while True:
        _, stat = await session.get(table.block_numbers)
        missing = [
            name
            for name in await session.children(table.block_numbers)
            if name not in locks and name not in unaffected
        ]
        no_new_partition = Check(table.block_numbers, stat.version)
        try:
            for batch in batches(session, missing, lambda name: [lock(name)], [no_new_partition], None):
                paths = map(str, await session.multi([*map(lock, batch), no_new_partition]))
                for name, path in zip(batch, paths, strict=False):
                    locks[name] = BlockNumberLock(sequence_number(path), path, session)
            return
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion | NoNode):  # a partition was created or forgotten
                raise failure.error from failure
