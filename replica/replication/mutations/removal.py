"""Remove a replicated table's mutations.

ClickHouse: StorageReplicatedMergeTree.cpp, `killMutation`; ReplicatedMergeTreeCleanupThread.cpp, `clearOldMutations`.
"""

from __future__ import annotations

from contextlib import suppress

from coordinator.api import BadVersion, Check, Delete, MultiFailed, NoNode
from replica.replication.keeper.batches import delete_batches
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.loading import load_mutations
from replica.replication.state.replicated import TableState


async def kill_mutation(state: TableState, mutation_id: str) -> bool:
    """Return whether it was known. Its MUTATE_PART entries still run, with the commands of the other mutations."""
    session = state.writable_session()
    if state.mutations.get(mutation_id) is None:
        return False
    with suppress(NoNode):
        await session.delete(state.znodes.table.mutation(mutation_id))
    await load_mutations(state, session)
    return True


async def remove_old_mutations(state: TableState, session: ServerSession) -> None:
    """Of the mutations that every replica has finished, keep the last `finished_mutations_to_keep`."""
    table, keep = state.znodes.table, state.structure.settings.finished_mutations_to_keep
    if not 0 < keep < sum(each.is_done for each in state.mutations):
        return
    _, stat = await session.get(table.replicas)
    paths = [table.replica(name).mutation_pointer for name in await session.children(table.replicas)]
    slowest = min((found[0] if found else b"" for found in await session.get_many(paths)), default=b"")
    old = [table.mutation(each.id) for each in state.mutations if each.id.encode() <= slowest][:-keep]
    no_new_replica = Check(table.replicas, stat.version)
    try:
        for batch in delete_batches(session, old, [no_new_replica]):
            await session.multi_checked([*map(Delete, batch), no_new_replica])
    except MultiFailed as failure:
        if not isinstance(failure.error, NoNode | BadVersion):
            raise failure.error from failure
