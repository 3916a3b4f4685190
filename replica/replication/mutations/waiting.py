"""Wait for a mutation as `mutations_sync` says.

ClickHouse: StorageReplicatedMergeTree.cpp, `waitMutationToFinishOnReplicas`; MergeTreeMutationStatus.cpp.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from coordinator.api import NoNode, SessionLost, Watch
from replica.api.errors import KeeperException, TimeoutExceeded, Unfinished
from replica.protocol.znodes import ReplicaZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.loading import load_mutations
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable

_LONGEST_WAIT_SECONDS = 600.0
_POLL_SECONDS = 1.0
_CONTINUES = "It continues in the background, so do not repeat it; see system.mutations"


async def wait_for_mutation(table: StoredTable, mutation_id: str, sync: int) -> None:
    """Wait for no replica (0), this one (1), all (2) or all active ones (3). It is in system.mutations afterwards.

    Raises Unfinished if the mutation fails or is killed or a replica is inactive, KeeperException if the session
    ends, and TimeoutExceeded.
    """
    try:
        async with asyncio.timeout(_LONGEST_WAIT_SECONDS):
            if isinstance(table, TableState):
                await load_mutations(table, table.waiting_session())
            if sync:
                await _wait_locally(table, mutation_id)
            if sync > 1 and isinstance(table, TableState):
                await _wait_for_others(table, mutation_id, skip_inactive=sync == 3)
    except SessionLost:
        if sync:
            raise KeeperException(f"The session ended during mutation {mutation_id}. {_CONTINUES}") from None
    except TimeoutError:
        raise TimeoutExceeded(
            f"Mutation {mutation_id} is not finished after {_LONGEST_WAIT_SECONDS:g} s. {_CONTINUES}"
        ) from None


async def _wait_locally(table: StoredTable, mutation_id: str) -> None:
    session = table.waiting_session() if isinstance(table, TableState) else None
    await table.reach_wait()
    mutation = table.mutations.get(mutation_id)
    while mutation is None or not mutation.is_done:
        if mutation is None or table.mutations.get(mutation_id) is None:
            raise _killed(mutation_id)
        for other in table.mutations.unfinished():  # an earlier mutation that fails blocks this one
            if (failure := table.failure_of(other)) and mutation.is_pending_for(failure.part):
                raise Unfinished(
                    f"Exception happened during execution of mutation '{other.id}' with part '{failure.part}' "
                    f"reason: '{failure.reason}'. It is retried until it succeeds or KILL MUTATION removes it"
                )
        table.requests.check()
        await table.mutations.wait(_POLL_SECONDS)
        if session is not None and not session.alive:
            raise SessionLost("the session ended")


async def _wait_for_others(state: TableState, mutation_id: str, *, skip_inactive: bool) -> None:
    session, table = state.waiting_session(), state.znodes.table
    others = [name for name in await session.children(table.replicas) if name != state.znodes.name]
    for name in others:
        await state.reach_wait(table.replica(name))
    inactive = [name for name in others if not await _wait_for_pointer(session, table.replica(name), mutation_id)]
    if inactive and not skip_inactive:
        raise Unfinished(
            f"Mutation {mutation_id} is not finished because some replicas are inactive: {', '.join(inactive)}. "
            + _CONTINUES
        )


async def _wait_for_pointer(session: ServerSession, replica: ReplicaZnodes, mutation_id: str) -> bool:
    """Return False if the replica is inactive and has not finished."""
    while True:
        change = Watch()
        exists = await session.exists(replica.table.mutation(mutation_id))  # first: cleanup follows the pointers
        try:
            pointer, _ = await session.get(replica.mutation_pointer, change)
        except NoNode:
            return True  # the replica was dropped
        if pointer >= mutation_id.encode():
            return True
        if exists is None:
            raise _killed(mutation_id)
        if await session.exists(replica.is_active) is None:
            return False
        with suppress(TimeoutError):
            async with asyncio.timeout(_POLL_SECONDS):
                await change.wait()


def _killed(mutation_id: str) -> Unfinished:
    return Unfinished(f"Mutation {mutation_id} was killed. Parts that it has already changed stay changed")
