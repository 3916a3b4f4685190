"""A server's side of the DDL queue: its worker, and the requests of ON CLUSTER.

ClickHouse: DDLWorker.cpp (`enqueueQuery`) and DistributedQueryStatusSource.cpp.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from coordinator.api import CoordinationError, NoNode, SessionLost, Watch
from replica.api.commands import AwaitDdl, EnqueueDdl
from replica.api.errors import BadArguments, KeeperException, SupportIsDisabled, Unfinished
from replica.cluster.ddl_queue.entry import QUEUE, TASK, DatabaseTask, DdlEntry, ExecutionStatus, TaskZnodes
from replica.cluster.ddl_queue.statements import DatabaseStatements, Statements
from replica.cluster.ddl_queue.worker import Host, Worker, create_status_znodes
from replica.replication.keeper.session import ServerSession, ensure_path

_SESSION_SECONDS = 10.0
_STOP_SECONDS = 5.0


class DdlQueue:
    """As in ClickHouse, there is no worker unless one is configured, here by `start`."""

    def __init__(self) -> None:
        self.worker: Worker | None = None
        self._statements: Statements | None = None
        self._tasks: asyncio.TaskGroup | None = None

    def start(self, statements: Statements) -> None:
        """Execute tasks from when the server has loaded its tables. Call it once, on the event loop."""
        self._statements = statements
        self._start_worker()

    def database_statements(self) -> DatabaseStatements:
        """Return the parser for the workers of Replicated databases. Raises SupportIsDisabled."""
        if not isinstance(self._statements, DatabaseStatements):
            raise SupportIsDisabled("This server has no DDL worker, which a Replicated database requires")
        return self._statements

    def open(self, host: Host, tasks: asyncio.TaskGroup) -> None:
        """The server has loaded its tables."""
        self._host, self._tasks, self._context = host, tasks, copy_context()
        self._start_worker()

    def _start_worker(self) -> None:
        if self._tasks is not None and self._statements is not None:
            self.worker = Worker(self._host, self._statements)
            self._tasks.create_task(self.worker.run(), name="DDL worker", context=self._context)

    async def close(self) -> None:
        """Let the current task end, so that the next start does not execute it again."""
        self._tasks = None
        if self.worker is not None:
            self.worker.is_stopping = True
            with suppress(TimeoutError):
                async with asyncio.timeout(_STOP_SECONDS):
                    await self.worker.is_idle.wait()

    async def catch_up(self, seconds: float | None = None) -> None:
        """Wait until the worker has passed the tasks that are in the queue now. Without a session, do not wait."""
        if self.worker is not None and (session := self._host.share.sessions.current):
            with suppress(TimeoutError, CoordinationError):
                async with asyncio.timeout(seconds):
                    await self.worker.wait_past(
                        max(filter(TASK.fullmatch, await session.children(QUEUE)), default="")
                    )

    async def enqueue(self, command: EnqueueDdl) -> dict[str, Any]:
        """See `EnqueueDdl`."""
        hosts = tuple(map(self._id, command.hosts))
        entry = DdlEntry(command.query, hosts, self._host.id, command.settings, command.query_id, command.version)
        session = await self._session("The statement was not queued")
        try:
            try:
                path = await session.create(f"{QUEUE}/query-", entry.to_bytes(), sequential=True)
            except NoNode:
                await ensure_path(session, QUEUE)
                path = await session.create(f"{QUEUE}/query-", entry.to_bytes(), sequential=True)
        except SessionLost as lost:
            raise KeeperException(
                f"Unknown status of the ON CLUSTER statement: {lost}. Before repeating it, look for it in "
                "system.distributed_ddl_queue"
            ) from None
        except CoordinationError as problem:
            raise KeeperException(f"The statement was not queued: {problem}") from None
        return {"task": path.rpartition("/")[2], "path": path, "port": self._host.share.settings.distributed_ddl_port}

    async def statuses(self, command: AwaitDdl) -> list[dict[str, Any]]:
        """See `AwaitDdl`."""
        if not TASK.fullmatch(command.task):
            raise BadArguments(f"{command.task!r} is not the name of a DDL task")
        task = DatabaseTask(command.task, f"{command.log}/log") if command.log else TaskZnodes(command.task)
        deadline = asyncio.get_running_loop().time() + command.seconds
        while True:
            session = await self._session(f"The task {task.root} is queued, but its status is unknown")
            try:
                return await self._wait(session, task, command, deadline)
            except SessionLost:
                continue
            except NoNode:
                raise Unfinished(
                    f"Cannot provide query execution status: the task {task.root} has been removed by the cleanup"
                ) from None
            except CoordinationError as problem:
                raise KeeperException(f"Cannot read the status of {task.root}: {problem}") from None

    async def _wait(
        self, session: ServerSession, task: TaskZnodes, command: AwaitDdl, deadline: float
    ) -> list[dict[str, Any]]:
        hosts = command.hosts if command.log else [self._id(name) for name in command.hosts]
        loop = asyncio.get_running_loop()
        while True:
            changed = Watch()
            try:
                finished = await session.children(task.finished, changed)
            except NoNode:
                await create_status_znodes(session, task)
                finished = await session.children(task.finished, changed)
            waiting = {each for each in hosts if task.znode_of(each) not in finished}
            if command.log:  # a replica of a database commits first, and is active until it has stored the change
                executing = await session.children(task.active, stored := Watch())
                if storing := set(hosts).intersection(executing) - waiting:
                    waiting, changed = waiting | storing, stored
            offline = await _offline(session, task, hosts) if waiting and command.only_active else set()
            if waiting <= offline or loop.time() >= deadline:
                break
            with suppress(TimeoutError):
                await asyncio.wait_for(changed.wait(), deadline - loop.time())
        found = await session.get_many([*map(task.active_on, hosts), *map(task.finished_on, hosts)])
        rows = []
        for name, host, active, done in zip(command.hosts, hosts, found, found[len(hosts) :], strict=False):
            status = ExecutionStatus.from_bytes(done[0]) if done else None
            state = "finished" if done else "active" if active else "offline" if host in offline else "waiting"
            if command.log and done and host in waiting:
                state = "offline" if host in offline else "active"
            rows.append(
                {"host": name, "state": state, "code": status and status.code, "message": status and status.message}
            )
        return rows

    def _id(self, name: str) -> str:
        return f"{name}:{self._host.share.settings.distributed_ddl_port}"

    async def _session(self, consequence: str) -> ServerSession:
        try:
            async with asyncio.timeout(_SESSION_SECONDS):
                return await self._host.share.sessions.live()
        except TimeoutError:
            raise KeeperException(f"{consequence}: this server has no session with the coordinator") from None


async def _offline(session: ServerSession, task: TaskZnodes, hosts: Sequence[str]) -> set[str]:
    """If no host is connected, the workers are probably starting, and all are awaited."""
    found = await session.get_many([*map(task.session_of, hosts)])
    return {host for host, node in zip(hosts, found, strict=True) if node is None} if any(found) else set()
