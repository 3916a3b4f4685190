"""Execute a client's statement first on its own server (DatabaseReplicatedWorker.cpp, `tryEnqueueAndExecuteEntry`).

The entry takes its place in the log before it is executed. If it fails here, the other replicas skip it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from coordinator.api import CoordinationError
from replica.api.commands import Command, Definition, ReplicateDdl
from replica.api.errors import KeeperException, NotALeader, Unfinished
from replica.cluster.database import log
from replica.cluster.database.execution import Execution
from replica.cluster.database.metadata import query_text
from replica.cluster.database.worker import DatabaseWorker, NoZooKeeper, ReplicationFailed, Turn
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.cluster.ddl_queue.statements import Compiled
from replica.replication.keeper.session import ServerSession
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.randomness import new_uuid

_ACTIVATION_SECONDS = 10.0


async def initiate(worker: DatabaseWorker, request: ReplicateDdl, commands: Sequence[Command]) -> dict[str, Any]:
    """See `ReplicateDdl`. Raises ClickHouseError; a KeeperException says whether the statement may be committed."""
    if isinstance(first := commands[0], Definition) and not first.uuid:
        commands = [replace(first, uuid=new_uuid(worker.host.share.environment.chance))]
    entry = DdlEntry(query_text(commands[0]) or request.query, (), worker.host.id, request.settings)
    session, znodes = await _active_session(worker), worker.znodes
    turn, execution = Turn(), None
    try:
        [end] = await log.read_numbers(session, znodes.max_log_ptr)
        if worker.position + worker.settings.max_replication_lag_to_enqueue < end:
            raise NotALeader(
                f"Cannot enqueue query on this replica, because it has replication lag of {end - worker.position} "
                "queries. Try other replica"
            )
        task = await to_the_end(
            log.append(session, znodes, entry, lambda number: worker.turns.update({number: turn}))
        )
        if not await worker.wait_until(lambda: turn.has_come or not session.alive, request.timeout):
            raise Unfinished(
                "Timeout: Cannot enqueue query on this replica, most likely because replica is busy with previous "
                "queue entries. Nothing was changed. See `chsim check`"
            )
        if not session.alive:
            raise ReplicationFailed("ZooKeeper session expired or replication stopped, try again")
        execution = Execution(
            session, znodes, worker.local, task, entry, Compiled(commands), True, request.select, turn.is_over
        )
        await execution.run()
    except CoordinationError as problem:
        if execution and execution.is_in_doubt:
            raise KeeperException(
                f"Unknown status of the statement: {problem}. Before repeating it, run SYSTEM SYNC DATABASE REPLICA "
                "and look at the table"
            ) from None
        raise KeeperException(f"The statement was not committed: {problem}. Try again") from None
    finally:
        turn.is_in_doubt = execution is not None and execution.is_in_doubt
        await to_the_end(_end_turn(worker, session, turn))
    hosts = {member.name: member.server for member in await worker.current_members()}
    return {
        "task": task.name,
        "path": task.root,
        "log": znodes.root,
        "hosts": hosts,
        "has_changed": execution.has_changed,
    }


async def _active_session(worker: DatabaseWorker) -> ServerSession:
    await worker.wait_until(lambda: worker.is_active or worker.error, _ACTIVATION_SECONDS)
    if worker.session is None or not worker.is_active:
        reason = (
            worker.error.message if worker.error else "it is not connected to ZooKeeper or is recovering. Try again"
        )
        raise NoZooKeeper(f"Database {worker.name} is in readonly mode: {reason}")
    return worker.session


async def _end_turn(worker: DatabaseWorker, session: ServerSession, turn: Turn) -> None:
    """Roll the entry back unless it is committed, and let the worker continue."""
    for number in [number for number, waiting in worker.turns.items() if waiting is turn]:
        del worker.turns[number]
        turn.is_over.set()
        with suppress(CoordinationError):  # it is ephemeral
            await log.remove_if_present(session, worker.znodes.task(number).attempt)
