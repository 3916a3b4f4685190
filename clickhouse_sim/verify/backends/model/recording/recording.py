"""Report the program's statements and inserts to a trial."""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from clickhouse_sim.faults.results import has_limit, may_break
from clickhouse_sim.faults.statements import kind_of
from clickhouse_sim.sql.execute.database.routing import logging_database
from clickhouse_sim.sql.execute.dispatch import is_read_only
from clickhouse_sim.sql.execute.request import StatementObserver
from clickhouse_sim.sql.execute.temporary_routing import is_temporary
from clickhouse_sim.sql.query.select import Query
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.session import ContextChange
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.insert.insert import InsertSelect, InsertStatement
from clickhouse_sim.sql.statements.parse import Parsed
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.throwaway.replica_host import ReplicaHost
from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.declared import check_read, check_write, refreshable
from clickhouse_sim.verify.backends.model.effects import names_in, without_wait
from clickhouse_sim.verify.backends.model.placement import routes
from clickhouse_sim.verify.backends.model.recording.adapters import (
    ObservedDdlQueue,
    ObservedPeers,
    ObservedPoints,
    OrderedReplicas,
)
from clickhouse_sim.verify.backends.model.recording.attribution import (
    ATTEMPTS,
    IS_READING,
    IS_SENDING,
    STATEMENT,
    StatementServers,
    current_origins,
    current_statement,
)
from clickhouse_sim.verify.backends.model.recording.open_insert import HoldingWrites
from clickhouse_sim.verify.backends.model.recording.repeated_copies import renumbered
from clickhouse_sim.verify.backends.model.results import view_queries
from clickhouse_sim.verify.backends.model.tables.contents import read_definitions
from clickhouse_sim.verify.backends.model.trial import Trial
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.statements import NO_RESPONSE, Statement, error_name
from clickhouse_sim.verify.statements.description import facts_of
from replica.api.commands import (
    BlockOutcome,
    Command,
    ControlView,
    CreateRefreshableView,
    DescribeStorage,
    DetachTable,
    InsertOptions,
    InsertStatus,
    KillQuery,
    Mutate,
    PartitionCommand,
    Question,
    RankReplicas,
    RenameTable,
    ReplicateDdl,
    ViewAction,
)
from replica.api.errors import ClickHouseError, OnlyDeclared
from replica.api.fault_points import ConnectionDropped, Point
from replica.api.rows import InsertBlock, Scan
from replica.dedup.tokens import SourceToken
from replica.definition.metadata.clauses import engine_name
from replica.definition.metadata.releases import OWN_ASYNC_IDS, is_before
from replica.replication.keeper.metadata_transaction import current_transaction
from replica.replication.mutations.commands import parse_commands
from replica.replication.state.dictionary import Dictionary
from replica.replication.state.memory import MemoryTable
from replica.server.engines.views import Name
from replica.server.service.server import Server, ServerConfig
from replica.storage.runtime.environment import Environment

_HOOK_SECONDS = 3600.0
_LOCAL_ENGINES = ("Dictionary", "Join", "Set", "Memory")
_UNREADABLE = "(refused before it was read)"


@contextmanager
def observed(cluster: ThrowawayCluster, trial: Trial, host: ReplicaHost) -> Iterator[StatementObserver]:
    """Record the statement that a client's thread runs inside the block."""
    observer, error = _Observer(trial, host, cluster), None
    try:
        yield observer
    except ClickHouseError as raised:
        error = type(raised)(raised.message)  # a traceback would keep the data in memory
        raise
    finally:
        with suppress(ConnectionDropped, CancelledError):  # the replica or the cluster has ended
            if error and not observer.is_received:
                observer.received(_UNREADABLE)
            if observer.is_received:
                cluster.call(trial.ended(observer.statement, error))


async def load_dictionaries(trial: Trial, replicas: ReplicaSet) -> None:
    """Load the dictionaries of the schema and the setup once after each start of a server, as on a server in use.

    Otherwise a server that missed a reload would load fresh rows on first use. The same applies to those that the
    program creates and then reloads on one server.
    """
    preloaded = [
        (database, table) for database, _, table in (n.partition(".") for n in trial.conditions.lag.preloaded)
    ]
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
    statement: Statement  # once `is_received`

    def __init__(self, trial: Trial, host: ReplicaHost, cluster: ThrowawayCluster) -> None:
        self._trial = trial
        self._cluster = cluster
        self._host = host
        self.is_received = False

    def received(self, sql: str) -> None:
        self.statement = self._host.on_loop(self._trial.received(self._host.name, sql, self.client), _HOOK_SECONDS)
        self.is_received = True

    def parsed(self, statement: Parsed, servers: Servers) -> Servers:
        self._parsed = statement
        self.statement.kind, self.statement.query_id = kind_of(statement), statement.context.query_id
        self.statement.facts = facts_of(self.statement.sql, statement.context)
        self._trial.faults.clients[self.statement] = self.client
        self.statement.is_http, self.statement.sends_status_early = (
            self.client.is_http,
            self.client.sends_status_early,
        )
        if self._host.server.replicated_databases:
            with suppress(ClickHouseError):  # the dispatcher reports it
                self.statement.is_logged_ddl = any(
                    logging_database(step, statement, servers) for step in statement.steps
                )
        self.statement.uses_keeper = statement.on_cluster or self.statement.is_logged_ddl
        queries = (step.query if isinstance(step, InsertSelect) else step for step in statement.steps)
        contexts = [each.context for each in queries if isinstance(each, Query)]
        self.statement.is_sequential = any(
            context.is_on("select_sequential_consistency") for context in (statement.context, *contexts)
        )
        self.statement.may_skip_shards = any(each.is_on("skip_unavailable_shards", default=True) for each in contexts)
        self.statement.skips_shards = any(each.is_on("skip_unavailable_shards") for each in contexts)
        self.statement.has_limit = has_limit(statement, view_queries(self._host.server.views))
        self.statement.may_break = may_break(statement)
        self.statement.changes_session = _changes_session(statement)
        if not (self._trial.conditions.schedule or self.statement.is_read):
            read = partial(read_definitions, self._cluster, self._host.name)
            self._trial.scopes.record(self.statement, self.head, statement.context, read)
        self._host.on_loop(load_dictionaries(self._trial, self._cluster.replicas), _HOOK_SECONDS)
        self._host.on_loop(self._trial.starting(self.statement, statement), _HOOK_SECONDS)
        return StatementServers(servers, self.statement)

    def started(self) -> None:
        self._if_armed(self._trial.faults.started)

    def rewritten(self, statement: Parsed) -> Parsed:
        return self._trial.results.altered(self.statement, statement, self._host.server.views)

    def executed(self) -> None:
        faults = self._trial.faults
        for step in self._parsed.steps:
            if isinstance(step, InsertStatement) and faults.may_fail_empty_insert(self.statement):
                table = f"{step.database}.{step.table}"
                self._host.on_loop(faults.inserted_nothing(self.statement, table), _HOOK_SECONDS)
        # Without a fault, the response leaves even if the replica has ended.
        self._if_armed(partial(self._trial.faults.executed_in, context=self._parsed.context))

    def sending_result(self) -> None:
        self.statement.has_result = True
        self._if_armed(self._trial.faults.sending_result)

    def streaming(self) -> None:
        self.statement.is_streamed = True
        self._if_armed(self._trial.faults.streaming)

    def _if_armed(self, reach: Callable[[Statement], Coroutine[Any, Any, None]]) -> None:
        if self._trial.faults.is_armed_for(self.statement):
            self._host.on_loop(reach(self.statement), _HOOK_SECONDS)


def _changes_session(statement: Parsed) -> bool:
    return any(
        isinstance(step, ContextChange)
        or (is_temporary(step) and not is_read_only(statement))
        or (isinstance(step, DerivedCreate) and step.tree.get("database") == TEMPORARY_DATABASE)
        for step in statement.steps
    )


class RecordingServer(Server):
    has_loaded_dictionaries = False

    def __init__(self, trial: Trial, environment: Environment, config: ServerConfig) -> None:
        super().__init__(
            replace(
                environment,
                fault_points=ObservedPoints(environment.fault_points, trial, config.name, self),
                peers=ObservedPeers(environment.peers, trial),
                chance=OrderedReplicas(environment.chance),
            ),
            replace(config, preserves_rows=True),
        )
        self._trial = trial
        self._writes = self._holding = HoldingWrites(
            trial, self.views, environment.workers, config.settings.clickhouse_version
        )
        self.ddl_queue = self._observed_ddl = ObservedDdlQueue(trial, config.name)
        self._queued: list[Attempt] = []
        self._reads.on_memory_read = self._note_local_read
        self.views.refreshes = False
        self.views.check_read, self.views.check_write = self._check_read, self._check_write

    def _check_read(self, name: Name) -> None:
        if not self._trial.is_comparing:
            check_read(self.views, name)

    def _check_write(self, name: Name) -> None:
        if self._trial.is_recording:  # the schema and the setup may fill any table
            check_write(self.views, name)

    def _check_command(self, command: Command) -> None:
        """Refuse the commands of the program that need a refresh, and that no read or insert would show."""
        names: list[Name] = []
        if isinstance(command, ControlView) and command.action in (ViewAction.REFRESH, ViewAction.WAIT):
            names.append((command.database, command.table))
        if isinstance(command, Mutate | PartitionCommand | RenameTable):
            names += names_in(command)
        if isinstance(command, Mutate):
            names += [name for each in parse_commands(command.commands) for name in each.tables]
        for name in names:
            check_read(self.views, name)

    @contextmanager
    def _noting_refusal(self, statement: Statement | None) -> Iterator[None]:
        """The error may not reach the client: after ON CLUSTER, or from an insert that it did not wait for."""
        try:
            yield
        except OnlyDeclared as error:
            if statement:
                self._trial.refused(statement, error)
            raise

    def _note_local_read(self, table: MemoryTable) -> None:
        definition = table.definition
        if isinstance(table, Dictionary) and table.is_direct:
            return
        engine = engine_name(definition)
        if (
            (statement := current_statement())
            and engine in _LOCAL_ENGINES
            and definition.database != TEMPORARY_DATABASE
        ):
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

    async def insert(self, request: InsertBlock) -> BlockOutcome:
        options, block = request.options, request.block
        statement = None if options.distributed_depth else current_statement()
        attempt = await self._trial.inserting(statement, self._config.name, ".".join(request.name), options, block)
        if options.distributed_depth:  # a server that sends to itself continues in the same task
            attempt.origins, is_sent = self._trial.forwarded.get(id(block), (current_origins(), IS_SENDING.get()))
            for origin in attempt.origins:
                attempt.statement = origin.statement
                if is_sent:
                    origin.delivered.append(attempt)
            STATEMENT.set(self._trial.statement_of(attempt))  # for the reads of views
        else:
            attempt.routes = routes(self.views, attempt, request.name)
        attempt.block = renumbered(self._trial, attempt)
        attempt.error = NO_RESPONSE  # unless it gets further
        outer = ATTEMPTS.set([attempt])
        try:
            with self._noting_refusal(self._trial.statement_of(attempt)):
                outcome = await super().insert(replace(request, options=attempt.options, block=attempt.block))
            attempt.error = failure.name if (failure := outcome.failure()) else ""
            if statement and statement.error:  # a late request, whose client has left
                attempt.error = statement.error
            return outcome
        except ClickHouseError as error:
            attempt.error = statement.error if statement and statement.error else error_name(error)
            raise
        finally:
            ATTEMPTS.reset(outer)

    async def _insert(self, request: InsertBlock) -> BlockOutcome:
        attempt = next((each for each in ATTEMPTS.get() if each.block is request.block), None)
        if attempt is None:  # a Distributed table writes to its own shard
            return await super()._insert(request)
        self._queued.append(attempt)
        try:
            attempt.outcome = await super()._insert(request)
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
        as_one = False
        with suppress(ClickHouseError):  # the flush itself reports a missing table
            as_one = self._writes.flushes_as_one((database, table), options)
        for attempt in flushed:
            attempt.flushed_with, attempt.is_flushed_as_one = tuple(each.number for each in flushed), as_one
        ATTEMPTS.set(flushed)
        STATEMENT.set(self._trial.statement_of(flushed[0]) if flushed else None)  # for the reads of views
        error = "a crash of the replica"
        try:
            with self._noting_refusal(STATEMENT.get()):
                outcome = await super().insert_together(database, table, options, tokens, block)
            error = failure.name if (failure := outcome.failure()) else ""
            for attempt, parts in zip(flushed, outcome.inserts or [outcome.parts] * len(flushed), strict=False):
                attempt.outcome = replace(outcome, parts=parts)
                if outcome.views and options.deduplicate_blocks_in_dependent_materialized_views:
                    # Earlier ClickHouse releases do not support ids of single inserts in views (executeQuery.cpp).
                    attempt.is_flushed_as_one = is_before(self._config.settings.clickhouse_version, OWN_ASYNC_IDS)
            return outcome
        except ClickHouseError as problem:
            error = problem.name
            raise
        finally:
            for attempt in flushed:
                attempt.flush_error = error

    async def execute(self, command: Command) -> list[dict[str, Any]]:
        # A CREATE VIEW asks for the columns of its tables, and goes on after a refusal.
        with self._noting_refusal(None if isinstance(command, Question) else current_statement()):
            return await self._execute_observed(command)

    async def _execute_observed(self, command: Command) -> list[dict[str, Any]]:
        """Execute a command, and let the trial and its faults act on it if the program has caused it."""
        if isinstance(command, RankReplicas):
            IS_READING.set(True)
        if current_statement() and refreshable(self.views):
            self._check_command(command)
        if isinstance(command, ControlView) and isinstance(
            self.views.get((command.database, command.table)), CreateRefreshableView
        ):
            return []  # it has no task to control
        if statement := current_statement():
            if isinstance(command, ReplicateDdl):
                return await self._replicate(statement, command)
            if (transaction := current_transaction()) and transaction.is_initial and not transaction.is_committed:
                worker = self.replicated_databases[getattr(command, "database", "")]
                number = max(number for number, turn in worker.turns.items() if turn.has_come)
                self._trial.lag.ddl.statements[worker.znodes.task(number).root] = statement
            if isinstance(command, DescribeStorage) and statement.may_skip_shards:
                table = self.views.distributed.get((command.database, command.table))
                statement.skips_shards |= table is not None and table.engine.settings.skip_unavailable_shards
            requests, server = self._trial.faults.requests, self._config.name
            if isinstance(command, KillQuery) and await requests.survives(statement, server, command.query_id):
                return []
            if isinstance(command, KillQuery) and await self._trial.faults.other.kill(statement, command.query_id):
                return []
            if statement in self._trial.populating and self._holding.uses(statement.facts.tables):
                await self._trial.faults.other.land()
            if self._trial.holds_queues and self._trial.faults.interrupts(statement):
                command, awaited = without_wait(command), command
                statement.is_interrupted |= command != awaited
            await self._trial.executing(statement, self._config.name, command)
            if self._holding.is_awaited_by(command):
                return await self._execute_and_await_insert(command)
        return await super().execute(command)

    async def _execute_and_await_insert(self, command: Command) -> list[dict[str, Any]]:
        """DROP shuts a table down before it waits. A table that is only detached keeps the insert's rows."""
        if isinstance(command, DetachTable):
            await self._trial.faults.other.land()
        rows = await super().execute(command)
        await self._trial.faults.other.land()
        return rows

    async def _replicate(self, statement: Statement, command: ReplicateDdl) -> list[dict[str, Any]]:
        """Put a statement into the log of a Replicated database.

        The other replicas of the database execute the entry when the trial lets them.
        """
        tasks = self._trial.lag.ddl
        await self._trial.lag.execute_late_ddl([self._config.name])  # of a statement that overtook this one
        try:
            [queued] = await super().execute(command)
        except BaseException:  # it may be committed
            for task in [task for task, owner in tasks.statements.items() if owner is statement]:
                for server in self._config.topology().servers:
                    tasks.release(server, task)
            raise
        self._observed_ddl.database_hosts[queued["log"]] = queued["hosts"]
        statement.is_distributed_ddl |= len(queued["hosts"]) > 1
        await self._trial.distribute(statement, queued["path"], list(queued["hosts"].values()))
        return [queued]

    async def scan(self, request: Scan) -> pa.Table:
        if (statement := current_statement()) and request.database == "system":
            if request.table == "view_refreshes":
                for view in refreshable(self.views):
                    check_read(self.views, (view.database, view.table))
            await self._trial.inspecting(statement, self._config.name, request.table, request.columns or ())
        return await super().scan(request)
