"""Recover a lost replica, or fill a new one, by cloning another replica's log pointer, queue and list of parts.

Such a replica cannot catch up from the log, because the entries that it needs may have been trimmed. Cloning copies
no data: it queues a fetch for each of the source's parts. `is_lost` is cleared last, so an interrupted clone starts
again.

ClickHouse: StorageReplicatedMergeTree.cpp, `cloneReplicaIfNeeded`, `cloneReplica`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from coordinator.api import BadVersion, Check, Create, Delete, MultiFailed, NoNode, Operation, Set
from replica.api.errors import AllReplicasLost, ReplicaStatusChanged
from replica.protocol.log_entry import PART_PRODUCING_TYPES, EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import ReplicaZnodes, sequence_number
from replica.replication.keeper.batches import batches
from replica.replication.keeper.entry_znode import read_entry
from replica.replication.keeper.session import ServerSession
from replica.replication.membership.restoration import has_waiting_parts
from replica.replication.mutations.finalisation import reset_progress
from replica.replication.operations.alter_metadata import clone_metadata
from replica.replication.quorum.confirm import required_quorums
from replica.replication.quorum.failure import failed_parts
from replica.replication.state.replicated import TableState
from replica.storage.parts.checksums import PartHeader
from replica.storage.parts.part_store import PartState


@dataclass(frozen=True, slots=True)
class _Source:
    """The replica to clone, with its queue at one moment, and the version at which its `is_lost` was 0."""

    znodes: ReplicaZnodes
    is_lost_version: int
    queue: list[tuple[str, LogEntry]]


async def clone_if_lost(state: TableState, session: ServerSession) -> None:
    """Clone the most advanced replica and set `is_lost` to 0, unless it is 0 already.

    Raises AllReplicasLost, CoordinationError, and ReplicaStatusChanged if the source became lost. The replica then
    stays lost, and the call can be repeated.
    """
    znodes = state.znodes
    try:
        value, _ = await session.get(znodes.is_lost)
    except NoNode:
        await session.create(znodes.is_lost, b"0")
        return
    if value == b"0":
        return
    source = await _most_advanced(session, znodes)
    await reset_progress(state, session)
    await _empty_queue(session, znodes)
    snapshot = await _take_over_pointer(state, session, source)
    await clone_metadata(state, session, source)
    await _take_over_parts(state, session, snapshot)
    await session.multi_checked([Set(znodes.is_lost, b"0")])


async def _most_advanced(session: ServerSession, znodes: ReplicaZnodes) -> ReplicaZnodes:
    """Return the replica, active or not, with the fewest entries left to copy and execute. Lost ones are skipped."""
    table = znodes.table
    log_names = await session.children(table.log)
    past_log = sequence_number(log_names[-1]) + 1 if log_names else 0
    best: ReplicaZnodes | None = None
    least = 0
    for name in await session.children(table.replicas):
        candidate = table.replica(name)
        if name == znodes.name:
            continue
        is_lost, pointer = await session.get_many([candidate.is_lost, candidate.log_pointer])
        if is_lost is None or is_lost[0] != b"0" or pointer is None:
            continue
        to_do = past_log - int(pointer[0] or b"0") + len(await session.children(candidate.queue))
        if best is None or to_do < least:
            best, least = candidate, to_do
    if best is None:
        raise AllReplicasLost(
            f"All replicas of {table.root} are lost, so there is none to clone. Choose the one with the best data "
            f"and set its is_lost znode (such as {znodes.is_lost}) to 0; the others will clone it"
        )
    return best


async def _empty_queue(session: ServerSession, znodes: ReplicaZnodes) -> None:
    for name in await session.children(znodes.queue):
        await session.delete(znodes.queue_entry(name))


async def _take_over_pointer(state: TableState, session: ServerSession, source: ReplicaZnodes) -> _Source:
    """Copy the source's log pointer, and return the queue that it had at that pointer.

    If the source pulled entries between the two reads, the check of the pointer's version fails, and both are
    repeated.
    """
    znodes = state.znodes
    while True:
        is_lost, is_lost_stat = await session.get(source.is_lost)
        if is_lost != b"0":
            raise ReplicaStatusChanged(f"Replica {source.root} became lost while it was being cloned")
        pointer, pointer_stat = await session.get(source.log_pointer)
        names = await session.children(source.queue)
        operations: list[Operation] = [
            Set(znodes.log_pointer, pointer),
            Check(source.is_lost, is_lost_stat.version),
            Check(source.log_pointer, pointer_stat.version),
        ]
        try:
            await session.multi_checked(operations)
        except MultiFailed as failure:
            if isinstance(failure.error, BadVersion):
                continue
            raise failure.error from failure
        queue = []
        for name, answer in zip(names, await session.get_many([source.queue_entry(n) for n in names]), strict=True):
            if answer is not None:
                queue.append((name, read_entry(source.queue_entry(name), *answer, state.structure.settings)))
        return _Source(source, is_lost_stat.version, queue)


async def _take_over_parts(state: TableState, session: ServerSession, source: _Source) -> None:
    znodes = state.znodes
    drop_ranges = [
        e.drop_range for _, e in source.queue if e.drop_range is not None and e.drop_range.is_fake_drop_range
    ]
    wanted = PartSet()
    for name in await session.children(source.znodes.parts):
        wanted.add(PartName.parse(name))
    for entry in _fetches(source.queue):
        if entry.new_part is not None and not _covered(entry.new_part, drop_ranges):
            wanted.add(entry.new_part)
    await _check_not_lost(session, source)
    await _leave_unknown_parts(state, session, {*wanted, *_results(source.queue)})
    # A pending quorum may need this replica, so unlike in ClickHouse the part's fetch carries the quorum.
    quorums = await required_quorums(session, znodes.table)
    # Read second: a quorum that is no longer pending was reached or is listed here.
    # The source may not know yet that it has failed.
    failed = {part for _, part in await failed_parts(session, znodes.table)}
    is_restoring = await has_waiting_parts(state)
    entries = [
        await _fetch_entry(session, source, part, quorums.get(part, 0), is_restoring=is_restoring)
        for part in wanted
        if part not in failed and not _covered(part, drop_ranges)
    ]
    for _, entry in source.queue:
        result = entry.new_part
        is_settled = result is not None and (
            _covered(result, drop_ranges)
            or (entry.type in PART_PRODUCING_TYPES and wanted.containing(result) is not None)
        )
        if entry.type is not EntryType.GET_PART and not is_settled:
            entries.append(entry)
    await _in_batches(
        session,
        [Create(f"{znodes.queue}/queue-", entry.to_text().encode(), sequential=True) for entry in entries],
    )


async def _leave_unknown_parts(state: TableState, session: ServerSession, known: Collection[PartName]) -> None:
    """Unregister and detach the parts that the source neither has nor will make: they may have been dropped.

    A registered part was committed, even if its insert does not know that yet. Record this now, before the evidence
    is removed: its rows are in the source's parts or were dropped, and must not be inserted again.
    """
    registered = [PartName.parse(name) for name in await session.children(state.znodes.parts)]
    for name in registered:
        if (part := state.store.pre_active(name)) is not None:
            state.activate(part)
    unknown = [str(name) for name in registered if name not in known]
    await _in_batches(session, [Delete(state.znodes.part(name)) for name in unknown])
    for part in state.store.parts():
        if part.name in known or part.state is PartState.PRE_ACTIVE:
            continue
        if state.structure.settings.detach_old_local_parts_when_cloning_replica:
            await state.store.detach(part, "clone")
        else:
            await state.store.delete(part)


async def _in_batches(session: ServerSession, operations: Sequence[Operation]) -> None:
    for batch in batches(session, operations, lambda operation: [operation]):
        try:
            await session.multi_checked(batch)
        except MultiFailed as failure:
            raise failure.error from failure


def _results(queue: Iterable[tuple[str, LogEntry]]) -> list[PartName]:
    """Return the parts that the entries other than fetches will produce. A local part of that name is the same."""
    others = [entry for _, entry in queue if entry.type is not EntryType.GET_PART]
    return [part for entry in others for part in entry.virtual_parts]


def _fetches(queue: Iterable[tuple[str, LogEntry]]) -> list[LogEntry]:
    return [entry for _, entry in queue if entry.type is EntryType.GET_PART]


def _covered(part: PartName, ranges: Iterable[PartName]) -> bool:
    return any(each.contains(part) and each != part for each in ranges)


async def _check_not_lost(session: ServerSession, source: _Source) -> None:
    try:
        await session.multi([Check(source.znodes.is_lost, source.is_lost_version)])
    except MultiFailed as failure:
        raise ReplicaStatusChanged(f"Replica {source.znodes.root} changed while it was being cloned") from failure


async def _fetch_entry(
    session: ServerSession, source: _Source, part: PartName, quorum: int, *, is_restoring: bool
) -> LogEntry:
    """Return the entry that gets a part: GET_PART, or ATTACH_PART for a replica that is being restored.

    That one probably has the part in `detached/`. Only a fetch counts toward a quorum, so such a part is always
    fetched.
    """
    [znode] = await session.get_many([source.znodes.part(str(part))])
    created = 0 if znode is None else znode[1].ctime // 1000
    if is_restoring and znode is not None and znode[0] and not quorum:
        checksum = PartHeader.parse(znode[0]).total
        return LogEntry(type=EntryType.ATTACH_PART, create_time=created, new_part=part, part_checksum=checksum)
    return LogEntry(type=EntryType.GET_PART, create_time=created, new_part=part, quorum=quorum)
