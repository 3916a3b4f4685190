"""The parts that a SELECT with `select_sequential_consistency` reads.

ClickHouse: StorageReplicatedMergeTree.cpp, `getMaxAddedBlocks`. Only the last quorum part of each partition must be
on the replica, and it alone limits the read. Parallel quorums leave nothing behind that a reader could go by.
"""

from __future__ import annotations

from collections.abc import Sequence

from coordinator.api import SessionLost
from replica.api.errors import ReplicaIsNotInQuorum
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.replication.quorum.confirm import sequential_quorum_part
from replica.replication.quorum.status import LastParts
from replica.replication.state.replicated import TableState
from replica.replication.state.scan import Readable


async def settled_parts(state: TableState) -> Readable:
    """Return a filter for the active parts that are `settled` now, or were merged from such parts.

    The status is read last, so that it knows of each active part. Raises ReplicaIsNotInQuorum and CoordinationError.
    """
    table, session = state.znodes.table, state.server.sessions.current
    if session is None:
        raise SessionLost("this server has no session")
    await session.sync(table.root)
    last = LastParts.parse((await session.get(table.quorum_last_part))[0])
    active = list(state.store.active)
    parts = settled(active, await sequential_quorum_part(session, table), last)
    return lambda later: sorted(set(filter(None, map(PartSet(later).containing, parts))))


def settled(active: Sequence[PartName], waiting: PartName | None, last: LastParts) -> list[PartName]:
    """Return the active parts up to the one in each partition that reached its quorum last.

    `waiting` is the part that waits for its quorum. Raises ReplicaIsNotInQuorum if a `last` part is not here yet.

    As in ClickHouse, acknowledged rows can be missing: those of an earlier part that has not been fetched, of a last
    part that was merged with later ones, and of a part with a greater number that reached its quorum earlier.
    """
    here = PartSet(active)
    limits = {} if waiting is None else {waiting.partition_id: waiting.max_block - 1}
    for partition_id, part in sorted(last.by_partition.items()):
        if here.containing(part) is None:
            raise ReplicaIsNotInQuorum(
                f"Replica doesn't have part '{part}' which was successfully written to quorum of other replicas. "
                "Send query to another replica or disable 'select_sequential_consistency' setting"
            )
        limits[partition_id] = part.max_block
    return [part for part in active if part.max_block <= limits.get(part.partition_id, part.max_block)]
