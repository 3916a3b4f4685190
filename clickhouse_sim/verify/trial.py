"""One run of the program: record its inserts, and fire one fault at one of them.

Around the fault, timing is made repeatable and unfavourable. The other replicas lag behind the faulty insert until
the program inserts again, and the load balancer moves on to one of them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

import pyarrow as pa

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.faults.injector import can_fire
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify.attempts import Attempt
from clickhouse_sim.verify.program import Program
from clickhouse_sim.verify.report import Step
from replica.api.commands import InsertOptions
from replica.api.errors import ClickHouseError
from replica.api.fault_points import Point
from replica.protocol.plurals import counted

PROGRAM, COORDINATOR = "program", "coordinator"

_LAG_SECONDS = 2.0  # for a program that waits for replication instead of inserting
_SYNC_SECONDS = 10.0
_BEFORE_STORING = (Point.INSERT_RECEIVED, Point.BEFORE_ASYNC_FLUSH, Point.BEFORE_WRITE, Point.BEFORE_COMMIT)
_COORDINATOR_STEPS = {Point.BLOCK_NUMBER_ALLOCATED: "allocate a block number", Point.AFTER_COMMIT: "commit a part"}


@dataclass(frozen=True, slots=True)
class Injection:
    """With `next_second`, the fault waits for the clock to advance, so that a timestamp in a retry has changed."""

    fault: Fault
    position: int
    delay: float
    next_second: bool


class Trial:
    """Implements `recording.Observer` on the cluster's event loop. It records only while `is_recording`."""

    def __init__(self, cluster: ThrowawayCluster, program: Program, injection: Injection | None) -> None:
        self._cluster = cluster
        self._program = program
        self.injection = injection
        self.is_recording = False
        self.attempts: list[Attempt] = []
        self.steps: list[Step] = []
        self.target: Attempt | None = None
        self.fired = False
        self.outwaited = False  # the program waited for the slow response
        self.reads: set[str] = set()  # replicas that read the table between the fault and the next insert
        self.mutations: list[tuple[str, int]] = []  # each with its table and the number of inserts before it
        self._fails_over = False
        self._moved_on = asyncio.Event()
        self._lag_ended = asyncio.Event()

    async def received(self, replica: str, table: str, options: InsertOptions, block: pa.Table) -> Attempt:
        attempt = Attempt(len(self.attempts) + 1, replica, table, options, block)
        if not self.is_recording:
            return attempt
        self.attempts.append(attempt)
        token = f", token {attempt.token}" * bool(attempt.token)
        self._step(attempt, PROGRAM, replica, f"insert {counted(block.num_rows, 'row')} into {table}{token}")
        if self.injection is not None and attempt.number == self.injection.position:
            self.target = attempt
            await self._catch_up()
            self._fails_over = await self._replicas_are_interchangeable()
            sends = self._cluster.replicas.host(replica).injector.sends_allowed
            sends.clear()
        elif self.fired and not self._moved_on.is_set() and self._follows_target(attempt):
            self.move_on()
            await self._catch_up()
        return attempt

    async def reached(self, attempts: Sequence[Attempt], point: Point, table: str, zookeeper_path: str) -> None:
        if self.is_recording and zookeeper_path and point in _COORDINATOR_STEPS:
            self._step(attempts[0], attempts[0].replica, COORDINATOR, f"{_COORDINATOR_STEPS[point]} in {table}")
        injection, target = self.injection, self.target
        if injection and target in attempts and not self.fired and can_fire(injection.fault, point, zookeeper_path):
            assert target is not None
            self.fired = True
            await self._fire(injection, target, table)

    async def sending(self, replica: str) -> None:
        """A killed replica restarts with a new injector, which would let the others catch up early."""
        is_killed = self.fired and self.injection and self.injection.fault.effect is Effect.KILL_REPLICA
        if is_killed and self.target and replica == self.target.replica:
            await self._lag_ended.wait()

    def answered(self, attempt: Attempt) -> None:
        if self.is_recording:
            status = attempt.outcome.status if attempt.outcome else ""
            self._step(attempt, attempt.replica, PROGRAM, attempt.error or f"OK ({status})", "response")
        if attempt is self.target:
            asyncio.get_running_loop().call_later(_LAG_SECONDS, self._end_lag)

    def scanned(self, replica: str, table: str) -> None:
        if self.fired and self.target and table == self.target.table and not self._moved_on.is_set():
            self.reads.add(replica)

    def mutated(self, table: str) -> None:
        self.mutations.append((table, len(self.attempts)))

    def move_on(self) -> None:
        """End the lag and any delay."""
        self._end_lag()
        self._moved_on.set()

    def _end_lag(self) -> None:
        self._lag_ended.set()
        if not self._moved_on.is_set():
            for host in self._cluster.replicas.running.values():
                host.injector.sends_allowed.set()

    def _follows_target(self, attempt: Attempt) -> bool:
        """During a delay, only a retry counts: other threads of the program may go on inserting."""
        assert self.injection is not None
        assert self.target is not None
        return self.injection.fault.effect is not Effect.DELAY or self.outwaited or attempt.has_rows_of(self.target)

    async def _fire(self, injection: Injection, target: Attempt, table: str) -> None:
        fault, replicas = injection.fault, self._cluster.replicas
        injector = replicas.host(target.replica).injector
        self._step(target, target.replica, target.replica, f"{fault.name}: {fault.description}", "fault")
        if injection.next_second and fault.point not in _BEFORE_STORING:
            await asyncio.sleep(1 - time.time() % 1)
        if self._fails_over and target.replica == replicas.primary and fault.effect is not Effect.DELAY:
            replicas.fail_over()
        if fault.effect is Effect.DELAY:
            injector.sends_allowed.set()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._moved_on.wait(), injection.delay)
            self.outwaited = self.attempts[-1] is target and not self._moved_on.is_set()
            return
        if fault.effect is Effect.KILL_PROGRAM:
            self._program.kill_and_restart()
        await injector.fire(fault, table, 0)

    async def _catch_up(self) -> None:
        with suppress(TimeoutError, ClickHouseError):  # the program may have stopped fetches or dropped a table
            await asyncio.wait_for(self._cluster.replicas.sync(), _SYNC_SECONDS)

    async def _replicas_are_interchangeable(self) -> bool:
        """Without equal, replicated tables the program is written for a single server."""
        replicas = self._cluster.replicas
        first, *others = [await replicas.tables(host) for host in replicas.running.values()]
        engines = (each["engine"] for each in first)
        is_local = any(
            each.endswith(("MergeTree", "Memory")) and not each.startswith("Replicated") for each in engines
        )
        return not is_local and all(each == first for each in others)

    def _step(self, attempt: Attempt, source: str, target: str, text: str, kind: str = "request") -> None:
        self.steps.append(Step(source, target, text, kind, attempt.number))
