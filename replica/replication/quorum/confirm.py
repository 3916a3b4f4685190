"""A replica that has a part which waits for its quorum says so; who completes the number ends the wait.

ClickHouse: StorageReplicatedMergeTree.cpp, `updateQuorum`. What it does not do: the last word, that enough replicas
have the part, is spoken here only if each of them has it at that very moment, by checks in the same multi. A name
whose part has gone meanwhile (it was broken, say) leaves the status, and comes again with the part.
"""

from __future__ import annotations

from collections.abc import Collection

from coordinator.api import BadVersion, Check, MultiFailed, NodeExists, NoNode, Operation
from replica.protocol.part_name import PartName
from replica.protocol.znodes import ReplicaZnodes, TableZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.quorum.insert_quorum import status_path
from replica.replication.quorum.pending import pending_quorum
from replica.replication.quorum.status import QuorumStatus
from replica.replication.state.replicated import TableState
from replica.storage.parts.part_store import PartState


async def confirm_fetched(state: TableState, session: ServerSession, wanted: PartName, fetched: PartName) -> None:
    """After the commit of a fetch: the wanted part has one more holder, and so has each that the fetched one covers.

    Raises CoordinationError.
    """
    waiting = await parallel_quorum_parts(session, state.znodes.table)
    for part in [wanted, *(each for each in waiting if each != wanted and fetched.contains(each))]:
        await _confirm(state, session, part)


async def confirm_own_parts(state: TableState, session: ServerSession) -> None:
    """At the beginning of a session: the last one may have been lost between a commit and its confirmation."""
    table = state.znodes.table
    for part in await parallel_quorum_parts(session, state.znodes.table):
        await _confirm(state, session, part)
    if (waiting := await sequential_quorum_part(session, table)) is not None:
        await _confirm(state, session, waiting)


async def sequential_quorum_part(session: ServerSession, table: TableZnodes) -> PartName | None:
    """The part that waits for its sequential quorum now; there is one at most."""
    try:
        value, _ = await session.get(table.quorum_status)
    except NoNode:
        return None
    return QuorumStatus.parse(value).part


async def required_quorum(session: ServerSession, table: TableZnodes, part: PartName) -> int:
    """How many replicas must have a part that waits for its quorum now; 0 for any other part."""
    pending = await pending_quorum(session, table, part)
    return 0 if pending is None else pending.status.required


async def required_quorums(session: ServerSession, table: TableZnodes) -> dict[PartName, int]:
    """All parts that wait for their quorum now, and how many replicas must have each."""
    parallel = await parallel_quorum_parts(session, table)
    paths = [table.quorum_status, *(status_path(table, part, parallel=True) for part in parallel)]
    found = [QuorumStatus.parse(answer[0]) for answer in await session.get_many(paths) if answer is not None]
    return {status.part: status.required for status in found}


async def parallel_quorum_parts(session: ServerSession, table: TableZnodes) -> list[PartName]:
    """The parts that wait for parallel quorums now."""
    try:
        names = await session.children(table.quorum_parallel)
    except NoNode:
        return []  # the table is as old as releases without parallel quorums
    return [part for part in map(PartName.try_parse, names) if part is not None]


async def _confirm(state: TableState, session: ServerSession, part: PartName) -> None:
    """Put this replica into the status of the part, if it has one; end the wait if that is enough."""
    unregistered: set[PartName] = set()
    while (held := _held(state, part, unregistered)) is not None:
        pending = await pending_quorum(session, state.znodes.table, part)
        if pending is None:
            return
        own = Check(state.znodes.part(str(held)))
        checks, status = await _verified(state, session, pending.status.having(state.znodes.name))
        try:
            if status.is_reached:
                await session.multi([own, *checks, *pending.reached()])
            else:
                await session.multi([own, *pending.going_on(status)])
            return
        except MultiFailed as failure:
            if failure.index == 0:
                unregistered.add(held)
            elif isinstance(failure.error, NodeExists):
                return  # the quorum has failed
            elif not isinstance(failure.error, BadVersion | NoNode):
                raise failure.error from failure


def _held(state: TableState, part: PartName, unregistered: Collection[PartName]) -> PartName | None:
    """Return a part on this disk that is or covers `part` and may be registered.

    Pre-active parts count: one whose commit lost its response is activated later, and no fetch then confirms it.
    """
    active = state.store.active_containing(part)
    if active is not None and active.name not in unregistered:
        return active.name
    pre_active = (stored.name for stored in state.store.parts() if stored.state is PartState.PRE_ACTIVE)
    return next((name for name in pre_active if name.contains(part) and name not in unregistered), None)


async def _verified(
    state: TableState, session: ServerSession, status: QuorumStatus
) -> tuple[list[Operation], QuorumStatus]:
    """The status with those names only whose replicas have the part, and checks of all these but this replica's."""
    checks: list[Operation] = []
    holders = [state.znodes.name]
    for name in sorted(status.replicas - {state.znodes.name}):
        replica = state.znodes.table.replica(name)
        held = await _registered(session, replica, status.part)
        if held is not None:
            checks.append(Check(replica.part(held)))
            holders.append(name)
    return checks, QuorumStatus(status.part, status.required, frozenset(holders))


async def _registered(session: ServerSession, replica: ReplicaZnodes, part: PartName) -> str | None:
    """Return the name of the replica's registered part that is or covers `part`."""
    if await session.exists(replica.part(str(part))) is not None:
        return str(part)
    try:
        names = await session.children(replica.parts)
    except NoNode:
        return None
    return next((name for name in names if (each := PartName.try_parse(name)) and each.contains(part)), None)
