"""Execute the tasks that list this host, in order (ClickHouse: DDLWorker.cpp).

A statement and its status are not written atomically. After a lost session the worker remembers the result and only
writes the status. After a crash it executes the statement again.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from coordinator.api import CoordinationError, Create, Delete, MultiFailed, NodeExists, NoNode, Operation, Watch
from replica.api.errors import CannotParseText, ClickHouseError, KeeperException, as_clickhouse_error
from replica.cluster.ddl_queue.cleanup import remove_old_tasks
from replica.cluster.ddl_queue.entry import (
    QUEUE,
    TASK,
    DdlEntry,
    ExecutionStatus,
    TaskZnodes,
    host_znode,
    session_znode,
)
from replica.cluster.ddl_queue.once_per_shard import READ_ONLY_SECONDS, Outcome, ShardExecution
from replica.cluster.ddl_queue.statements import Prepared, Statements
from replica.protocol.topology import Shard
from replica.replication.keeper.session import ServerSession, ensure_path
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import ServerShare

_RETRY_SECONDS = 1.0
_INITIATOR_FIRST_SECONDS = 2.0

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Host:
    """The server that a worker belongs to. `id` is `name:port`; `layout` returns the shards of a cluster name."""

    id: str
    share: ServerShare
    layout: Callable[[str], Sequence[Shard]]
    replicated_table: Callable[[str, str], TableState | None]
    wait_for_tables: Callable[[], Awaitable[None]]


class Worker:
    """`position` is the name of the last task that this host has finished or skipped."""

    def __init__(self, host: Host, statements: Statements) -> None:
        self._host = host
        self._share = host.share
        self.statements = statements
        self.position = ""
        self._queue_created = 0
        self._moved = asyncio.Event()
        self._unwritten: dict[str, Outcome] = {}
        self._cleaned_at: float | None = None
        self.is_idle = asyncio.Event()
        self.is_idle.set()
        self.is_stopping = False

    async def run(self) -> None:
        while True:
            session = await self._share.sessions.live()
            try:
                await self._register(session)
                await self._host.wait_for_tables()
                while True:
                    await self._follow_queue(session)
            except CoordinationError as problem:
                _log.warning("the DDL worker will retry: %s", problem)
            if session.alive:
                await asyncio.sleep(_RETRY_SECONDS)

    async def wait_past(self, task: str) -> None:
        while self.position < task:
            await self._moved.wait()

    async def _register(self, session: ServerSession) -> None:
        path = session_znode(self._host.id)
        for each in (QUEUE, path.rpartition("/")[0]):
            if not await session.exists(each):
                await ensure_path(session, each)
        await self._take_over(session, path)

    async def _take_over(self, session: ServerSession, path: str) -> None:
        await take_over(session, path, self._share.server_uuid.encode())

    async def _follow_queue(self, session: ServerSession) -> None:
        """Execute the new tasks, and wait for a change."""
        changed = Watch()
        tasks = [TaskZnodes(name) for name in await session.children(QUEUE, changed) if TASK.fullmatch(name)]
        if (created := (await session.get(QUEUE))[1].czxid) != self._queue_created:
            # A queue that was removed and created again is numbered from 0.
            self._queue_created, self.position, self._unwritten = created, "", {}
        new = [each for each in tasks if each.name > self.position]
        found = await session.get_many(
            [path for each in new for path in (each.root, each.finished_on(self._host.id))]
        )
        for task, node, finished in zip(new, found[::2], found[1::2], strict=True):
            if node is not None and finished is None:
                if self.is_stopping:
                    await asyncio.Event().wait()
                self.is_idle.clear()
                try:
                    await self._process(session, task, node[0], node[1].ctime / 1000)
                finally:
                    self.is_idle.set()
            self._unwritten.pop(task.name, None)
            self.position = task.name
            self._moved.set()
            self._moved.clear()
        settings, now = self._share.settings, self._share.environment.clock.now()
        if self._cleaned_at is None or now >= self._cleaned_at + settings.cleanup_delay_period:
            await remove_old_tasks(session, tasks, settings, now)
            self._cleaned_at = now
        await changed.wait()

    async def _process(self, session: ServerSession, task: TaskZnodes, data: bytes, created: float) -> None:
        try:
            entry = DdlEntry.from_bytes(data)
        except CannotParseText as error:
            entry = DdlEntry("", (self._host.id,))
            self._unwritten[task.name] = Outcome(ExecutionStatus.of(CannotParseText(f"Bad task: {error.message}")))
        if self._host.id not in entry.hosts or not await self._activate(session, task):
            return
        if task.name not in self._unwritten:
            self._unwritten[task.name] = await self._outcome(session, task, entry, created)
        await self._write_status(session, task, self._unwritten[task.name])

    async def _activate(self, session: ServerSession, task: TaskZnodes) -> bool:
        """Protect the task from cleanup. Return False if it is being removed."""
        for _ in range(2):
            with suppress(NoNode):
                await self._take_over(session, task.active_on(self._host.id))
                return True
            await create_status_znodes(session, task)
        return False

    async def _outcome(self, session: ServerSession, task: TaskZnodes, entry: DdlEntry, created: float) -> Outcome:
        try:
            prepared = await self.statements.prepare(task.name, entry)
            layout = self._host.layout(prepared.cluster)
        except Exception as problem:
            return Outcome(_status_of(problem))
        for name in filter(None, (prepared.replicated_table, prepared.altered_table)):
            if found := self._host.replicated_table(*name):
                await self._share.environment.startup.need([found.znodes.table.root])
        if prepared.replicated_table is None:
            if prepared.altered_table is not None:
                await self._wait_until_writable(*prepared.altered_table)
            return Outcome(await _executed(prepared))
        hosts = _own_shard(self._host.id, entry.hosts, layout)
        # Any replica may execute it. If the initiator does, its client reads the result without waiting for the log.
        age = max(0.0, self._share.environment.clock.now() - created)
        delay = _INITIATOR_FIRST_SECONDS - age if entry.initiator in set(hosts) - {self._host.id} else 0
        table = partial(self._host.replicated_table, *prepared.replicated_table)
        execution = ShardExecution(session, task.shard(hosts), self._host.id, table, partial(_executed, prepared))
        return await execution.run(delay if prepared.prefers_initiator else 0)

    async def _wait_until_writable(self, database: str, name: str) -> None:
        """After a crash, a replica is read-only until its old session expires. A failure would be final."""
        with suppress(TimeoutError):
            async with asyncio.timeout(READ_ONLY_SECONDS):
                while (table := self._host.replicated_table(database, name)) and table.is_readonly:
                    await asyncio.sleep(_RETRY_SECONDS / 10)

    async def _write_status(self, session: ServerSession, task: TaskZnodes, outcome: Outcome) -> None:
        host = self._host.id
        operations: list[Operation] = [
            Delete(task.active_on(host)),
            Create(task.finished_on(host), outcome.status.to_bytes()),
        ]
        if outcome.shard:
            # After a lost session, another replica may hold the lock or have executed the statement too.
            executed, lock = await session.get_many([f"{outcome.shard}/executed", f"{outcome.shard}/lock"])
            if executed is None:
                operations.append(Create(f"{outcome.shard}/executed", host_znode(host).encode()))
            if lock is not None and lock[1].ephemeral_owner == session.session_id:
                operations.append(Delete(f"{outcome.shard}/lock"))
        await session.multi_checked(operations)


async def take_over(session: ServerSession, path: str, data: bytes) -> None:
    """Create an ephemeral znode of this host, in place of one that an earlier session has left."""
    create = Create(path, data, ephemeral=True)
    try:
        await session.multi_checked([create])
    except MultiFailed as failure:
        if not isinstance(failure.error, NodeExists):
            raise failure.error from None
        await session.multi_checked([Delete(path), create])


async def create_status_znodes(session: ServerSession, task: TaskZnodes) -> None:
    """Create both or neither. ClickHouse removes `active` first, so this does not revive a task that it removes."""
    try:
        await session.multi([Create(task.active), Create(task.finished)])
    except MultiFailed as failure:
        if not isinstance(failure.error, NodeExists | NoNode):
            raise


def _own_shard(host: str, hosts: Sequence[str], layout: Sequence[Shard]) -> list[str]:
    """Return the task's hosts except those of other shards, so that a changed list of replicas gives the same."""
    name = host.rpartition(":")[0]
    own = next((each.replicas for each in layout if name in each.replicas), (name,))
    others = {replica for each in layout for replica in each.replicas} - set(own)
    return [each for each in hosts if each.rpartition(":")[0] not in others]


async def _executed(prepared: Prepared) -> ExecutionStatus:
    try:
        await prepared.run()
    except Exception as problem:
        return _status_of(problem)
    return ExecutionStatus()


def _status_of(problem: Exception) -> ExecutionStatus:
    """A statement that hits a bug must not block the queue, or stop the server at each start."""
    if isinstance(problem, CoordinationError):
        return ExecutionStatus.of(KeeperException(str(problem)))
    if not isinstance(problem, ClickHouseError | OSError):
        asyncio.get_running_loop().call_exception_handler({"message": "a DDL task failed", "exception": problem})
    return ExecutionStatus.of(as_clickhouse_error(problem))
