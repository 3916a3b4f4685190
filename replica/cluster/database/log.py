"""Append to the log of a database, read it and trim it (ClickHouse: DatabaseReplicatedWorker.cpp).

All functions raise CoordinationError.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from urllib.parse import unquote

from coordinator.api import Create, Delete, MultiFailed, NodeExists, NoNode, Operation, Watch
from replica.api.errors import CannotParseText, Unfinished
from replica.cluster.database.znodes import DatabaseZnodes
from replica.cluster.ddl_queue.cleanup import remove_task
from replica.cluster.ddl_queue.entry import TASK, DatabaseTask, DdlEntry
from replica.protocol.znodes import sequence_number
from replica.replication.keeper.session import ServerSession

MEMBERSHIP_CHANGE = DdlEntry("", (), version=1)
_LOCK_SECONDS = 50.0


async def append(
    session: ServerSession,
    znodes: DatabaseZnodes,
    entry: DdlEntry,
    on_number: Callable[[int], None] = lambda number: None,
) -> DatabaseTask:
    """Add an entry with the ephemeral child `try`; one without a query is committed at once. Raises Unfinished.

    One multi cannot create a sequential znode and its child. So the number comes from `counter`, under a lock that
    makes entries appear in order. `on_number` is called before any replica can see the entry. Do not cancel it.
    """
    lock, counter, name = f"{znodes.root}/counter_lock", f"{znodes.root}/counter/cnt-", znodes.name.encode()

    def creation(number: int) -> list[Operation]:
        task = znodes.task(number)
        return [
            Create(task.root, entry.to_bytes()),
            Create(task.attempt, name, ephemeral=True) if entry.query else Create(task.committed, name),
            *map(Delete, (f"{counter}{number:010}", lock)),
            *map(Create, (task.active, task.finished, f"{task.root}/synced")),
        ]

    session.check_size(creation(0))
    locking = [Create(lock, name, ephemeral=True), Create(counter, ephemeral=True, sequential=True)]
    while True:
        try:
            number = sequence_number(str((await session.multi_checked(locking))[1]))
            break
        except MultiFailed as failure:
            if failure.index or not isinstance(failure.error, NodeExists):
                raise failure.error from None
        if not await wait_until_absent(session, lock, _LOCK_SECONDS):
            raise Unfinished("Cannot enqueue query, because another replica is enqueuing one. Try again")
    on_number(number)
    try:
        await session.multi_checked(creation(number))
    except MultiFailed:
        await remove_if_present(session, lock)
        raise
    return znodes.task(number)


async def wait_until_absent(session: ServerSession, path: str, seconds: float) -> bool:
    """Return False if the znode still exists after `seconds`."""
    if not await session.exists(path):  # a watch on a missing znode would stay for the whole session
        return True
    try:
        while True:
            await session.get(path, changed := Watch())
            async with asyncio.timeout(seconds):
                await changed.wait()
    except NoNode:
        return True
    except TimeoutError:
        return False


async def remove_if_present(session: ServerSession, path: str) -> None:
    with suppress(MultiFailed):
        await session.multi_checked([Delete(path)])


async def entry_numbers(session: ServerSession, znodes: DatabaseZnodes, watch: Watch | None = None) -> list[int]:
    return sorted(sequence_number(name) for name in await session.children(znodes.log, watch) if TASK.fullmatch(name))


async def read_numbers(session: ServerSession, *paths: str) -> list[int]:
    """Raises CannotParseText."""
    numbers = []
    for path, znode in zip(paths, await session.get_many(paths), strict=True):
        if znode is None:
            raise NoNode(path)
        if not znode[0].isdigit() or len(znode[0]) > 20:
            raise CannotParseText(f"{path} holds {znode[0][:40]!r}: set it to a number")
        numbers.append(int(znode[0]))
    return numbers


async def metadata_snapshot(session: ServerSession, znodes: DatabaseZnodes) -> tuple[int, dict[str, str]]:
    """Return `max_log_ptr`, and the metadata of each table as of that entry."""
    while True:
        before = await read_numbers(session, znodes.max_log_ptr)
        names = await session.children(znodes.metadata)
        found = await session.get_many([f"{znodes.metadata}/{name}" for name in names]) if names else []
        if before == await read_numbers(session, znodes.max_log_ptr):
            tables = ((name, znode[0]) for name, znode in zip(names, found, strict=True) if znode)
            return before[0], {unquote(name): text.decode(errors="surrogateescape") for name, text in tables}


async def trim(session: ServerSession, znodes: DatabaseZnodes, numbers: Sequence[int], first_kept: int) -> None:
    """Remove the older entries, even if a replica has not executed them (`canRemoveQueueEntry`)."""
    for number in numbers:
        if number < first_kept:
            await remove_task(session, znodes.task(number))
