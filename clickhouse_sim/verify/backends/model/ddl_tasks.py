"""Decide when each server executes the ON CLUSTER statements of a program, so that a schedule repeats."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress

from clickhouse_sim.testing.replica_set import ReplicaSet
from clickhouse_sim.verify.history.statements import Statement
from replica.api.fault_points import ConnectionDropped


class DdlTasks:
    """Hold `registering` from before a task enters the queue until it is in `statements`."""

    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self.registering = asyncio.Lock()
        self.statements: dict[str, Statement] = {}
        self._released: dict[str, str] = defaultdict(str)  # the last task that each server may execute
        self._changed = asyncio.Event()

    async def wait_for_turn(self, server: str, task: str) -> Statement | None:
        """Return the task's statement once the server may execute it, or None for a task of the setup."""
        async with self.registering:
            statement = self.statements.get(task)
        while statement and self.is_held(server, task):
            await self._changed.wait()
        return statement

    def is_held(self, server: str, task: str) -> bool:
        return self._released[server] < task

    def release(self, server: str, task: str) -> None:
        """Let the server execute this task and all earlier ones."""
        self._released[server] = max(self._released[server], task)
        self._changed.set()
        self._changed.clear()

    async def execute(self, server: str, task: str, seconds: float) -> bool:
        """Release the task and wait for its end. Return False if the server is still executing it after `seconds`."""
        self.release(server, task)
        if (host := self._replicas.running.get(server)) and (worker := host.server.ddl_queue.worker):
            try:
                with suppress(ConnectionDropped):
                    await host.call(asyncio.wait_for(worker.wait_past(task), seconds))
            except TimeoutError:
                return False
        return True
