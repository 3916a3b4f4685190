"""Log entries that a statement has written, and the wait for them, as `alter_sync` says.

ClickHouse: StorageReplicatedMergeTree.cpp, `waitForReplicaToProcessLogEntry`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from coordinator.api import NoNode, Result, SessionLost, Watch
from replica.api.errors import BadArguments, KeeperException, TimeoutExceeded, Unfinished
from replica.protocol.log_entry import LogEntry
from replica.protocol.znodes import ReplicaZnodes, TableZnodes, sequence_number
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState

_LONGEST_WAIT_SECONDS = 600.0
_LOOK_AGAIN_SECONDS = 1.0
_SHORT_WAIT_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class Logged:
    """An entry in the log: its number there, and the text that replicas copy into their queues."""

    number: int
    text: str

    @classmethod
    def made(cls, entry: LogEntry, result: Result) -> Logged:
        """The entry whose znode has this path, as the multi that made it has answered."""
        return cls(sequence_number(str(result)), entry.to_text())


def check_alter_sync(alter_sync: int) -> None:
    """Raises BadArguments."""
    if alter_sync not in range(4):
        raise BadArguments(f"setting alter_sync must be 0, 1, 2 or 3, not {alter_sync}")


async def wait_until_done(
    state: TableState, entries: Sequence[Logged], alter_sync: int, inactive_timeout: float | None = None
) -> None:
    """Wait until no replica (0), this one (1), all (2) or all active ones (3) have executed the entries.

    Raises Unfinished, with the names, when replicas are inactive for `inactive_timeout` seconds, TimeoutExceeded,
    and KeeperException or SessionLost if the session ends; the entries are executed nevertheless. None means the
    server's timeout, and a negative one means no limit.
    """
    if not (alter_sync and entries):
        return
    session, table = state.waiting_session(), state.znodes.table
    names = [state.znodes.name]
    if alter_sync > 1:
        names += [name for name in await session.children(table.replicas) if name != state.znodes.name]
    patience = state.server.settings.replication_wait_for_inactive_replica_timeout
    if inactive_timeout is not None:
        patience = math.inf if inactive_timeout < 0 else inactive_timeout
    optional = names[1:] if alter_sync == 3 else []
    waits = [
        asyncio.create_task(
            _all_done(state, session, table.replica(name), entries, 0 if name in optional else patience)
        )
        for name in names
    ]
    try:
        done = await asyncio.gather(*waits)
    except SessionLost as lost:
        raise KeeperException(
            f"The entry is in the log and will be executed, but the session ended while waiting for it: {lost}"
        ) from lost
    finally:
        for wait in waits:
            wait.cancel()
    inactive = [name for name, is_done in zip(names, done, strict=True) if not is_done and name not in optional]
    if inactive:
        raise Unfinished(
            f"The entry is in the log, but {', '.join(inactive)} is not active and has not executed it within "
            f"{patience:g} s (replication_wait_for_inactive_replica_timeout); it will do so when it returns"
        )


async def find_logged(session: ServerSession, table: TableZnodes, text: bytes) -> Logged:
    """Find an entry with a unique text. Its number is -1 if it was trimmed, which all replicas have then copied."""
    names = await session.children(table.log)
    found = await session.get_many([table.log_entry(name) for name in names]) if names else []
    numbers = (sequence_number(name) for name, znode in zip(names, found, strict=True) if znode and znode[0] == text)
    return Logged(next(numbers, -1), text.decode(errors="replace"))


async def lagging_replicas(session: ServerSession, table: TableZnodes, entry: Logged) -> list[str]:
    """Return the replicas of any table that have not executed the entry, after a short wait for the active ones."""
    clock = asyncio.get_running_loop().time
    give_up, lagging = clock() + _SHORT_WAIT_SECONDS, []
    for replica in map(table.replica, await session.children(table.replicas)):
        with suppress(NoNode):  # it is being dropped
            while (change := await _next_change(session, replica, entry)) is not None:
                if clock() >= give_up or await session.exists(replica.is_active) is None:
                    lagging.append(replica.name)
                    break
                await _wait(change)
    return lagging


async def _all_done(
    state: TableState, session: ServerSession, replica: ReplicaZnodes, entries: Sequence[Logged], patience: float
) -> bool:
    await state.reach_wait(replica)
    pending = list(entries)
    while pending:
        if not await _done(session, replica, pending.pop(0), patience):
            return False
        if pending:  # otherwise each executed entry would cost a read of the whole queue
            with suppress(NoNode):
                pending = await _not_executed(session, replica, pending)
    return True


async def _not_executed(session: ServerSession, replica: ReplicaZnodes, entries: list[Logged]) -> list[Logged]:
    """The pointer is read first, so an entry below it is either still in the queue or executed."""
    pointer = int((await session.get(replica.log_pointer))[0] or b"0")
    found = await session.get_many([replica.queue_entry(name) for name in await session.children(replica.queue)])
    queued = {answer[0] for answer in found if answer is not None}
    return [entry for entry in entries if pointer <= entry.number or entry.text.encode() in queued]


async def _done(session: ServerSession, replica: ReplicaZnodes, entry: Logged, patience: float) -> bool:
    """Wait until the replica has carried the entry out; False when it is inactive for too long."""
    clock = asyncio.get_running_loop().time
    give_up, inactive_since = clock() + _LONGEST_WAIT_SECONDS, None
    while clock() < give_up:
        try:
            change = await _next_change(session, replica, entry)
            if change is None:
                return True
            if await session.exists(replica.is_active) is not None:
                inactive_since = None
            elif inactive_since is None:
                inactive_since = clock()
        except NoNode:
            return True  # it was dropped meanwhile
        if inactive_since is not None and clock() >= inactive_since + patience:
            return False
        await _wait(change)
    raise TimeoutExceeded(
        f"The entry is in the log, but {replica.name} has not executed it after {_LONGEST_WAIT_SECONDS:g} s; see "
        "system.replication_queue on that replica"
    )


async def _next_change(session: ServerSession, replica: ReplicaZnodes, entry: Logged) -> Watch | None:
    """When to look again whether the replica has copied the entry and has it in its queue no more; None if so."""
    change = Watch()
    pointer, _ = await session.get(replica.log_pointer, change)
    if int(pointer or b"0") <= entry.number:
        return change
    names = await session.children(replica.queue)
    found = await session.get_many([replica.queue_entry(name) for name in names])
    for name, answer in zip(names, found, strict=True):
        if answer is not None and answer[0] == entry.text.encode():
            change = Watch()
            return None if await session.exists(replica.queue_entry(name), change) is None else change
    return None


async def _wait(change: Watch) -> None:
    try:
        async with asyncio.timeout(_LOOK_AGAIN_SECONDS):
            await change.wait()
    except TimeoutError:
        pass
