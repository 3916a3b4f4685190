"""Keep a replica's list of mutations equal to the znodes (ReplicatedMergeTreeQueue.cpp, `updateMutations`).

ClickHouse lists them at every pull of the log. Here inserts do not pay for that: the list is read when it changes,
before an entry that needs it enters the queue, and before a merge or mutation is assigned.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from coordinator.api import CoordinationError, SessionLost, Watch
from replica.api.errors import CannotParseText
from replica.protocol.log_entry import EntryType
from replica.protocol.mutation_entry import MutationEntry
from replica.replication.keeper.session import ServerSession
from replica.replication.state.mutations import Mutation
from replica.replication.state.replicated import TableState

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0


async def watch_mutations(state: TableState, session: ServerSession) -> None:
    """Load the mutations whenever they change, until the session is lost."""
    while True:
        watch = Watch()
        try:
            await load_mutations(state, session, watch)
            await watch.wait()
        except SessionLost:
            return
        except (CannotParseText, CoordinationError) as problem:
            state.last_queue_update_exception = str(problem)
            log.warning("%s: cannot load mutations: %s", state.full_name, problem)
            await asyncio.sleep(_RETRY_SECONDS)


async def load_mutations(state: TableState, session: ServerSession, watch: Watch | None = None) -> None:
    """Add new mutations and drop those that are gone. Raises CannotParseText and CoordinationError."""
    async with state.loading_mutations:
        ids = await session.children(state.znodes.table.mutations, watch)
        new = await _read(state, session, [each for each in ids if state.mutations.get(each) is None])
        await _mark_forgotten(state, session, new)
        gone = [each for each in state.mutations if each.id not in ids]
        for mutation in gone:
            state.mutations.remove(mutation)
        for mutation in new:
            state.mutations.add(mutation)
    if not all(each.is_done for each in gone):
        for queued in list(state.queue):
            if queued.entry.type is EntryType.MUTATE_PART:
                state.queue.end_backoff(queued)  # the killed mutation may have caused it
    if new or gone:
        state.parts_changed.set()
        state.queue_changed.set()


@asynccontextmanager
async def loading_mutations(state: TableState, session: ServerSession) -> AsyncIterator[None]:
    """Run `load_mutations` concurrently with the block, so that an empty list adds no sequential round trip."""
    loading = asyncio.create_task(load_mutations(state, session))
    try:
        yield
    except BaseException:
        loading.cancel()
        await asyncio.wait([loading])
        with suppress(asyncio.CancelledError, CannotParseText, CoordinationError):
            loading.result()  # only a programming error replaces the block's error
        raise
    await loading


async def _read(state: TableState, session: ServerSession, ids: list[str]) -> list[Mutation]:
    if not ids:
        return []
    pointer, _ = await session.get(state.znodes.mutation_pointer)
    paths = list(map(state.znodes.table.mutation, ids))
    return [
        Mutation(name, MutationEntry.from_znode(path, found[0]), found[1].czxid, is_done=name.encode() <= pointer)
        for name, path, found in zip(ids, paths, await session.get_many(paths), strict=True)
        if found is not None
    ]


async def _mark_forgotten(state: TableState, session: ServerSession, new: list[Mutation]) -> None:
    """After FORGET PARTITION new parts get low block numbers, but older mutations must not apply to them."""
    mutations = [*state.mutations, *new]
    if not mutations:
        return
    table = state.znodes.table
    _, stat = await session.get(table.block_numbers)
    if stat.cversion == stat.num_children:
        return  # no partition was ever removed
    if not new and state.mutations.partitions_checked == (stat.czxid, stat.cversion):
        return
    names = sorted({name for each in mutations for name in each.entry.block_numbers})
    found = dict(zip(names, await session.get_many(list(map(table.partition, names))), strict=True))
    for each in mutations:
        each.forgotten = frozenset(
            name for name in each.entry.block_numbers if (znode := found[name]) is None or znode[1].czxid > each.czxid
        )
    state.mutations.partitions_checked = stat.czxid, stat.cversion
