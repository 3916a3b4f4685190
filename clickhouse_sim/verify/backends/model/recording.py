"""Report statements, inserts and the fault points that they pass to a trial."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Coroutine, Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa

from clickhouse_sim.endpoints.servers import LocalReplica, OnLoop
from clickhouse_sim.faults.results import has_limit, may_break
from clickhouse_sim.faults.statements import kind_of
from clickhouse_sim.sql.ddl.create import DerivedCreate
from clickhouse_sim.sql.ddl_statements import DispatchedStatements
from clickhouse_sim.sql.dispatch import is_read_only
from clickhouse_sim.sql.insert import InsertSelect
from clickhouse_sim.sql.request import StatementObserver
from clickhouse_sim.sql.select import Query
from clickhouse_sim.sql.servers import Member, Replica, Servers
from clickhouse_sim.sql.session import ContextChange
from clickhouse_sim.sql.statements import Parsed
from clickhouse_sim.sql.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.temporary.routing import is_temporary
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.testing.replica_host import ReplicaHost
from clickhouse_sim.testing.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.placement import routes
from clickhouse_sim.verify.backends.model.results import view_queries
from clickhouse_sim.verify.backends.model.trial import Trial
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.statements import NO_RESPONSE, Statement, error_name
from replica.api.commands import (
    AwaitDdl,
    BlockOutcome,
    Command,
    CreateRefreshableView,
    DescribeStorage,
    EnqueueDdl,
    InsertOptions,
    InsertStatus,
    RankReplicas,
    RowSource,
    SyncReplica,
)
from replica.api.errors import ClickHouseError
from replica.api.fault_points import ConnectionDropped, Point
from replica.ddl_queue.entry import DdlEntry
from replica.ddl_queue.queue import DdlQueue
from replica.ddl_queue.statements import Prepared, Statements
from replica.dedup.tokens import SourceToken
from replica.distributed.connections import REPLICA_DRAW
from replica.engines.views import Name
from replica.metadata.clauses import engine_name
from replica.protocol.log_entry import LogEntry
from replica.runtime.environment import Chance, Environment, Peer, Peers
from replica.runtime.fault_points import FaultPoints, Sharding
from replica.service.server import Server, ServerConfig
from replica.state.dictionary import Dictionary
from replica.state.memory import MemoryTable

T = TypeVar("T")

_HOOK_SECONDS = 3600.0
_LOCAL_ENGINES = ("Dictionary", "Join", "Set", "Memory")
_UNREADABLE = "(not one statement)"
_STATEMENT: ContextVar[Statement | None] = ContextVar("statement", default=None)
_ATTEMPTS: ContextVar[Sequence[Attempt]] = ContextVar("attempts", default=())
_IS_SENDING: ContextVar[bool] = ContextVar("is_sending", default=False)  # from a send queue
_IS_READING: ContextVar[bool] = ContextVar("is_reading", default=False)


def _origins() -> list[Attempt]:
    """Return the program's inserts that the current task works for."""
    return list(dict.fromkeys(one for each in _ATTEMPTS.get() for one in each.origins or [each] if one.statement))


def _statement() -> Statement | None:
    """A background task inherits the statement that created its table, but outlives it."""
    statement = _STATEMENT.get()
    return statement if statement and statement.ended is None else None


@contextmanager
def observed(cluster: ThrowawayCluster, trial: Trial, host: ReplicaHost) -> Iterator[StatementObserver]:
    """Record the statement that a client's thread runs inside the block."""
    observer, error = _Observer(trial, host, cluster.replicas), None
    try:
        yield observer
    except ClickHouseError as raised:
        error = type(raised)(raised.message)  # a traceback would keep the data in memory
        raise
    finally:
        with suppress(ConnectionDropped, CancelledError):  # the replica or the cluster has ended
            if error and not observer.statement:
                observer.received(_UNREADABLE)
            if observer.statement:
                cluster.call(trial.ended(observer.statement, error))


async def load_dictionaries(trial: Trial, replicas: ReplicaSet) -> None:
    """Load the dictionaries of the schema and the setup once after each start of a server, as on a server in use.

    Otherwise a server that missed a reload would load fresh rows on first use. The same applies to those that the
    program creates and then reloads on one server.
    """
    preloaded = [(database, table) for database, _, table in (n.partition(".") for n in trial.conditions.preloaded)]
    for name, host in list(replicas.running.items()):
        server, known = host.server, trial.dictionaries.get(name)
        if isinstance(server, RecordingServer) and known != [] and not server.has_loaded_dictionaries:
            with suppress(ConnectionDropped):
                trial.dictionaries.setdefault(name, await host.call(server.load_dictionaries(known)))
                server.has_loaded_dictionaries = True
        if isinstance(server, RecordingServer) and preloaded and name != replicas.names[0]:
            with suppress(ConnectionDropped):
                await host.call(server.load_dictionaries(preloaded))


class _Observer(StatementObserver):
    def __init__(self, trial: Trial, host: ReplicaHost, replicas: ReplicaSet) -> None:
        self._trial = trial
        self._replicas = replicas
        self._host = host
        self.statement: Statement | None = None

    def received(self, sql: str) -> None:
        self.statement = self._host.on_loop(self._trial.received(self._host.name, sql), _HOOK_SECONDS)

    def parsed(self, statement: Parsed, servers: Servers) -> Servers:
        assert self.statement is not None
        self._parsed = statement
        self.statement.kind = kind_of(statement)
        self._trial.faults.clients[self.statement] = self.client
        self.statement.is_http, self.statement.sends_status_early = (
            self.client.is_http,
            self.client.sends_status_early,
        )
        self.statement.uses_keeper = bool(statement.on_cluster)
        queries = (step.query if isinstance(step, InsertSelect) else step for step in statement.steps)
        contexts = [each.context for each in queries if isinstance(each, Query)]
        self.statement.may_skip_shards = any(each.is_on("skip_unavailable_shards", default=True) for each in contexts)
        self.statement.skips_shards = any(each.is_on("skip_unavailable_shards") for each in contexts)
        self.statement.has_limit = has_limit(statement, view_queries(self._host.server.views))
        self.statement.may_break = may_break(statement)
        self.statement.changes_session = _changes_session(statement)
        self._host.on_loop(load_dictionaries(self._trial, self._replicas), _HOOK_SECONDS)
        self._host.on_loop(self._trial.starting(self.statement, statement), _HOOK_SECONDS)
        return _StatementServers(servers, self.statement)

    def started(self) -> None:
        assert self.statement is not None
        if self._trial.faults.is_armed_for(self.statement):
            self._host.on_loop(self._trial.faults.started(self.statement), _HOOK_SECONDS)

    def rewritten(self, statement: Parsed) -> Parsed:
        assert self.statement is not None
        return self._trial.results.altered(self.statement, statement, self._host.server.views)

    def executed(self) -> None:
        assert self.statement is not None
        # Without a fault, the response leaves even if the replica has ended.
        if self._trial.faults.is_armed_for(self.statement):
            self._host.on_loop(self._trial.faults.executed(self.statement, self._parsed.context), _HOOK_SECONDS)

    def sending_result(self) -> None:
        assert self.statement is not None
        self.statement.has_result = True
        if self._trial.faults.is_armed_for(self.statement):
            self._host.on_loop(self._trial.faults.sending_result(self.statement), _HOOK_SECONDS)

    def streaming(self) -> None:
        assert self.statement is not None
        self.statement.is_streamed = True
        if self._trial.faults.is_armed_for(self.statement):
            self._host.on_loop(self._trial.faults.streaming(self.statement), _HOOK_SECONDS)


def _changes_session(statement: Parsed) -> bool:
    return any(
        isinstance(step, ContextChange)
        or (is_temporary(step) and not is_read_only(statement))
        or (isinstance(step, DerivedCreate) and step.tree.get("database") == TEMPORARY_DATABASE)
        for step in statement.steps
    )


@dataclass(frozen=True, slots=True)
class _StatementServers:
    """Makes the statement known to the tasks that serve its requests. See `Servers`."""

    servers: Servers
    statement: Statement

    def local(self) -> Member:
        return self.servers.local()

    def members(self) -> Sequence[Member]:
        return self.servers.members()

    @contextmanager
    def connect(self, member: Member) -> Iterator[Replica]:
        self.statement.servers.add(member.name)
        with self.servers.connect(member) as replica:
            assert isinstance(replica, LocalReplica)
            yield replace(replica, on_loop=_OnLoopFor(self.statement, replica.on_loop))


@dataclass(frozen=True, slots=True)
class _OnLoopFor:
    statement: Statement
    on_loop: OnLoop

    def __call__(self, work: Coroutine[Any, Any, T], seconds: float) -> T:
        async def within() -> T:
            _STATEMENT.set(self.statement)
            return await work

        try:
            return self.on_loop(within(), seconds)
        except ConnectionDropped:
            if not getattr(work, "cr_suspended", False):
                work.close()  # the replica was killed before it could start
            raise


class _ObservedPoints(FaultPoints):
    def __init__(self, inner: FaultPoints, trial: Trial, replica: str, server: Server) -> None:
        self._inner = inner
        self._server = server
        self._replica = replica
        self._trial = trial

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        await self._inner.reach(point, table, zookeeper_path)
        copy = (self._replica, zookeeper_path or table)
        if point is Point.BEFORE_QUEUE and any(
            each.full_name == table for each in self._server.views.distributed.values()
        ):
            if self._trial.is_recording:
                await self._trial.lag.sends.released.wait()
        elif point in (Point.BEFORE_QUEUE, Point.BEFORE_ASSIGNMENT):
            await self._trial.hold(point, copy)
        elif point is Point.BEFORE_READ:
            if statement := _statement():
                await self._trial.lag.reading(statement, copy, table)
                if not statement.attempts or statement.attempts[0].options.row_source is not RowSource.DATA:
                    self._trial.overtaking(statement, table)
        elif point is Point.BEFORE_OPTIMIZE_WAIT:
            await self._trial.lag.syncing(copy)
        elif point is Point.BEFORE_WAIT:
            if statement := _statement():
                await self._trial.awaiting(statement, copy)
        elif not (
            point in (Point.INSERT_RECEIVED, Point.BEFORE_RESPONSE) and any(each.origins for each in _ATTEMPTS.get())
        ):
            await self._trial.reached(_origins(), self._replica, point, table, zookeeper_path)

    def placed(self, sharding: Sharding) -> np.ndarray:
        return self._trial.placed(_origins(), sharding)

    def queued(self, file: str) -> None:
        if self._trial.is_recording:
            self._trial.lag.sends.queued(self._replica, file, attempts := _origins())
            for each in attempts:
                each.is_queued = True

    def sending(self, files: Sequence[str]) -> None:
        _IS_SENDING.set(True)
        _ATTEMPTS.set(self._trial.lag.sends.attempts_in(self._replica, files) if self._trial.is_recording else ())

    def holds(self, zookeeper_path: str, entry: LogEntry) -> bool:
        return self._trial.holds_queues and self._trial.lag.holds_entry((self._replica, zookeeper_path), entry)


@dataclass(frozen=True, slots=True)
class _ObservedPeers(Peers):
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

    async def scan(self, database: str, table: str, columns: list[str] | None = None) -> pa.Table:
        return await self.inner.scan(database, table, columns)

    async def insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        self.trial.forwarded[id(block)] = (_origins(), _IS_SENDING.get())
        try:
            return await self.inner.insert(database, table, options, source_number, block)
        finally:
            del self.trial.forwarded[id(block)]


@dataclass(frozen=True, slots=True)
class _OrderedReplicas:
    """With `load_balancing = 'random'`, inserts go to a shard's first replica and reads to its last, which lags."""

    inner: Chance

    def choose(self, label: str, options: Sequence[T]) -> T:
        if label == REPLICA_DRAW:
            return options[-1 if _IS_READING.get() else 0]
        return self.inner.choose(label, options)


class _ObservedDdlQueue(DdlQueue):
    """Lets the trial decide when each host executes a task, and attributes the work to the program's statement."""

    def __init__(self, trial: Trial, name: str) -> None:
        super().__init__()
        self._trial = trial
        self._name = name

    def start(self, statements: Statements) -> None:
        assert isinstance(statements, DispatchedStatements)
        self._dispatched, self.shown = statements, statements.shown
        super().start(self)

    async def prepare(self, task: str, entry: DdlEntry) -> Prepared:
        trial, dispatched = self._trial, self._dispatched
        if not (trial.is_recording and (statement := await trial.lag.ddl.wait_for_turn(self._name, task))):
            return await dispatched.prepare(task, entry)
        prepared = await dispatched.prepare(task, entry, _StatementServers(dispatched.servers, statement))
        if statement.ended is not None and any(isinstance(each, SyncReplica) for each in statement.commands):
            return replace(prepared, run=lambda: asyncio.sleep(0))  # it changes nothing, and no client waits for it
        return replace(prepared, prefers_initiator=False)  # the trial has chosen the order

    async def enqueue(self, command: EnqueueDdl) -> dict[str, Any]:
        if not (statement := _statement()):
            return await super().enqueue(command)
        async with self._trial.lag.ddl.registering:
            queued = await super().enqueue(command)
            self._trial.lag.ddl.statements[queued["task"]] = statement
        await self._trial.distribute(statement, queued["task"], command.hosts)
        return queued

    async def statuses(self, command: AwaitDdl) -> list[dict[str, Any]]:
        """The fault that holds a host reports the timeout itself, without the wait."""
        if not _statement():
            return await super().statuses(command)
        await self._trial.heal()
        held = [each for each in command.hosts if self._trial.lag.ddl.is_held(each, command.task)]
        rows = await super().statuses(
            replace(command, hosts=tuple(each for each in command.hosts if each not in held))
        )
        return rows + [{"host": each, "state": "offline", "code": None, "message": None} for each in held]


class RecordingServer(Server):
    has_loaded_dictionaries = False

    def __init__(self, trial: Trial, environment: Environment, config: ServerConfig) -> None:
        super().__init__(
            replace(
                environment,
                fault_points=_ObservedPoints(environment.fault_points, trial, config.name, self),
                peers=_ObservedPeers(environment.peers, trial),
                chance=_OrderedReplicas(environment.chance),
            ),
            replace(config, preserves_rows=True),
        )
        self._trial = trial
        self.ddl_queue = _ObservedDdlQueue(trial, config.name)
        self._queued: list[Attempt] = []
        self._reads.on_memory_read = self._note_local_read

    def _note_local_read(self, table: MemoryTable) -> None:
        definition = table.definition
        if isinstance(table, Dictionary) and table.is_direct:
            return
        engine = engine_name(definition)
        if (statement := _statement()) and engine in _LOCAL_ENGINES and definition.database != TEMPORARY_DATABASE:
            statement.local_reads[table.full_name, self._config.name] = engine

    async def load_dictionaries(self, names: Collection[Name] | None = None) -> list[Name]:
        """Load these dictionaries, or all, as a first query would. Return all names. Failures leave no trace."""
        await self.started.wait()
        found = self._registry.dictionaries()
        errors = {table: table.error for table in found.values()}
        for name, table in found.items():
            if table.loaded_at is None and (names is None or name in names):
                with suppress(ClickHouseError):
                    await table.reload(self._reads.neighbours((name,)))
        for table in (each for each in errors if each.loaded_at is None):
            table.error = errors[table]  # SYSTEM RELOAD DICTIONARIES would try a failed one again
        return list(found)

    async def insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        statement = None if options.distributed_depth else _statement()
        attempt = await self._trial.inserting(statement, self._config.name, f"{database}.{table}", options, block)
        if options.distributed_depth:  # a server that sends to itself continues in the same task
            attempt.origins, is_sent = self._trial.forwarded.get(id(block), (_origins(), _IS_SENDING.get()))
            for each in attempt.origins:
                attempt.statement = each.statement
                each.delivered += [attempt] * is_sent
            _STATEMENT.set(self._trial.statement_of(attempt))  # for the reads of views
        else:
            attempt.routes = routes(self.views, attempt, (database, table))
        attempt.error = NO_RESPONSE  # unless it gets further
        outer = _ATTEMPTS.set([attempt])
        try:
            outcome = await super().insert(database, table, attempt.options, source_number, block)
            attempt.error = failure.name if (failure := outcome.failure()) else ""
            if statement and statement.error:  # a late request, whose client has left
                attempt.error = statement.error
            return outcome
        except ClickHouseError as error:
            attempt.error = error_name(error)
            raise
        finally:
            _ATTEMPTS.reset(outer)

    async def _insert(
        self, database: str, table: str, options: InsertOptions, source_number: int, block: pa.Table
    ) -> BlockOutcome:
        attempt = next((each for each in _ATTEMPTS.get() if each.block is block), None)
        if attempt is None:  # a Distributed table writes to its own shard
            return await super()._insert(database, table, options, source_number, block)
        self._queued.append(attempt)
        try:
            attempt.outcome = await super()._insert(database, table, options, source_number, block)
            attempt.is_unconfirmed = attempt.outcome.status is InsertStatus.QUEUED and not attempt.outcome.shards
            return attempt.outcome
        finally:
            if attempt in self._queued and not attempt.is_unconfirmed:
                self._queued.remove(attempt)

    async def insert_together(
        self, database: str, table: str, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        flushed = [
            each
            for each in self._queued
            if (each.table, each.block.column_names) == (f"{database}.{table}", block.column_names)
            and replace(each.options, insert_deduplication_token="") == options
            and (Point.BEFORE_WRITE, "") not in each.points
        ][: len(tokens)]
        self._queued = [each for each in self._queued if each not in flushed]
        for attempt in flushed:
            attempt.flushed_with = tuple(each.number for each in flushed)
        _ATTEMPTS.set(flushed)
        _STATEMENT.set(self._trial.statement_of(flushed[0]) if flushed else None)  # for the reads of views
        error = "a crash of the replica"
        try:
            outcome = await super().insert_together(database, table, options, tokens, block)
            error = failure.name if (failure := outcome.failure()) else ""
            for attempt, parts in zip(
                flushed, outcome.inserts or [outcome.parts] * len(flushed) * bool(outcome.shards), strict=False
            ):
                attempt.outcome = replace(outcome, parts=parts)
            return outcome
        except ClickHouseError as problem:
            error = problem.name
            raise
        finally:
            for attempt in flushed:
                attempt.flush_error = error

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        if isinstance(command, RankReplicas):
            _IS_READING.set(True)
        if isinstance(command, CreateRefreshableView):
            self._trial.refreshable_views.append(f"{command.database}.{command.table}")
        if statement := _statement():
            if isinstance(command, DescribeStorage) and statement.may_skip_shards:
                table = self.views.distributed.get((command.database, command.table))
                statement.skips_shards |= table is not None and table.engine.settings.skip_unavailable_shards
            await self._trial.executing(statement, self._config.name, command)
        return await super().execute(command)

    async def scan(self, database: str, table: str, *arguments: Any, **options: Any) -> pa.Table:
        if (statement := _statement()) and database == "system":
            await self._trial.inspecting(statement, self._config.name, table)
        return await super().scan(database, table, *arguments, **options)
