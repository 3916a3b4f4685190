"""A range of blocks that is about to be dropped: nothing is being inserted into it, nothing is remembered of it.

ClickHouse: StorageReplicatedMergeTree.cpp, `getFakePartCoveringAllPartsInPartition`,
`clearLockedBlockNumbersInPartition`.
"""

from __future__ import annotations

import asyncio

from coordinator.api import Delete, MultiFailed, NoNode, Watch
from replica.api.errors import TimeoutExceeded
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes, sequence_number
from replica.replication.keeper.batches import delete_batches
from replica.replication.keeper.dedup_ids import ids_inside
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState

_INSERT_OF_NEWER_RELEASES = b"operation: 1\n"


async def clear_range(state: TableState, session: ServerSession, *ranges: PartName) -> None:
    """Cancel the inserts that have a number in the ranges, one per partition, then evict the ids of their parts.

    Uncommitted inserts are cancelled first, so that no id is created after the ids are listed. Raises TimeoutExceeded
    when something else holds a number for longer than `lock_acquire_timeout`, and CoordinationError.
    """
    for drop_range in ranges:
        await cancel_inserts(session, state.znodes.table, drop_range, state.server.settings.lock_acquire_timeout)
    while paths := await ids_inside(session, state.znodes.table, *ranges, or_of_no_part=True):
        for batch in delete_batches(session, paths):
            try:
                await session.multi_checked([*map(Delete, batch)])
            except MultiFailed as failure:
                if not isinstance(failure.error, NoNode):
                    raise failure.error from failure
                break  # a cleaner was quicker: look again
    state.listed_ids = frozenset()  # on this replica only, as in ClickHouse


async def cancel_inserts(
    session: ServerSession, table: TableZnodes, drop_range: PartName, patience_seconds: float
) -> None:
    """Remove the locks that inserts have on numbers in the range: their commits are refused then.

    Locks of partition commands stay, because those look whether they are alone; any other is waited for.
    """
    for name in await session.children(table.partition(drop_range.partition_id)):
        if not drop_range.min_block <= sequence_number(name) <= drop_range.max_block:
            continue
        path = f"{table.partition(drop_range.partition_id)}/{name}"
        try:
            value, _ = await session.get(path)
            if value in (table.insert_lock_value.encode(), _INSERT_OF_NEWER_RELEASES):
                await session.delete(path)
            elif value != table.other_lock_value.encode():
                await _wait_until_gone(session, path, patience_seconds)
        except NoNode:
            continue


async def _wait_until_gone(session: ServerSession, path: str, patience_seconds: float) -> None:
    try:
        async with asyncio.timeout(patience_seconds):
            while True:
                change = Watch()
                if await session.exists(path, change) is None:
                    return
                await change.wait()
    except TimeoutError:
        raise TimeoutExceeded(f"{path} is held by an operation other than an insert: try again later") from None
