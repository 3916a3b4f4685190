"""One run of the program: record its history, route its statements, and fire the faults of a schedule.

The methods run on the cluster's event loop; `recording` calls them.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field, replace

import pyarrow as pa

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.faults.injector import can_fire
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query_settings import amount
from clickhouse_sim.sql.statements import Parsed
from clickhouse_sim.testing.replica_set import ReplicaSet
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import COORDINATOR, PROGRAM, Step
from clickhouse_sim.verify.run.attempts import Attempt
from clickhouse_sim.verify.run.effects import REPLICATION_TABLES, effects_of
from clickhouse_sim.verify.run.history import NO_RESPONSE, History, Statement
from clickhouse_sim.verify.run.lag import Copy, Lag, Staleness, identity
from clickhouse_sim.verify.run.schedule import Injection, Outage, Schedule
from replica.api.commands import (
    Command,
    DeduplicateInsert,
    DeduplicateInsertSelect,
    InsertOptions,
    Mutate,
    Question,
    SyncReplica,
)
from replica.api.errors import ClickHouseError, TimeoutExceeded
from replica.api.fault_points import ConnectionDropped, Point
from replica.protocol.plurals import counted
from replica.quorum.size import quorum_size
from replica.state.replicated import TableState

_BLOCKED_SECONDS = 10.0  # a statement that runs so long is taken to wait for replication
_BEFORE_STORING = (Point.INSERT_RECEIVED, Point.BEFORE_ASYNC_FLUSH, Point.BEFORE_WRITE, Point.BEFORE_COMMIT)
_COORDINATOR_STEPS = {Point.BLOCK_NUMBER_ALLOCATED: "allocate a block number", Point.AFTER_COMMIT: "commit a part"}


@dataclass(frozen=True, slots=True)
class Conditions:
    """With `next_second`, a fault waits for the clock to advance, so that a timestamp in a retry has changed.

    Without `deduplicates`, every block is stored. A daemon gets at least `backoff` seconds for a retry.
    See `History` for `vocabulary` and `only_created`.
    """

    schedule: Schedule = ()
    staleness: Staleness = Staleness.NONE
    routing: str = "sticky"
    next_second: bool = False
    deduplicates: bool = True
    backoff: float = 0.0
    vocabulary: Set[str] | None = None
    only_created: Set[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Hit:
    """A fault that fired. `inserts` is the number of inserts until then, including its `attempt`.

    `table` is the one that the attempt was writing to at that moment.
    """

    injection: Injection
    statement: Statement
    attempt: Attempt | None
    inserts: int
    table: str

    @property
    def place(self) -> str:
        return f"insert {self.attempt.number}" if self.attempt else self.statement.label


@dataclass(slots=True)
class _Counts:
    """Numbers statements and inserts as in a run without faults: what a fault has failed does not count."""

    inserts: int = 0
    shapes: Counter[str] = field(default_factory=Counter)


class Trial:
    """It records nothing before `start`."""

    def __init__(self, options: Options, conditions: Conditions, kill_program: Callable[[], None]) -> None:
        self._options = options
        self._kill_program = kill_program
        self.conditions = conditions
        self.history = History(conditions.vocabulary)
        self.hits: list[Hit] = []
        self.outwaited = False  # the program waited for the slow response
        self.no_failover = ""  # why the load balancer stayed on its replica after a fault
        self.is_recording = False
        self._pending = [each for each in conditions.schedule if not each.is_lag]
        self._armed: dict[Statement | Attempt, Injection] = {}
        self._counts = _Counts()
        self._outages: list[tuple[Fault, str, Outage]] = []  # each with its table
        self._late: set[Statement] = set()  # those that the other servers execute later
        self._watches: dict[Statement, asyncio.Task[None]] = {}
        self._delayed: dict[Statement, asyncio.Event] = {}

    async def start(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        options = self._options
        self.lag = Lag(replicas, self.conditions.staleness, options.outage_attempts, options.outage_seconds)
        if any(each.is_lag for each in self.conditions.schedule):
            self.lag.begin()
        replicas.restarts = self.is_recording = True

    async def catch_up(self) -> None:
        await self.lag.catch_up()

    async def end(self) -> None:
        """End the lag, outages and delays."""
        self._pending.clear()
        self._outages.clear()
        for each in self._delayed.values():
            each.set()
        await self._replicas.heal()
        await self.lag.end()

    async def hold(self, point: Point, copy: Copy) -> None:
        if self.is_recording and self.conditions.staleness is not Staleness.NONE:
            await (self.lag.hold_queue(copy) if point is Point.BEFORE_QUEUE else self.lag.hold_mutations(copy[1]))

    def statement_of(self, attempt: Attempt) -> Statement | None:
        return self.history.statement_of(attempt) if attempt.statement else None

    # --- statements ----------------------------------------------------------------------------------------------

    async def received(self, replica: str, sql: str) -> Statement:
        statement = self.history.add(replica, sql)
        self._step(statement, PROGRAM, replica, statement.text)
        if self.conditions.routing == "round-robin":
            self._replicas.fail_over()
        self._counts.shapes[statement.shape] += 1
        place = (0, statement.shape, self._counts.shapes[statement.shape])
        self._arm(statement, lambda each: (each.position, each.shape, each.occurrence) == place)
        return statement

    async def starting(self, statement: Statement, parsed: Parsed) -> None:
        await self._statement_point(statement, Point.INSERT_RECEIVED, outages=not statement.is_insert)
        if parsed.on_cluster:  # the DDL queue is executed in order
            await self.lag.execute_late_ddl(self._replicas.names)
        await self.lag.starting(statement)
        if (armed := self._armed.get(statement)) and armed.fault.effect is Effect.DELAY_DDL and parsed.on_cluster:
            self._late.add(statement)
            await self._hit(armed, statement, None, "", is_error=_reports_timeout(parsed.context))
        self._watches[statement] = asyncio.create_task(self._release_if_blocked(statement))

    async def executing(self, statement: Statement, server: str, command: Command) -> bool:
        """Return False if the server must not execute the command now."""
        if isinstance(command, Question):
            return True
        if server == statement.replica:
            statement.commands.append(command)
        else:
            statement.is_distributed_ddl = True
            if statement in self._late:
                if not isinstance(command, SyncReplica):
                    self.lag.defer(server, command)
                return False
        effects = effects_of(command, self._replicas.host(server).server)
        for name, table in effects.reads.items():
            await self.lag.reading(statement, (server, table), name)
        for table, is_replicated in effects.writes.items():
            if effects.subquery_reads:
                await self.lag.mutating_by_subquery(statement, table, effects.subquery_reads)
            await self.lag.writing(statement, table, self._replicas.names if is_replicated else [server])
            if is_replicated and isinstance(command, Mutate):
                self.lag.mutating(statement, table)
        if effects.subquery_reads and not self.lag.is_visible:
            for table, is_replicated in effects.writes.items():  # before the next statement changes the sources
                for name in self._replicas.names if is_replicated else [server]:
                    await self.lag.awaiting(statement, (name, table))
        statement.reads.update(effects.subquery_reads)
        statement.has_subquery |= bool(effects.subquery_reads)
        return True

    async def inspecting(self, statement: Statement, server: str, system_table: str) -> None:
        statement.inspects |= {system_table} & REPLICATION_TABLES
        if not self.lag.is_visible:
            await self.lag.catch_up([server])
        elif system_table == "parts":
            for table in self._replicas.host(server).server.stored_tables():
                await self.lag.reading(statement, (server, identity(table)), table.full_name)

    async def awaiting(self, statement: Statement, awaited: Copy) -> None:
        """`awaited` has the path of a replica in place of that of its table."""
        for name, host in self._replicas.running.items():
            for table in host.server.stored_tables():
                if isinstance(table, TableState) and table.znodes.root == awaited[1]:
                    return await self.lag.awaiting(statement, (name, table.znodes.table.root))
        return await self.lag.awaiting(statement, awaited)

    def has_fault_for(self, statement: Statement) -> bool:
        return statement in self._armed or statement in self._late

    async def executed(self, statement: Statement, context: Context) -> None:
        if statement in self._late and _reports_timeout(context):
            raise TimeoutExceeded(
                "The distributed DDL task is not finished on the other hosts within distributed_ddl_task_timeout. "
                "They are going to execute it in the background (injected fault)"
            )
        await self._statement_point(statement, Point.BEFORE_RESPONSE)

    async def ended(self, statement: Statement, error: ClickHouseError | None) -> None:
        if watch := self._watches.pop(statement, None):
            watch.cancel()
        if error is not None:
            is_dropped = isinstance(error, ConnectionDropped)
            statement.error = NO_RESPONSE if is_dropped else error.name
            statement.refusal = "" if is_dropped or statement.fault else error.message
        if statement.error and statement.fault:
            self._counts.inserts -= len(statement.attempts)
            self._counts.shapes[statement.shape] -= 1
        await self.lag.ended(statement)
        statement.ended = time.monotonic()
        self._step(statement, statement.replica, PROGRAM, statement.outcome, "response")

    async def _release_if_blocked(self, statement: Statement) -> None:
        await asyncio.sleep(_BLOCKED_SECONDS)
        await self.lag.awaiting(statement, None)

    async def _statement_point(self, statement: Statement, point: Point, *, outages: bool = False) -> None:
        if outages:
            await self._continue_outage(statement, point, "")
        if (armed := self._armed.get(statement)) and armed.fault.point is point:
            await self._hit(armed, statement, None, "")

    # --- inserts -------------------------------------------------------------------------------------------------

    async def inserting(
        self, statement: Statement | None, replica: str, table: str, options: InsertOptions, block: pa.Table
    ) -> Attempt:
        attempt = Attempt(len(self.history.attempts) + 1, replica, table, options, block)
        if statement is None:
            return attempt
        await self.lag.execute_late_ddl({replica} - {statement.replica})
        if not self.conditions.deduplicates:
            attempt.options = replace(
                options,
                deduplicate_insert=DeduplicateInsert.DISABLE,
                deduplicate_insert_select=DeduplicateInsertSelect.DISABLE,
            )
        attempt.statement, attempt.number = statement.number, len(self.history.attempts) + 1
        self.history.attempts.append(attempt)
        statement.attempts.append(attempt)
        token = f", token {attempt.token}" * bool(attempt.token)
        self._step(
            statement, PROGRAM, replica, f"{counted(block.num_rows, 'row')} for {table}{token}", insert=attempt
        )
        for delayed, is_retried in self._delayed.items():
            if any(map(attempt.has_rows_of, delayed.attempts)) and delayed is not statement:
                is_retried.set()
        self._counts.inserts += 1
        self._arm(attempt, lambda each: each.position == self._counts.inserts)
        return attempt

    async def reached(self, attempts: Sequence[Attempt], point: Point, table: str, zookeeper_path: str) -> None:
        """There are several attempts if they are flushed together."""
        recorded = [(each, statement) for each in attempts if (statement := self.statement_of(each))]
        if not recorded:
            return
        first, statement = recorded[0]
        previous = first.last_point
        for attempt, _ in recorded:
            attempt.points.add((point, zookeeper_path))
            attempt.last_point = point
        if zookeeper_path and point in _COORDINATOR_STEPS:
            self._step(statement, first.replica, COORDINATOR, f"{_COORDINATOR_STEPS[point]} in {table}", insert=first)
        await self._continue_outage(statement, point, table)
        for attempt, own in recorded:
            if (armed := self._armed.get(attempt)) and can_fire(armed.fault, point, zookeeper_path):
                await self._hit(armed, own, attempt, table)
        others = self._before(first.replica)
        if zookeeper_path and point is Point.BEFORE_COMMIT:
            self.lag.check_columns(statement, (first.replica, zookeeper_path), table)
            await self.lag.writing(statement, zookeeper_path, others)
        elif point is Point.BEFORE_QUORUM:
            size = quorum_size(first.options.insert_quorum) or len(self._replicas.names) // 2 + 1
            # The inserting replica counts, unless the block is a duplicate of a part that it may lack.
            for name in [*others, first.replica][: size - (previous is Point.AFTER_COMMIT)]:
                await self.lag.awaiting(statement, (name, zookeeper_path))

    def _before(self, replica: str) -> list[str]:
        """Return the other replicas. The one that the load balancer would choose next comes last."""
        names = self._replicas.names
        return [names[names.index(replica) - distance] for distance in range(1, len(names))]

    # --- faults --------------------------------------------------------------------------------------------------

    def _arm(self, target: Statement | Attempt, is_due: Callable[[Injection], bool]) -> None:
        if due := next(filter(is_due, self._pending), None):
            self._armed[target] = due

    async def _hit(
        self,
        injection: Injection,
        statement: Statement,
        attempt: Attempt | None,
        table: str,
        *,
        is_error: bool = True,
    ) -> None:
        fault, replicas = injection.fault, self._replicas
        del self._armed[attempt or statement]
        if injection not in self._pending:
            return None
        self._pending.remove(injection)
        self.hits.append(
            Hit(injection, statement, attempt, attempt.number if attempt else len(self.history.attempts), table)
        )
        self._mark(statement, fault, attempt)
        self.lag.begin()
        if self.conditions.next_second and not (attempt and fault.point in _BEFORE_STORING):
            await asyncio.sleep(1 - time.time() % 1)
        if fault.effect is Effect.DELAY:
            return await self._delay(statement)
        if is_error and self.conditions.routing == "failover" and statement.replica == replicas.primary:
            if reason := await self._why_single_server(statement.replica):
                self.no_failover = reason if self.history.attempts else ""  # until then, no rows can be stale
            else:
                replicas.fail_over()
        if fault.lasts:
            self._outages.append(
                (fault, table, Outage(self._options.outage_attempts, self._options.outage_seconds, 1))
            )
        if fault.effect is Effect.KILL_PROGRAM:
            self._kill_program()
        return await replicas.host(statement.replica).injector.fire(fault, table, 0)

    async def _continue_outage(self, statement: Statement, point: Point, table: str) -> None:
        for fault, affected, outage in self._outages:
            is_affected = fault.point is point and (fault.in_statements or affected == table)
            if is_affected and outage.fails_attempt():
                self._mark(statement, fault, None)
                await self._replicas.host(statement.replica).injector.fire(fault, table, 0)

    async def _delay(self, statement: Statement) -> None:
        """Respond after `--delay`, or as soon as the program has retried or ended."""
        is_retried = self._delayed[statement] = asyncio.Event()
        inserts = len(self.history.attempts)
        with suppress(TimeoutError):
            await asyncio.wait_for(is_retried.wait(), self._options.delay)
        self.outwaited = len(self.history.attempts) == inserts and not is_retried.is_set()

    async def _why_single_server(self, replica: str) -> str:
        """Return why the program cannot work behind a load balancer, if its tables show that."""
        replicas = self._replicas
        tables = {name: await replicas.tables(host) for name, host in replicas.running.items()}
        if not any(each["engine"].startswith("Replicated") for each in tables[replica]):
            return "no table is replicated"
        for each in tables[replica]:
            is_needed = each["name"] not in self.conditions.only_created and not each["name"].startswith(".inner")
            if is_needed and any(each not in others for others in tables.values()):
                return f"it uses {each['database']}.{each['name']}, which not all servers have"
        return ""

    def _mark(self, statement: Statement, fault: Fault, attempt: Attempt | None) -> None:
        statement.fault = fault.name
        text = f"{fault.name}: {fault.description}"
        self._step(statement, statement.replica, statement.replica, text, "fault", attempt)

    def _step(
        self,
        statement: Statement,
        source: str,
        target: str,
        text: str,
        kind: str = "request",
        insert: Attempt | None = None,
    ) -> None:
        self.history.steps.append(Step(source, target, text, kind, insert.number if insert else 0, statement.number))


def _reports_timeout(context: Context) -> bool:
    """Return whether ON CLUSTER fails if some hosts are late (DDLOnClusterQueryStatusSource.cpp)."""
    settings = context.effective_settings
    waits = amount(settings.get("distributed_ddl_task_timeout", "180").lstrip("-")) > 0
    return waits and settings.get("distributed_ddl_output_mode", "throw") in (
        "throw",
        "none",
        "throw_only_active",
        "none_only_active",
    )
