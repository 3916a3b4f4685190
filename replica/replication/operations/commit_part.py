"""Make a part count that was fetched or made from other parts: publish, compare, register, activate.

ClickHouse: StorageReplicatedMergeTree.cpp, `checkPartChecksumsAndCommit`. The first replica that registers a
part defines what it holds; every later one must bring equal content.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from coordinator.api import (
    CheckNotExists,
    CoordinationError,
    Create,
    Delete,
    MultiFailed,
    NodeExists,
    Operation,
    SessionLost,
)
from replica.api.errors import ClickHouseError, NoReplicaHasPart
from replica.protocol.part_name import PartName
from replica.replication.keeper.session import ServerSession
from replica.replication.quorum.insert_quorum import failed_path
from replica.replication.state.replicated import TableState
from replica.storage.parts.checksums import PartHeader, compare
from replica.storage.parts.part_store import StoredPart, TemporaryPart
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.environment import shuffled


async def commit_part(
    state: TableState, session: ServerSession, temporary: TemporaryPart, name: PartName, *, has_quorum: bool = False
) -> None:
    """Register the part under this replica and let it count; one that `has_quorum` only if that has not failed.

    Raises ChecksumDoesntMatch when a replica has registered other content under that name, NoReplicaHasPart when it
    has failed its quorum, and CoordinationError; the part has then left the disk again, unless the session was lost:
    then the next one settles it. A cancellation waits until that is so.
    """
    not_failed = [CheckNotExists(failed_path(state.znodes.table, name))] if has_quorum else []
    await to_the_end(_commit(state, session, [(temporary, name)], None, not_failed))


async def commit_parts(
    state: TableState,
    session: ServerSession,
    parts: Sequence[tuple[TemporaryPart, PartName]],
    instead_of: PartName | None = None,
) -> None:
    """Register several parts in one multi and let them count from one moment on, as `commit_part`.

    `instead_of` is a range: what it contains counts no more from that moment on.
    """
    await to_the_end(_commit(state, session, parts, instead_of))


async def _commit(
    state: TableState,
    session: ServerSession,
    parts: Sequence[tuple[TemporaryPart, PartName]],
    instead_of: PartName | None,
    not_failed: Sequence[CheckNotExists] = (),
) -> None:
    published = await publish_all(state, parts)
    try:
        await _register(state, session, [(part.name, part.header) for part in published], not_failed)
    except SessionLost:
        for part in published:
            state.unsettled_parts.add(part.name)
        raise
    except (ClickHouseError, CoordinationError):
        await withdraw_all(state, parts)
        raise
    activate_all(state, published, instead_of)


async def publish_all(state: TableState, parts: Sequence[tuple[TemporaryPart, PartName]]) -> list[StoredPart]:
    """Give the parts their names, pre-active. When one cannot have it, none remains on the disk."""
    published: list[StoredPart] = []
    try:
        for temporary, name in parts:
            published.append(await state.store.publish(temporary, name, state.now()))
    except (ClickHouseError, OSError):
        await withdraw_all(state, parts[: len(published)])
        for temporary, _ in parts[len(published) :]:
            await state.store.discard(temporary)
        raise
    return published


async def withdraw_all(state: TableState, parts: Sequence[tuple[TemporaryPart, PartName]]) -> None:
    """Remove parts that were published and will not be committed."""
    for temporary, name in parts:
        part = state.store.pre_active(name)
        assert part is not None
        await state.store.discard(await state.store.withdraw(part, temporary.image))


def activate_all(state: TableState, parts: Iterable[StoredPart], instead_of: PartName | None) -> None:
    """Let the parts count, and what the range contains count no more, at once."""
    for part in parts:
        state.activate(part)
    if instead_of is not None:
        state.store.drop(instead_of)


async def _register(
    state: TableState,
    session: ServerSession,
    parts: Sequence[tuple[PartName, PartHeader]],
    not_failed: Sequence[CheckNotExists],
) -> None:
    while True:
        operations = [each for name, header in parts for each in await _registration(state, session, name, header)]
        if not operations:
            return
        if len(parts) > 1 and session.spare_bytes(operations) < 0:
            # A REPLACE_RANGE entry fixes the checksums of its parts, so `nobody_has` can be left out. The rest is
            # smaller than the multi that wrote the entry.
            operations = [each for each in operations if isinstance(each, Create) and each.data]
        try:
            await session.multi_checked([*not_failed, *operations])
            return
        except MultiFailed as failure:
            if failure.index < len(not_failed):
                raise NoReplicaHasPart("The part failed its quorum during the fetch") from failure
            if not isinstance(failure.error, NodeExists):
                raise failure.error from failure
            # It was registered meanwhile, by another replica or by an earlier try whose answer was lost.


async def _registration(
    state: TableState, session: ServerSession, name: PartName, header: PartHeader
) -> list[Operation]:
    """The operations that register the part; none when an earlier try has already done it."""
    found = await state.replicas.read(session, lambda replica: [replica.part(str(name))])
    replicas = list(found)
    holders = [(replica, znode[0]) for replica, (znode,) in found.items() if znode is not None]
    for replica, value in shuffled(state.environment.chance, "compare part", holders):
        compare(header, PartHeader.parse(value))
        if replica == state.znodes.name:
            return []
        return [Create(state.znodes.part(str(name)), header.to_bytes())]
    return [*nobody_has(state, replicas, name), Create(state.znodes.part(str(name)), header.to_bytes())]


def nobody_has(state: TableState, replicas: list[str], name: PartName) -> list[Operation]:
    """Operations that fail when some replica registers the part first: a create and a delete under each."""
    pairs: list[Operation] = []
    for replica in replicas:
        path = state.znodes.table.replica(replica).part(str(name))
        pairs += [Create(path), Delete(path)]
    return pairs
