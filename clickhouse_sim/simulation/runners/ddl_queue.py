"""The workload of the DDL queue on two shards.

A task either creates a database on each host, or truncates a replicated table once per shard. The workers run
commands instead of SQL, and each execution is checked against the coordinator's znodes as it starts.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.harness.waiting import CONVERGENCE_SECONDS, pause, within
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.model.names import Names
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.runners.cluster_workload import ShardedWorkload
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.world import Life
from coordinator.core.processor import Transaction
from coordinator.core.tree import NodeCreated
from replica.api.commands import AwaitDdl, CreateDatabase, DropPartition, EnqueueDdl, ShowCreateTable
from replica.api.errors import ClickHouseError
from replica.cluster.ddl_queue.entry import QUEUE, DdlEntry, ExecutionStatus, TaskZnodes
from replica.cluster.ddl_queue.once_per_shard import MOST_TRIES
from replica.cluster.ddl_queue.statements import Prepared
from replica.protocol.plurals import counted
from replica.protocol.topology import Topology
from replica.server.service.server import Server

IN_ORDER = INVARIANTS.add("each DDL task runs on each of its hosts in order")
NOT_REPEATED = INVARIANTS.add("only a restart makes a host repeat a DDL task")
ONCE_PER_SHARD = INVARIANTS.add("a replicated DDL task runs once per shard")

NAMES = Names()
REPEATED = NAMES.add("a DDL task was repeated after a restart")
LATE_STATUS = NAMES.add("a DDL status was written in a later session")
TRIED_AGAIN = NAMES.add("a shard tried a DDL task again")
CAUGHT_UP = NAMES.add("a restarted host executed a DDL task that it had missed")

_TOPOLOGY = Topology.uniform(2, 2)
_TRUNCATE = "TRUNCATE"


@dataclass(frozen=True, slots=True)
class DdlPlan:
    """Each client queues `statements` tasks."""

    clients: int = 2
    statements: int = 12
    pause_seconds: int = 5
    faults: int = 25
    longest_down_seconds: int = 15


@dataclass(slots=True)
class _Execution:
    host: str
    life: Life[Server]
    session: int  # the one in which the host marked the task active
    has_succeeded: bool = False


class DdlWorkload(ShardedWorkload[DdlPlan]):
    def __init__(self, tape: Tape, plan: DdlPlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self._znodes: dict[str, bytes] = {}  # all that were ever created in the queue
        self._entries: dict[str, DdlEntry] = {}
        self._sessions: dict[str, int] = {}  # the last owner of each `active` znode
        self._down: set[tuple[str, str]] = set()  # tasks, each with a host that was down when it was queued
        self._executions: dict[str, list[_Execution]] = {}
        self._acknowledged: list[str] = []
        # Violations are raised later, because a worker would record an exception as the statement's error.
        self._broken: list[PropertyBroken] = []

    async def setup(self) -> None:
        self.cluster = ShardedCluster(self.tape, _TOPOLOGY, recording=self.recording, follow=self._follow)
        self.world.on_start = self._start_worker
        for name in self.cluster.replicas:
            self._start_worker(name)
        await self.cluster.execute_everywhere(DEFINITION)
        self.faults = Faults(self.scene(), self.plan.longest_down_seconds)

    def clients(self) -> list[Client]:
        return [self._submit(number) for number in range(self.plan.clients)]

    async def check(self) -> Result:
        await self.cluster.converge()
        await within(CONVERGENCE_SECONDS, self._all_finished(), "after healing, a host has not finished a DDL task")
        await self._check_results()
        summary = f"{counted(len(self._acknowledged), 'DDL task')} acknowledged"
        return Result(summary, {"acknowledged": self._acknowledged})

    async def _submit(self, number: int) -> None:
        client, servers = self.cluster.client(f"c{number}"), _TOPOLOGY.servers
        for position in range(self.plan.statements):
            await pause(self.tape, self.plan.pause_seconds, "pause before a DDL statement")
            query = self.tape.choose("statement", (f"d{number}_{position}", _TRUNCATE))
            hosts = self.tape.choose("cluster", (servers, servers, _TOPOLOGY.shards[0].replicas))
            initiator = self.tape.choose("replica", servers)
            with suppress(ClickHouseError):
                (queued,) = await client.execute(initiator, EnqueueDdl(query, hosts))
                self._acknowledged.append(queued["task"])
                for row in await client.execute(initiator, AwaitDdl(queued["task"], hosts, seconds=2)):
                    if row["state"] == "finished" and self._status(queued["task"], row["host"]) is None:
                        self._fail(IN_ORDER, f"{initiator} reports that {row['host']} has finished {queued['task']}")

    def _start_worker(self, name: str) -> None:
        self.cluster.server(name).ddl_queue.start(_Commands(self, name))

    async def execute(self, host: str, task: str, query: str) -> None:
        """Execute a task for the worker of `host`, after checking that the worker may start it."""
        life = self.world.life(host)
        execution = _Execution(host, life, self._sessions[TaskZnodes(task).active_on(f"{host}:9000")])
        self._check_start(task, execution)
        self._executions.setdefault(task, []).append(execution)
        await life.server.execute(DropPartition("default", "t") if query == _TRUNCATE else CreateDatabase(query))
        execution.has_succeeded = True
        await pause(self.tape, 1, "duration of a DDL statement")

    # --- invariants ----------------------------------------------------------------------------------------------

    def _follow(self, transaction: Transaction) -> None:
        for change in transaction.changes:
            if not (isinstance(change, NodeCreated) and change.path.startswith(f"{QUEUE}/")):
                continue
            self._znodes[change.path] = change.data or b""
            match change.path.removeprefix(f"{QUEUE}/").split("/"):
                case [task]:
                    self._entries[task] = DdlEntry.from_bytes(change.data or b"")
                    self._down |= {(task, name) for name in _TOPOLOGY.servers if name not in self.world.running}
                case [_, "active", _]:
                    self._sessions[change.path] = change.owner
                case [task, "finished", host]:
                    own = [each for each in self._executions.get(task, ()) if each.host == host.partition(":")[0]]
                    if own and own[-1].session != self._sessions[TaskZnodes(task).active_on(host)]:
                        self.sometimes[LATE_STATUS] += 1

    def _check_start(self, task: str, now: _Execution) -> None:
        host, entry, earlier = now.host, self._entries[task], self._executions.get(task, [])
        if f"{host}:9000" not in entry.hosts:
            self._fail(IN_ORDER, f"{host} executes {task}, which does not list it")
        for name, each in self._entries.items():
            if name < task and f"{host}:9000" in each.hosts and self._status(name, host) is None:
                self._fail(IN_ORDER, f"{host} executes {task} before it has finished {name}")
        own = [each for each in earlier if each.host == host]
        is_known = any(each.life is now.life and (each.has_succeeded or entry.query != _TRUNCATE) for each in own)
        if is_known or self._status(task, host) is not None:
            self._fail(NOT_REPEATED, f"{host} executes {task} again")
        if any(execution.life is not now.life for execution in own):
            self.sometimes[REPEATED] += 1
        if (task, host) in self._down:
            self.sometimes[CAUGHT_UP] += 1
        if entry.query == _TRUNCATE:
            self._check_shard(task, now)

    def _check_shard(self, task: str, now: _Execution) -> None:
        """Check that a shard does not repeat a replicated task, or try it too often.

        The lock and `executed` protect a statement only while the sessions of the executing hosts last.
        """
        tries, sessions = self._in_shard(task, now.host), self.world.service.session_ids()
        if tries:
            self.sometimes[TRIED_AGAIN] += 1
        is_recorded = any(
            path.startswith(TaskZnodes(task).shards) and self._is_flag(path, now.host) for path in self._znodes
        )
        is_protected = is_recorded or any(each.has_succeeded and each.session in sessions for each in tries)
        if len(tries) >= MOST_TRIES or (is_protected and now.session in sessions):
            self._fail(ONCE_PER_SHARD, f"{now.host} executes {task} after {', '.join(each.host for each in tries)}")

    async def _all_finished(self) -> None:
        while not self._broken and any(
            TaskZnodes(task).finished_on(host) not in self._znodes
            for task, entry in self._entries.items()
            for host in entry.hosts
        ):
            await asyncio.sleep(1)
        if self._broken:
            raise self._broken[0]

    async def _check_results(self) -> None:
        if lost := set(self._acknowledged) - self._entries.keys():
            raise PropertyBroken(IN_ORDER, f"{min(lost)} was acknowledged, but is not in the queue")
        for task, entry in self._entries.items():
            for host in (each.partition(":")[0] for each in entry.hosts):
                if entry.query == _TRUNCATE:
                    if self._status(task, host) == ExecutionStatus() and not self._in_shard(task, host):
                        raise PropertyBroken(ONCE_PER_SHARD, f"the shard of {host} has not executed {task}")
                elif all(each.host != host for each in self._executions.get(task, ())):
                    raise PropertyBroken(IN_ORDER, f"{host} has finished {task} without executing it")
                elif self._status(task, host) == ExecutionStatus():
                    try:
                        await self.cluster.server(host).execute(ShowCreateTable(entry.query, ""))
                    except ClickHouseError as error:
                        raise PropertyBroken(IN_ORDER, f"{task} succeeded on {host}, but: {error.message}") from None

    def _in_shard(self, task: str, host: str) -> list[_Execution]:
        shard = _TOPOLOGY.shard_of(host)
        return [each for each in self._executions.get(task, ()) if _TOPOLOGY.shard_of(each.host) == shard]

    def _is_flag(self, path: str, host: str) -> bool:
        return path.endswith("/executed") and f"{host}:" in path

    def _status(self, task: str, host: str) -> ExecutionStatus | None:
        data = self._znodes.get(TaskZnodes(task).finished_on(f"{host}:9000"))
        return None if data is None else ExecutionStatus.from_bytes(data)

    def _fail(self, invariant: str, message: str) -> None:
        self._broken.append(PropertyBroken(invariant, message))


@dataclass(frozen=True, slots=True)
class _Commands:
    """Implements the worker's port `Statements` with the workload's commands, so that no SQL is parsed."""

    workload: DdlWorkload
    host: str

    async def prepare(self, task: str, entry: DdlEntry) -> Prepared:
        table = ("default", "t") if entry.query == _TRUNCATE else None
        return Prepared("default", partial(self.workload.execute, self.host, task, entry.query), table)

    def shown(self, entry: DdlEntry) -> tuple[str, DdlEntry]:
        return "default", entry
