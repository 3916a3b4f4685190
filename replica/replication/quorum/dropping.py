"""What DROP PART and DROP PARTITION owe to quorums.

ClickHouse: StorageReplicatedMergeTree.cpp, `partIsInsertingWithParallelQuorum`, `cleanLastPartNode`.
"""

from __future__ import annotations

import contextlib

from coordinator.api import BadVersion, MultiFailed
from replica.api.errors import NotImplementedInModel
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.quorum.confirm import parallel_quorum_parts
from replica.replication.quorum.insert_quorum import DROPPED
from replica.replication.quorum.pending import pending_quorum
from replica.replication.quorum.status import LastParts


async def refuse_quorum_part(session: ServerSession, table: TableZnodes, name: PartName) -> None:
    """Raises NotImplementedInModel, the code that ClickHouse has for it, for a part that quorums still need.

    That is one that waits for its quorum, or the last one of its partition that reached it: readers go by that.
    """
    if await pending_quorum(session, table, name) is not None:
        raise NotImplementedInModel(f"Part {name} is waiting for its quorum, so it cannot be dropped")
    last = LastParts.parse((await session.get(table.quorum_last_part))[0])
    if last.by_partition.get(name.partition_id) == name:
        raise NotImplementedInModel(
            f"Part {name} was the last one inserted with quorum in partition {name.partition_id}. Cannot DROP "
            "or DETACH it; drop the whole partition instead"
        )


async def end_quorums_inside(session: ServerSession, table: TableZnodes, drop_range: PartName) -> None:
    """Fail the parallel quorums of the dropped parts, and remove those parts from `quorum/last_part`.

    The status of a sequential quorum stays, as in ClickHouse, and refuses every later sequential quorum insert.
    Each replica that drops the range calls this when its own parts are gone: the last one finds no replica that could
    have a part in it. Raises CoordinationError.
    """
    for part in await parallel_quorum_parts(session, table):
        if drop_range.contains(part):
            await _fail(session, table, part)
    await _forget_last_part(session, table, drop_range)


async def _fail(session: ServerSession, table: TableZnodes, part: PartName) -> None:
    while (pending := await pending_quorum(session, table, part)) is not None:
        try:
            await session.multi(pending.failed(DROPPED))
            return
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion):
                return  # another replica has just ended it


async def _forget_last_part(session: ServerSession, table: TableZnodes, drop_range: PartName) -> None:
    while True:
        value, stat = await session.get(table.quorum_last_part)
        last = LastParts.parse(value)
        kept = last.without(drop_range)
        if kept == last:
            return
        with contextlib.suppress(BadVersion):
            await session.set(table.quorum_last_part, kept.to_text().encode(), stat.version)
            return
