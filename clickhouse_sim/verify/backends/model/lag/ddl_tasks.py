"""Decide when each server executes the DDL of a program, so that a schedule repeats.

A task is a name in the DDL queue, or the path of an entry in the log of a database.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress

from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.history.statements import Statement
from replica.api.fault_points import ConnectionDropped
from replica.protocol.znodes import sequence_number
from replica.server.service.server import Server

_POLL_SECONDS = 0.01


def log_of(task: str) -> str:
    return task.rpartition("/")[0]


class DdlTasks:
    """Hold `registering` from before a task enters the queue until it is in `statements`."""

    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self.registering = asyncio.Lock()
        self.statements: dict[str, Statement] = {}
        self._released: dict[tuple[str, str], str] = defaultdict(str)  # the last task, by server and log
        self.reported: set[Statement] = set()  # their current host has reported success, and waits for replicas
        self._changed = asyncio.Event()

    async def wait_for_turn(self, server: str, task: str) -> Statement | None:
        """Return the task's statement once the server may execute it, or None for a task of the setup."""
        async with self.registering:
            statement = self.statements.get(task)
        while statement and self.is_held(server, task):
            await self._changed.wait()
        return statement

    def is_held(self, server: str, task: str) -> bool:
        return self._released[server, log_of(task)] < task

    def release(self, server: str, task: str) -> None:
        """Let the server execute this task and all earlier ones."""
        self._released[server, log_of(task)] = max(self._released[server, log_of(task)], task)
        self._changed.set()
        self._changed.clear()

    async def execute(self, server: str, task: str, seconds: float) -> bool:
        """Release the task and wait until the server reports its end. Return False if that takes over `seconds`."""
        self.reported.discard(self.statements.get(task))
        self.release(server, task)
        if host := self._replicas.running.get(server):
            try:
                with suppress(ConnectionDropped):
                    await host.call(self._wait_past(host.server, task, seconds))
            except TimeoutError:
                return False
        return True

    async def _wait_past(self, server: Server, task: str, seconds: float) -> None:
        async with asyncio.timeout(seconds):
            if not log_of(task) and server.ddl_queue.worker:
                await server.ddl_queue.worker.wait_past(task)
            for worker in list(server.replicated_databases.values()):
                while worker.znodes.log == log_of(task) and self.statements.get(task) not in self.reported:
                    with suppress(TimeoutError):
                        await asyncio.wait_for(worker.wait_past(sequence_number(task)), _POLL_SECONDS)
                        return
