"""The fault points, peers, random choices and DDL queue of a server, as a trial controls them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.execute.ddl_statements import DispatchedStatements
from clickhouse_sim.sql.execute.on_cluster.queued_statement import PEERS_SETTING
from clickhouse_sim.verify.backends.model.lag.lag import Copy
from clickhouse_sim.verify.backends.model.recording.attribution import (
    ATTEMPTS,
    IS_READING,
    IS_SENDING,
    STATEMENT,
    StatementServers,
    current_origins,
    current_statement,
)
from clickhouse_sim.verify.backends.model.trial import Trial
from replica.api.commands import (
    AwaitDdl,
    BlockOutcome,
    Command,
    EnqueueDdl,
    RowSource,
    SyncReplica,
)
from replica.api.fault_points import Point
from replica.api.rows import InsertBlock, Scan
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.cluster.ddl_queue.queue import DdlQueue
from replica.cluster.ddl_queue.statements import Compiled, Prepared, Statements
from replica.cluster.distributed.connections import REPLICA_DRAW
from replica.cluster.distributed.table import DistributedTable
from replica.protocol.log_entry import LogEntry
from replica.server.service.server import Server
from replica.storage.runtime.environment import Chance, Peer, Peers
from replica.storage.runtime.fault_points import FaultPoints, Sharding

T = TypeVar("T")


def _is_between_servers(point: Point) -> bool:
    """Return True at the request or response of a block that a Distributed table sent, and not the program."""
    is_at_an_end = point in (Point.INSERT_RECEIVED, Point.BEFORE_RESPONSE)
    return is_at_an_end and any(attempt.origins for attempt in ATTEMPTS.get())


class ObservedPoints(FaultPoints):
    def __init__(self, inner: FaultPoints, trial: Trial, replica: str, server: Server) -> None:
        self._inner = inner
        self._server = server
        self._replica = replica
        self._trial = trial

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        """Pass a point to the part of the trial that controls it: send queues, lag, or the faults of inserts."""
        await self._inner.reach(point, table, zookeeper_path)
        copy = (self._replica, zookeeper_path or table)
        if point in (Point.BEFORE_QUEUE, Point.BEFORE_WAIT) and (sender := self._distributed(table)):
            await self._control_sends(point, sender)
        elif point is Point.BEFORE_QUEUE:
            if self._trial.holds_queues:
                await self._trial.lag.hold_queue(copy)
        elif point is Point.BEFORE_ASSIGNMENT:
            if self._trial.holds_queues:
                await self._trial.lag.hold_mutations(copy[1])
        elif point is Point.BEFORE_READ:
            await self._reading(copy, table)
        elif point is Point.BEFORE_OPTIMIZE_WAIT:  # it waits for the whole queue, and not only for its own merges
            await self._trial.lag.catch_up_copy(copy)
        elif point is Point.BEFORE_ORIGINAL_QUORUM:
            if self._trial.is_recording:
                await self._trial.lag.downtime.end()
        elif point is Point.BEFORE_WAIT:
            if statement := current_statement():
                await self._trial.awaiting(statement, copy)
        elif (statement := current_statement()) and statement.kind is Kind.CHANGE:
            await self._trial.passed(statement, self._replica, point, table, zookeeper_path)
        elif not _is_between_servers(point):
            await self._trial.reached(current_origins(), self._replica, point, table, zookeeper_path)

    def _distributed(self, table: str) -> DistributedTable | None:
        return next((found for found in self._server.views.distributed.values() if found.full_name == table), None)

    async def _control_sends(self, point: Point, sender: DistributedTable) -> None:
        if not self._trial.is_recording:
            return
        sends = self._trial.lag.sends
        if point is Point.BEFORE_QUEUE:
            await sends.released.wait()
        else:
            await sends.make_room(sender)

    async def _reading(self, copy: Copy, table: str) -> None:
        if statement := current_statement():
            await self._trial.lag.reading(statement, copy, table)
            if not statement.attempts or statement.attempts[0].options.row_source is not RowSource.DATA:
                self._trial.overtaking(statement, table)

    def placed(self, sharding: Sharding) -> np.ndarray:
        return self._trial.placed(current_origins(), sharding)

    def received(self, table: str, rows: pa.Table) -> None:
        if self._trial.conditions.schedule:  # only a run without faults is checked for merged rows
            return
        for attempt in current_origins():
            if table != attempt.table:
                attempt.passed_on.append((table, rows))

    def queued(self, file: str) -> None:
        if self._trial.is_recording:
            self._trial.lag.sends.queued(self._replica, file, attempts := current_origins())
            for each in attempts:
                each.is_queued = True

    def sending(self, files: Sequence[str]) -> None:
        IS_SENDING.set(True)
        ATTEMPTS.set(self._trial.lag.sends.attempts_in(self._replica, files) if self._trial.is_recording else ())

    def holds(self, zookeeper_path: str, entry: LogEntry) -> bool:
        return self._trial.holds_queues and self._trial.lag.holds_entry((self._replica, zookeeper_path), entry)


@dataclass(frozen=True, slots=True)
class ObservedPeers(Peers):
    inner: Peers
    trial: Trial

    def connect(self, name: str) -> Peer:
        return _ObservedPeer(self.inner.connect(name), self.trial)


@dataclass(frozen=True, slots=True)
class _ObservedPeer:
    """Lets the other server know which of the program's inserts a block comes from."""

    inner: Peer
    trial: Trial

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        return await self.inner.execute(command)

    async def scan(self, request: Scan) -> pa.Table:
        return await self.inner.scan(request)

    async def insert(self, request: InsertBlock) -> BlockOutcome:
        self.trial.forwarded[id(request.block)] = (current_origins(), IS_SENDING.get())
        try:
            return await self.inner.insert(request)
        finally:
            del self.trial.forwarded[id(request.block)]


@dataclass(frozen=True, slots=True)
class OrderedReplicas:
    """With `load_balancing = 'random'`, inserts go to a shard's first replica and reads to its last, which lags."""

    inner: Chance

    def choose(self, label: str, options: Sequence[T]) -> T:
        if label == REPLICA_DRAW:
            return options[-1 if IS_READING.get() else 0]
        return self.inner.choose(label, options)


class ObservedDdlQueue(DdlQueue):
    """Lets the trial decide when each host executes a task, and attributes the work to the program's statement."""

    def __init__(self, trial: Trial, name: str) -> None:
        super().__init__()
        self._trial = trial
        self._name = name
        self.database_hosts: dict[str, dict[str, str]] = {}  # the server of each replica, by database path

    def start(self, statements: Statements) -> None:
        assert isinstance(statements, DispatchedStatements)
        self._dispatched, self.shown = statements, statements.shown
        super().start(self)

    async def prepare(self, task: str, entry: DdlEntry) -> Prepared:
        trial, dispatched = self._trial, self._dispatched
        if not (trial.is_recording and (statement := await trial.lag.ddl.wait_for_turn(self._name, task))):
            # The setup must not fail by chance, as when it creates a view of a column that it has just added.
            return await dispatched.prepare(task, replace(entry, settings={**entry.settings, PEERS_SETTING: "1"}))
        prepared = await dispatched.prepare(task, entry, StatementServers(dispatched.servers, statement))
        if statement.ended is not None and any(isinstance(each, SyncReplica) for each in statement.commands):
            return replace(prepared, run=lambda: asyncio.sleep(0))  # it changes nothing, and no client waits for it
        return replace(prepared, prefers_initiator=False)  # the trial has chosen the order

    async def compile(self, database: str, task: str, entry: DdlEntry) -> Compiled:
        trial, dispatched = self._trial, self._dispatched
        statement = await trial.lag.ddl.wait_for_turn(self._name, task) if trial.is_recording else None
        STATEMENT.set(statement)  # the worker's task executes the commands
        servers = StatementServers(dispatched.servers, statement) if statement else None
        return await dispatched.compile(database, task, entry, servers)

    async def enqueue(self, command: EnqueueDdl) -> dict[str, Any]:
        if not (statement := current_statement()):
            return await super().enqueue(command)
        async with self._trial.lag.ddl.registering:
            queued = await super().enqueue(command)
            self._trial.lag.ddl.statements[queued["task"]] = statement
        await self._trial.distribute(statement, queued["task"], command.hosts)
        return queued

    async def statuses(self, command: AwaitDdl) -> list[dict[str, Any]]:
        """Return the state of a DDL task on each host, with the held ones as offline.

        The fault that holds a host reports the timeout itself, without the wait.
        """
        if not current_statement():
            return await super().statuses(command)
        await self._trial.replicas.heal()
        task = f"{command.log}/log/{command.task}" if command.log else command.task
        servers = self.database_hosts.get(command.log, {})
        held = [host for host in command.hosts if self._trial.lag.ddl.is_held(servers.get(host, host), task)]
        rows = await super().statuses(
            replace(command, hosts=tuple(each for each in command.hosts if each not in held))
        )
        return rows + [{"host": each, "state": "offline", "code": None, "message": None} for each in held]
