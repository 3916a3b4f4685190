"""A part that will not get its quorum: no active replica has it, so it is given up, and its rows may come again.

One multi decides that, and only a replica that waits for the part writes it; a replica that has the part detaches it
when it returns. ClickHouse: StorageReplicatedMergeTree.cpp, `executeFetch`; ReplicatedMergeTreeRestartingThread.cpp,
`removeFailedQuorumParts`.

The multi checks more than ClickHouse's. Each `host` has its version still, so no replica has returned; no replica
that is active has got the part meanwhile; and the log's version is still that of this queue, so no merge has taken
the part, for then its rows would come back with the merged one.
"""

from __future__ import annotations

import logging

from coordinator.api import Check, CheckNotExists, Delete, MultiFailed, Operation
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.batches import can_delete_with
from replica.replication.keeper.dedup_ids import ids_inside, remove_ids_inside
from replica.replication.keeper.session import ServerSession
from replica.replication.quorum.insert_quorum import failed_path
from replica.replication.quorum.pending import pending_quorum
from replica.replication.state.replicated import TableState

log = logging.getLogger(__name__)


async def give_up_quorum(state: TableState, session: ServerSession, entry: LogEntry) -> bool:
    """Mark the entry's part as failed if the active replicas cannot complete its quorum.

    False when there is nothing to decide, or after a concurrent change; retry later. Raises TableIsReadOnly, Aborted
    while the log may not be copied, and CoordinationError.
    """
    part = entry.new_part
    assert part is not None
    log_version = await state.puller().pull()
    if state.queue.virtual_parts.containing(part) != part:
        return False  # a merge has taken it, or it is to be dropped
    table = state.znodes.table
    pending = await pending_quorum(session, table, part)
    if pending is None:
        return False
    operations = [
        *await _everybody_without(state, session, part),
        Check(table.log, log_version),
        *pending.failed(),
    ]
    ids = [] if keeps_its_ids(entry) else await ids_inside(session, table, part)
    is_atomic = can_delete_with(session, ids, operations)
    try:
        await session.multi_checked([*operations, *map(Delete, ids)] if is_atomic else operations)
    except MultiFailed as failure:
        log.info("%s: cannot mark the quorum of part %s as failed: %s", state.full_name, part, failure)
        return False
    log.warning("%s: part %s has failed its quorum: no active replica has it", state.full_name, part)
    if not is_atomic:
        # After a crash here, `get_part` removes the rest.
        await remove_ids_inside(session, table, part)
    return True


def keeps_its_ids(entry: LogEntry) -> bool:
    """Return whether the part's ids outlive its failed quorum, so that a retry is dropped as a duplicate.

    ClickHouse removes only the id that the entry names, and that of an asynchronous insert names none. The entries of
    a clone, which have no source replica, fail quorums only in the model.
    """
    return bool(entry.source_replica) and not entry.block_id


async def _everybody_without(state: TableState, session: ServerSession, part: PartName) -> list[Operation]:
    """Checks that no active replica has the part, and that no other becomes active.

    The hosts are read first: a replica that becomes active writes its own in the same multi. One that has a bigger
    part has it of an entry in the log, which is in this queue as well.
    """
    table = state.znodes.table
    replicas = [table.replica(name) for name in await session.children(table.replicas)]
    hosts = await session.get_many([replica.host for replica in replicas])
    active = await session.get_many([replica.is_active for replica in replicas])
    return [
        *(Check(replica.host, found[1].version) for replica, found in zip(replicas, hosts, strict=True) if found),
        *(CheckNotExists(replica.part(str(part))) for replica, found in zip(replicas, active, strict=True) if found),
    ]


async def put_failed_parts_away(state: TableState, session: ServerSession) -> None:
    """At the beginning of a session: what the others have given up goes to `detached/noquorum_<part>`.

    The replica is active already: no further quorum of its parts can be marked as failed. Raises CoordinationError
    and OSError.
    """
    registered = await session.children(state.znodes.parts)
    for _, name in await failed_parts(session, state.znodes.table):
        if str(name) not in registered:
            continue
        part = state.store.get(name)
        if part is not None:
            log.warning("%s: part %s has failed its quorum, detaching it", state.full_name, name)
            await state.store.detach(part, "noquorum")
        await session.multi_checked([Delete(state.znodes.part(str(name)))])


async def failed_parts(session: ServerSession, table: TableZnodes) -> list[tuple[str, PartName]]:
    """All parts that were given up, each with the path of the znode that says so. Raises CoordinationError."""
    names = filter(None, map(PartName.try_parse, await session.children(table.quorum_failed_parts)))
    return [(failed_path(table, name), name) for name in names]
