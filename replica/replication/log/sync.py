"""SYSTEM SYNC REPLICA: copy the log, then wait for what the queue has at that moment.

ClickHouse: StorageReplicatedMergeTree.cpp, `waitForProcessingQueue`; ReplicatedMergeTreeQueue.cpp, `addSubscriber`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

from coordinator.api import NoNode
from replica.api.commands import SyncMode
from replica.api.errors import Aborted, BadArguments, TimeoutExceeded
from replica.protocol.log_entry import MERGE_TYPES, EntryType
from replica.protocol.part_name import PartName
from replica.replication.keeper.session import ServerSession
from replica.replication.scheduling.queue import ReplicationQueue
from replica.replication.state.replicated import TableState

LIGHTWEIGHT_TYPES = frozenset(
    (EntryType.GET_PART, EntryType.ATTACH_PART, EntryType.DROP_RANGE, EntryType.DROP_PART, EntryType.REPLACE_RANGE)
)
_NAMED_IN_ERRORS = 5


async def sync_replica(
    state: TableState, mode: SyncMode, timeout: float = 0, source_replicas: Collection[str] = ()
) -> None:
    """Wait as the mode specifies, for at most `timeout` or else `receive_timeout`.

    Raises TableIsReadOnly, BadArguments for an unknown source replica, TimeoutExceeded with what is still waited
    for, Aborted if the session ends during the wait, and what the pull raises.
    """
    session = state.writable_session()
    await session.sync(state.znodes.table.log)
    ignored = await _other_replicas(state, source_replicas) if source_replicas else frozenset()
    is_shared = mode is SyncMode.LIGHTWEIGHT and state.server.configured.is_cloud
    await state.puller().pull()
    if mode is SyncMode.PULL:
        return
    await state.reach_wait()
    queue, seconds = state.queue, timeout or state.server.settings.receive_timeout
    remaining = everything(queue) if mode is SyncMode.STRICT else those_of_now(queue, mode, ignored)
    if is_shared:
        remaining = await _with_finished_merges(state, remaining())
    try:
        async with asyncio.timeout(seconds):
            while names := remaining():
                await state.wait_for_progress(partial(_is_over, session, queue, names))
                if not session.alive:
                    raise Aborted(f"SYNC REPLICA {state.full_name}: the session ended during the wait. Repeat it")
    except TimeoutError:
        names = remaining()
        shown = ", ".join(names[:_NAMED_IN_ERRORS]) + (", …" if len(names) > _NAMED_IN_ERRORS else "")
        raise TimeoutExceeded(
            f"SYNC REPLICA {state.full_name}: {shown} not done after {seconds:g} s (receive_timeout); see "
            "system.replication_queue"
        ) from None


async def _other_replicas(state: TableState, names: Collection[str]) -> frozenset[str]:
    """Return the replicas that FROM leaves out. An entry of a dropped replica, or of none, is still waited for."""
    replicas = frozenset(await state.writable_session().children(state.znodes.table.replicas))
    if unknown := set(names) - replicas:
        raise BadArguments(
            f"SYNC REPLICA FROM {min(unknown)!r}: {state.full_name} has no such replica. "
            f"Its replicas are {', '.join(sorted(replicas))}"
        )
    return replicas.difference(names)


async def _with_finished_merges(state: TableState, names: list[str]) -> Callable[[], list[str]]:
    """Add the merges and mutations that some replica has executed: on Cloud, all replicas share one set of parts."""
    session, table, queue = state.writable_session(), state.znodes.table, state.queue
    merges = {queued.znode_name: queued.entry.new_part for queued in queue if queued.entry.type in MERGE_TYPES}
    if merges:
        for replica in await session.children(table.replicas):
            with suppress(NoNode):
                parts = list(
                    filter(None, map(PartName.try_parse, await session.children(table.replica(replica).parts)))
                )
                names += [name for name, new in merges.items() if new and any(part.contains(new) for part in parts)]
    return lambda: [name for name in dict.fromkeys(names) if name in queue]


def _is_over(session: ServerSession, queue: ReplicationQueue, names: list[str]) -> bool:
    """Return whether the session has ended or all these entries have left the queue.

    Shortens `names`, so that each is checked about once.
    """
    while names and names[-1] not in queue:
        names.pop()
    return not (names and session.alive)


def everything(queue: ReplicationQueue) -> Callable[[], list[str]]:
    """What to wait for until the queue is empty, entries that come meanwhile included."""
    return lambda: [queued.znode_name for queued in queue]


def those_of_now(
    queue: ReplicationQueue, mode: SyncMode, ignored_sources: Collection[str] = ()
) -> Callable[[], list[str]]:
    """What to wait for of the entries that are in the queue at this call; later ones do not count."""
    light = mode is SyncMode.LIGHTWEIGHT
    names = [
        queued.znode_name
        for queued in queue
        if (not light or queued.entry.type in LIGHTWEIGHT_TYPES)
        and queued.entry.source_replica not in ignored_sources
    ]
    return lambda: [name for name in names if name in queue]
