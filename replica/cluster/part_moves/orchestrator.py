"""The background task of a source replica that takes the oldest unfinished part move through its states.

ClickHouse: PartMovesBetweenShardsOrchestrator.cpp, `run` and `step`.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from dataclasses import replace

from coordinator.api import CoordinationError, NodeExists, Operation, SessionLost
from replica.api.errors import ClickHouseError, LogicalError
from replica.api.fault_points import Point
from replica.cluster.part_moves.steps import Step
from replica.protocol.part_move import PartMove
from replica.replication.keeper.part_moves import Task, read_task, read_tasks
from replica.replication.keeper.session import ServerSession
from replica.replication.state.replicated import TableState
from replica.storage.runtime.cancellation import to_the_end

log = logging.getLogger(__name__)

_POLL_SECONDS = 3.0


class Orchestrator:
    """The orchestrator of one table under one session."""

    def __init__(self, state: TableState, session: ServerSession) -> None:
        self._state = state
        self._session = session
        self._finished: set[str] = set()
        self._lock: str | None = None

    async def run(self) -> None:
        """Run until the session is lost."""
        state = self._state
        while True:
            try:
                if state.is_leader and state.structure.settings.part_moves_between_shards_enable:
                    while await self._step():
                        pass
            except SessionLost:
                return
            except LogicalError:
                raise
            except (ClickHouseError, CoordinationError) as problem:
                log.info("%s: a part move cannot continue now: %s", state.full_name, problem)
            await asyncio.sleep(_POLL_SECONDS)

    async def _step(self) -> bool:
        """Return whether a move has advanced."""
        tasks = await read_tasks(self._session, self._state.znodes.table, self._finished)
        self._finished.update(each.path for each in tasks if each.move.state.is_final)
        path = next((each.path for each in tasks if each.path not in self._finished), None)
        if path is None:
            return False
        try:
            await to_the_end(self._acquire(f"{path}/lock_holder"))
            task = await read_task(self._session, path) if self._lock else None
            return task is not None and (task.move.state.is_final or await self._attempt(task))
        finally:
            await to_the_end(self._release())  # the session outlives a table that is detached

    async def _acquire(self, path: str) -> None:
        """The lock only saves work. The task's version is what keeps two replicas from conflicting."""
        with suppress(NodeExists):
            self._lock = await self._session.create(path, self._state.znodes.name.encode(), ephemeral=True)

    async def _release(self) -> None:
        lock, self._lock = self._lock, None
        if lock is not None:
            with suppress(CoordinationError):
                await self._session.delete(lock)

    async def _attempt(self, task: Task) -> bool:
        await self._state.reach(Point.BEFORE_PART_MOVE_STEP)
        try:
            move, operations = await Step(self._state, self._session, task).run()
        except (SessionLost, LogicalError):
            raise
        except (ClickHouseError, CoordinationError) as problem:
            await self._save(task, replace(task.move, last_exception=str(problem), num_tries=task.move.num_tries + 1))
            return False
        await self._save(task, replace(move, last_exception=move.cancel_reason, num_tries=0), *operations)
        return True

    async def _save(self, task: Task, move: PartMove, *operations: Operation) -> None:
        move = replace(move, update_time=int(self._state.now()))
        await self._session.multi_checked([task.update(move), *operations])
