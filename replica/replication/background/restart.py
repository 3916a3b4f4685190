"""Activate a replica under each new coordinator session, and keep it read-only between sessions.

When a session ends, its ephemeral `is_active` znode is deleted, and the replica no longer knows which of its requests
were applied. It therefore starts from the znodes each time, in this order:

- It creates `is_active`. From then on, no other replica marks it as lost and trims the log entries that it needs.
- It clones another replica if it was marked as lost before that.
- It loads its queue, and pulls the new entries of the log.
- It runs the queue, merge selection, cleanup and the other tasks, until the session is lost.

ClickHouse: ReplicatedMergeTreeRestartingThread.cpp.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Coroutine

from coordinator.api import CoordinationError, Create, Delete, MultiFailed, NodeExists, NoNode, Set, Watch
from replica.api.commands.clients import StartupPhase
from replica.api.errors import ClickHouseError, LogicalError, ReplicaIsAlreadyActive, as_clickhouse_error
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.znodes import Host, ReplicaZnodes
from replica.replication.background.attach import fetch_missing_parts
from replica.replication.background.cleanup import clean_up
from replica.replication.background.lost_replica import clone_if_lost
from replica.replication.background.part_check import check_parts
from replica.replication.background.unsettled_parts import settle_parts
from replica.replication.keeper.entry_znode import read_entry
from replica.replication.keeper.session import ServerSession
from replica.replication.log.executor import Executor
from replica.replication.log.log_puller import LogPuller
from replica.replication.membership.restoration import (
    attach_restored_parts,
    check_registered,
    release_parts_if_joined,
)
from replica.replication.merges.assigner import MergeAssigner
from replica.replication.mutations.finalisation import finalise_mutations
from replica.replication.mutations.loading import loading_mutations, watch_mutations
from replica.replication.operations.alter_metadata import load_metadata_version
from replica.replication.quorum.confirm import confirm_own_parts
from replica.replication.quorum.failure import put_failed_parts_away
from replica.replication.state.replicated import TableState
from replica.storage.runtime.cancellation import resume_cancellation

log = logging.getLogger(__name__)

_SHORTEST_RETRY_SECONDS = 0.5
LONGEST_RETRY_SECONDS = 10.0

SessionTask = Callable[[ServerSession], Coroutine[None, None, None]]


async def keep_active(state: TableState, host: Host, identifier: str, move_parts: SessionTask) -> None:
    """Activate the replica under every session of the server, until cancelled.

    `identifier` is stored in `is_active`. By it, this process recognizes the znode of its own earlier session, and
    deletes it instead of waiting for it to expire. `move_parts` drives the moves of parts between shards, where the
    table allows them.
    """
    retry_seconds = _SHORTEST_RETRY_SECONDS
    other = OtherSession(state.znodes)
    while True:
        session = await state.server.sessions.live()
        try:
            puller = await _try_to_activate(state, session, host, identifier)
            if puller is not None:
                await _work_until_lost(state, session, puller, move_parts)
                state.become_readonly("its session was lost" if not session.alive else "its znodes are gone")
                await state.note_progress()  # ends the wait of SYNC REPLICA
                retry_seconds = _SHORTEST_RETRY_SECONDS
                continue
        except ReplicaIsAlreadyActive:
            await _wait_for_other_session(state, session, other)
            continue
        except Exception as problem:  # it must not stop the other tables. The loop logs it, or fails a simulation.
            message = f"{state.full_name} failed and is read-only"
            asyncio.get_running_loop().call_exception_handler({"message": message, "exception": problem})
            resume_cancellation()
            state.become_readonly(_first_error(problem).message)
        await _withdraw(state, session)
        await asyncio.sleep(retry_seconds)
        retry_seconds = min(2 * retry_seconds, LONGEST_RETRY_SECONDS)


def _first_error(problem: Exception) -> ClickHouseError:
    return (
        _first_error(problem.exceptions[0]) if isinstance(problem, ExceptionGroup) else as_clickhouse_error(problem)
    )


async def _try_to_activate(
    state: TableState, session: ServerSession, host: Host, identifier: str
) -> LogPuller | None:
    """Activate the replica. Return None if it stays read-only for a known reason. Raises ReplicaIsAlreadyActive."""
    try:
        return await _activate(state, session, host, identifier)
    except ReplicaIsAlreadyActive:
        raise
    except (ClickHouseError, CoordinationError, OSError) as problem:  # a simulation sees each LogicalError anyway
        state.become_readonly(str(problem))
        log.warning("%s stays read-only: %s", state.full_name, problem)
        return None


async def _withdraw(state: TableState, session: ServerSession) -> None:
    """Remove this session's `is_active`, so that no other replica waits for one that executes nothing."""
    with contextlib.suppress(CoordinationError):
        stat = await session.exists(state.znodes.is_active)
        if stat is not None and stat.ephemeral_owner == session.session_id:
            await session.multi_checked([Delete(state.znodes.is_active)])


async def _wait_for_other_session(state: TableState, session: ServerSession, other: OtherSession) -> None:
    """Stay read-only until the other session's `is_active` is deleted, or for LONGEST_RETRY_SECONDS at most."""
    watch = Watch()
    try:
        stat = await session.exists(state.znodes.is_active, watch)
    except CoordinationError:
        return  # the session has ended; the next one checks again
    if stat is None:
        return
    reason = other.reason(stat.ephemeral_owner, state.now(), session.timeout_seconds)
    state.become_readonly(reason, StartupPhase.AWAITING_EXPIRY)
    log.warning("%s stays read-only: %s", state.full_name, state.readonly_reason)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LONGEST_RETRY_SECONDS):
            await watch.wait()


async def _activate(state: TableState, session: ServerSession, host: Host, identifier: str) -> LogPuller:
    await check_registered(state, session)
    await _announce(state, session, host, identifier)
    await put_failed_parts_away(state, session)
    await clone_if_lost(state, session)
    await release_parts_if_joined(state, session)
    async with loading_mutations(state, session):
        await _load_queue(state, session)
    await fetch_missing_parts(state, session)
    await confirm_own_parts(state, session)
    puller = LogPuller(state, session)
    await puller.pull()
    await load_metadata_version(state, session)
    await state.list_ids(session)
    return puller


async def _announce(state: TableState, session: ServerSession, host: Host, identifier: str) -> None:
    """Create the ephemeral `is_active`, and write the replica's address to `host`. Raises ReplicaIsAlreadyActive."""
    znodes = state.znodes
    try:
        value, _ = await session.get(znodes.is_active)
        if value.decode("utf-8", "replace") == identifier:
            await session.delete(znodes.is_active)
    except NoNode:
        pass
    try:
        await session.multi_checked(
            [Create(znodes.is_active, identifier.encode(), ephemeral=True), Set(znodes.host, host.to_text().encode())]
        )
    except MultiFailed as failure:
        if isinstance(failure.error, NodeExists):
            raise ReplicaIsAlreadyActive(f"Replica {znodes.root} appears to be already active") from failure
        raise failure.error from failure


async def _load_queue(state: TableState, session: ServerSession) -> None:
    """Rebuild the in-memory queue from the znodes of the parts and the queue, without reading the disk."""
    znodes = state.znodes
    parts = [PartName.parse(name) for name in await session.children(znodes.parts)]
    names = await session.children(znodes.queue)
    found = await session.get_many([znodes.queue_entry(name) for name in names])
    entries = [
        (name, read_entry(znodes.queue_entry(name), *answer, state.structure.settings))
        for name, answer in zip(names, found, strict=True)
        if answer is not None
    ]
    try:
        _fill_queue(state, parts, entries)
    except LogicalError as problem:
        state.last_queue_update_exception = reason = (
            f"Cannot load the queue of {znodes.root}: {problem.message} Remove the wrong znode from its queue/ or "
            "parts/, or drop the table on this replica and create it again"
        )
        raise LogicalError(reason) from None
    earliest = str(state.queue.min_unprocessed_insert_time).encode()
    if (await session.get(znodes.min_unprocessed_insert_time))[0] not in (earliest, b""):
        await session.set(znodes.min_unprocessed_insert_time, earliest)
    await state.note_progress()


def _fill_queue(state: TableState, parts: list[PartName], entries: list[tuple[str, LogEntry]]) -> None:
    state.queue.initialize(parts)
    for name, entry in entries:
        state.queue.insert(name, entry)


async def _work_until_lost(
    state: TableState, session: ServerSession, puller: LogPuller, move_parts: SessionTask
) -> None:
    assigner = MergeAssigner(state, session, puller)
    state.become_active(session, assigner, puller)
    log.info("%s is active", state.full_name)
    tasks = (
        Executor(state, session).run(),
        assigner.run(),
        clean_up(state, session),
        settle_parts(state, session),
        attach_restored_parts(state, session),
        check_parts(state, session, puller),
        watch_mutations(state, session),
        finalise_mutations(state, session, puller),
    )
    async with asyncio.TaskGroup() as group:
        pulling, dead = group.create_task(puller.run()), group.create_task(session.wait_dead())
        running = [pulling, dead, *(group.create_task(task) for task in tasks)]

        def start_part_moves() -> None:  # only where they are enabled, so that other tables do not poll
            if state.structure.settings.part_moves_between_shards_enable:
                state.on_new_settings = None
                running.append(group.create_task(move_parts(session)))

        state.on_new_settings = start_part_moves
        try:
            start_part_moves()
            await asyncio.wait([pulling, dead], return_when=asyncio.FIRST_COMPLETED)
        finally:
            state.on_new_settings = None
        for task in running:
            task.cancel()
        await asyncio.wait(running)  # before Python 3.13, a failure while the group exits counts as a cancellation


# --- is_active held by another session -----------------------------------------------------------------------


class OtherSession:
    """Tracks how long another session has held the replica's `is_active` znode.

    A killed server's session lasts until the session timeout. If the znode remains for longer, another running server
    has the same replica name.
    """

    def __init__(self, znodes: ReplicaZnodes) -> None:
        self._znodes = znodes
        self._owner = 0
        self._seen_since = 0.0

    def reason(self, owner: int, now: float, timeout_seconds: float) -> str:
        """Return why the replica is read-only, given that the session `owner` holds the znode at the time `now`."""
        if owner != self._owner:
            self._owner, self._seen_since = owner, now
        left = self._seen_since + timeout_seconds - now
        appears = f"Replica {self._znodes.root} appears to be already active: session {owner:#x} holds is_active"
        if left > 0:
            return (
                f"{appears}. If the server was killed, its session expires within {math.ceil(left)} s and this "
                "replica then starts; if another server runs under the same name, stop one of them"
            )
        return (
            f"{appears} after {math.floor(now - self._seen_since)} s, longer than the session timeout "
            f"({timeout_seconds:g} s): another server runs under the same name, stop one of them"
        )
