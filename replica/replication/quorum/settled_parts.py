"""What a SELECT with `select_sequential_consistency` reads: nothing that could be undone, everything that is settled.

ClickHouse: StorageReplicatedMergeTree.cpp, `getMaxAddedBlocks`, where a replica that has the last part is believed to
have those before it; here its queue is asked, too. Parallel quorums leave nothing behind that a reader could go by.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from replica.api.errors import Aborted, ReplicaIsNotInQuorum, TableIsReadOnly
from replica.protocol.log_entry import INSERT_TYPES
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.replication.quorum.confirm import sequential_quorum_part
from replica.replication.quorum.status import LastParts
from replica.replication.state.replicated import TableState
from replica.replication.state.scan import Readable

_WHAT_TO_DO = "Send query to another replica or disable 'select_sequential_consistency' setting"


async def settled_parts(state: TableState) -> Readable:
    """Return a filter for the active parts that are `settled` now, or were merged from such parts.

    In this order: the log has all parts up to the last ones, and the status knows of each part that is active.
    Raises ReplicaIsNotInQuorum and CoordinationError.
    """
    table = state.znodes.table
    try:
        session = state.writable_session()
        await session.sync(table.root)
        last = LastParts.parse((await session.get(table.quorum_last_part))[0])
        await state.puller().pull()
    except (TableIsReadOnly, Aborted) as problem:
        raise ReplicaIsNotInQuorum(f"Replica may lack parts: {problem.message}. {_WHAT_TO_DO}") from problem
    active, to_fetch = [part.name for part in state.store.active_parts()], _to_fetch(state)
    waiting = await sequential_quorum_part(session, table)
    parts = settled(active, waiting, last, to_fetch)
    return lambda later: sorted(set(filter(None, map(PartSet(later).containing, parts))))


def _to_fetch(state: TableState) -> list[PartName]:
    """What is queued and may have had a quorum: the entries of a clone or a repair do not say."""
    entries = [queued.entry for queued in state.queue if queued.entry.type in INSERT_TYPES]
    return [entry.new_part for entry in entries if entry.new_part and (entry.quorum or not entry.source_replica)]


def settled(
    active: Sequence[PartName],
    waiting: PartName | None,
    last: LastParts,
    to_fetch: Iterable[PartName] = (),
) -> list[PartName]:
    """Of the active parts those up to the last one, in each partition, that has its quorum.

    `waiting` is the part that waits for its quorum, `last` those that reached it last. Raises ReplicaIsNotInQuorum
    when such a part is not here yet, or one of `to_fetch` before it.

    As in ClickHouse, a last part that was merged with later ones is left out with them, acknowledged rows included.
    """
    here = PartSet(active)
    limits = {} if waiting is None else {waiting.partition_id: waiting.max_block - 1}
    for partition_id, part in sorted(last.by_partition.items()):
        _require(here, part)
        limits[partition_id] = part.max_block
    for part in to_fetch:
        if part != waiting and last.is_past(part):
            _require(here, part)
    return [
        part for part in active if part != waiting and part.max_block <= limits.get(part.partition_id, part.max_block)
    ]


def _require(here: PartSet, part: PartName) -> None:
    if here.containing(part) is None:
        raise ReplicaIsNotInQuorum(
            f"Replica doesn't have part '{part}' which was successfully written to quorum of other replicas. "
            f"{_WHAT_TO_DO}"
        )
