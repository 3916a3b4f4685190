"""Run parsed statements on a cluster. The CLI and the network endpoints share this path."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.sql import run
from clickhouse_sim.sql.alter import is_logged
from clickhouse_sim.sql.cancellation import Cancellation
from clickhouse_sim.sql.cluster_names import require_replicated, use_cluster
from clickhouse_sim.sql.columns import select_columns, with_pretty_types
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.ddl.create import DerivedCreate
from clickhouse_sim.sql.ddl.replacement import replacement
from clickhouse_sim.sql.insert import ClientBlocks, InsertSelect, InsertStatement, parse_insert
from clickhouse_sim.sql.kill_query import KillQueries
from clickhouse_sim.sql.mutations import KILL_COLUMNS, KillMutations
from clickhouse_sim.sql.optimize import Optimization
from clickhouse_sim.sql.query.result import QueryResult
from clickhouse_sim.sql.query.sources import SYSTEM, GivenSource
from clickhouse_sim.sql.query.system_views import constant_select
from clickhouse_sim.sql.results import Executed, ExecutedOnCluster, PendingInsert, Result, queued_only_if_small
from clickhouse_sim.sql.select import Answer, Query
from clickhouse_sim.sql.servers import Member, Replica, Servers
from clickhouse_sim.sql.session import ContextChange, Session
from clickhouse_sim.sql.setting_rules import for_fixed_rows
from clickhouse_sim.sql.show import DescribeQuery, ExistsTable, Question, ShowTables
from clickhouse_sim.sql.statements import Parsed, Statement
from clickhouse_sim.sql.table_statements import run_check
from clickhouse_sim.sql.temporary.routing import SessionServers, is_temporary
from replica.api.commands import (
    AlterSettings,
    AlterTable,
    CheckTable,
    Command,
    CreateDatabase,
    Definition,
    DescribeStorage,
    DescribeTable,
    DropDatabase,
    DropDetached,
    DropTable,
    FetchPartition,
    InsertOptions,
    ListTables,
    ModifyQuery,
    ModifyRefresh,
    Mutate,
    NameCommand,
    OptimizeTable,
    PartitionCommand,
    ShowCreateTable,
    TableDefinition,
)
from replica.api.commands.entities import EntityCommand
from replica.api.errors import (
    CannotAssignOptimize,
    NetworkError,
    QueryIsProhibited,
    Readonly,
    UnknownDatabase,
    UnknownTable,
)
from replica.mutations.commands import unknown_status
from replica.runtime.insert_memory import INSERT_MEMORY, Reservation
from replica.schema import TableSchema
from replica.sql_engine.syntax import parse

CatalogChange = (
    Definition
    | DropTable
    | AlterSettings
    | AlterTable
    | ModifyQuery
    | ModifyRefresh
    | CreateDatabase
    | DropDatabase
    | NameCommand
    | EntityCommand
)
"""Commands that change one server's catalog. Only an AlterTable can also be replicated."""

Logged = PartitionCommand | Mutate | OptimizeTable
"""Commands that reach the other replicas of a replicated table through its log."""

Kill = KillMutations | KillQueries

_FLAGS = ("result", "is_passed")
_DESCRIBE_COLUMNS = (
    "name",
    "type",
    "default_type",
    "default_expression",
    "comment",
    "codec_expression",
    "ttl_expression",
)


@dataclass(frozen=True, slots=True)
class Dispatcher:
    """`data` supplies the rows of an INSERT without inline data. With `pinned`, ON CLUSTER is never implied."""

    servers: Servers
    session: Session
    data: BinaryIO | ClientBlocks
    cancellation: Cancellation = field(default_factory=Cancellation)
    pinned: bool = False
    new_uuid: Callable[[], object] = uuid.uuid4

    def execute(self, parsed: Parsed) -> Generator[Result]:
        """Run each step as its result is requested. Raises ClickHouseError."""
        _check_permissions(parsed, self.session.context)
        parsed = self.with_listed_cluster(parsed)
        for step in parsed.steps:
            self.cancellation.check()
            with suppress(*((UnknownTable, UnknownDatabase) if parsed.if_exists else ())):
                yield from self._step(step, parsed)

    def with_listed_cluster(self, parsed: Parsed) -> Parsed:
        """Add the name after ON CLUSTER to system.clusters, once."""
        if parsed.cluster in ("", "default"):
            return parsed
        return replace(parsed, cluster="", missed_cluster=use_cluster(parsed.cluster, self.servers))

    def require_database(self, name: str) -> None:
        """Raises UnknownDatabase."""
        if name not in ("default", SYSTEM, "information_schema", "INFORMATION_SCHEMA"):
            with self._local() as replica:
                replica.execute(ShowCreateTable(name, ""))

    @property
    def _servers(self) -> Servers:
        return SessionServers(self.servers, self.session.temporary)

    def _local(self) -> AbstractContextManager[Replica]:
        return self._servers.connect(self._servers.local())

    def _step(self, step: Statement, parsed: Parsed) -> Iterator[Result]:
        if isinstance(step, ContextChange):
            self.require_database(step.database or "default")
            self.session.context = step.applied_to(self.session.context)
        elif isinstance(step, Query):
            yield run.result_of(step, self._servers, self.cancellation)
        elif isinstance(step, Question | Kill):
            found = self._kill(step, parsed) if isinstance(step, Kill) else self._answer(step, parsed)
            if isinstance(step, DescribeTable | DescribeQuery):
                found = with_pretty_types(found, parsed.context)
            columns = ", ".join(f"{name} {'UInt8' if name in _FLAGS else 'String'}" for name in found.columns)
            context = parsed.context if isinstance(step, ShowTables) else for_fixed_rows(parsed.context)
            yield QueryResult(constant_select(columns, found.rows), context, GivenSource({}))
        elif isinstance(step, InsertStatement):
            with INSERT_MEMORY.reservation() as memory:
                yield from self._insert(step, memory)
        elif isinstance(step, DerivedCreate):
            with INSERT_MEMORY.reservation() as memory:
                yield from self._create_derived(step, parsed, memory)
        elif isinstance(step, Mutate):
            yield self._mutate(step, parsed)
        elif isinstance(step, Optimization):
            yield self._optimize(step, parsed)
        else:
            yield self._command(step, parsed)

    def _answer(
        self,
        step: ShowTables | ExistsTable | DescribeQuery | DescribeTable | ShowCreateTable | CheckTable,
        parsed: Parsed,
    ) -> Answer:
        with self._local() as replica:
            match step:
                case ShowTables():
                    self.require_database(step.database)
                    return run.show_tables(step.database, replica)
                case CheckTable():
                    return run_check(step, replica, parsed.context)
                case ExistsTable():
                    return run.exists(step, replica)
                case DescribeQuery():
                    columns = select_columns(step.select, parsed.context, replica)
                    return Answer(_DESCRIBE_COLUMNS, tuple((each.name, each.type, *[""] * 5) for each in columns))
                case DescribeTable():
                    return run.describe(replace(step, full=True), replica)
            return run.describe(step, replica)

    def _insert(self, step: InsertStatement, memory: Reservation) -> Iterator[PendingInsert]:
        with self._local() as replica:
            schema = run.schema_of(replica, step.database, step.table)
            blocks = run.inserted_blocks(step, schema, self._servers, self.data, self.cancellation, memory)
            with closing(blocks):
                yield PendingInsert(replica, step.database, step.table, *queued_only_if_small(step.options, blocks))

    def _create_derived(self, step: DerivedCreate, parsed: Parsed, memory: Reservation) -> Iterator[Result]:
        with self._local() as replica:
            definition = step.resolve(replica)
            name = (definition.database, definition.table)
            fills = step.fill_select and not (definition.if_not_exists and run.has_table(replica, *name))
            selected = select_columns(step.fill_select, parsed.context, replica) if fills else []
            replaces = definition.or_replace and run.has_table(replica, *name)
        if not fills:
            yield self._command(definition, parsed)
            return
        insert = parse_insert({"select": parse(step.fill_select)}, parsed.context)
        assert isinstance(insert, InsertSelect)
        schema = TableSchema.from_definitions(getattr(definition, "columns", ()) or selected)
        # Select first: a failure then creates nothing, and OR REPLACE may read the table that it replaces.
        rows = run.inserted_blocks(insert, schema, self._servers, self.data, self.cancellation, memory)
        with closing(rows):
            blocks = memory.kept(rows)
        if not replaces or is_temporary(definition) or not isinstance(definition, TableDefinition):
            yield self._command(definition, parsed)
            yield from self._fill(definition, parsed, insert.options, blocks)
            return
        scope = self._scope(definition, parsed)
        with replacement(definition, str(self.new_uuid()), self._servers, scope) as temporary:
            yield from self._fill(temporary, parsed, insert.options, blocks)
        if _is_for_cluster(definition, parsed):
            outcomes = [run.DdlOutcome(each.name, None) for each in scope if each.address]
            yield ExecutedOnCluster(definition, outcomes, [each.name for each in scope if not each.address])
        else:
            yield Executed(definition, [])

    def _fill(
        self, definition: Definition, parsed: Parsed, options: InsertOptions, blocks: list[pa.Table]
    ) -> Iterator[PendingInsert]:
        name = (definition.database, definition.table)
        members = [self._servers.local()] if self._is_replicated(*name) else self._scope(definition, parsed)
        for member in filter(lambda each: each.address, members):
            with self._servers.connect(member) as replica:
                yield PendingInsert(replica, *name, options, iter(blocks))

    def _mutate(self, step: Mutate, parsed: Parsed) -> Result:
        try:
            return self._command(step, parsed)
        except NetworkError as lost:
            raise NetworkError(unknown_status(f"{step.database}.{step.table}", step.commands, lost.message)) from lost

    def _kill(self, step: Kill, parsed: Parsed) -> Answer:
        if isinstance(step, KillQueries):
            return step.run(self._servers, parsed.context, self.cancellation, on_cluster=parsed.on_cluster)
        answers = []
        for member in self._servers.members() if parsed.on_cluster else [self._servers.local()]:
            if member.address or not parsed.on_cluster:
                with self._servers.connect(member) as replica:
                    answers.append(step.run(replica))
        return Answer(KILL_COLUMNS, tuple(row for each in answers for row in each.rows))

    def _optimize(self, step: Optimization, parsed: Parsed) -> Result:
        with self._local() as replica:
            result = self._command(run.optimize_command(step, replica), parsed)
        must_merge = parsed.context.is_on("optimize_throw_if_noop")
        if must_merge and isinstance(result, Executed) and not any(row["new_part"] for row in result.rows):
            reasons = "; ".join(row["reason"] for row in result.rows) or "the table is empty"
            raise CannotAssignOptimize(f"Cannot select parts for optimization: {reasons}")
        return result

    def _command(self, command: Command, parsed: Parsed) -> Executed | ExecutedOnCluster:
        require_replicated(command, parsed.missed_cluster)
        if is_temporary(command):
            rows = self.session.temporary.execute(command)
            self.session.context = replace(self.session.context, temporary_tables=self.session.temporary.names)
            return Executed(command, rows)
        if not _is_for_cluster(command, parsed):
            with self._local() as replica:
                return Executed(command, replica.execute(command))
        if isinstance(command, AlterTable) and is_logged(command) and self._has_log(command.database, command.table):
            command = replace(command, wait_for_peers=parsed.on_cluster or not self.pinned)
            members = [self._servers.local()]
        else:
            members = self._scope(command, parsed)
        if isinstance(command, Definition) and not command.uuid:
            command = replace(command, uuid=str(self.new_uuid()))
        with ExitStack() as stack:
            clients = {
                each.name: stack.enter_context(self._servers.connect(each)) for each in members if each.address
            }
            outcomes = run.run_on_each(command, clients)
        errors = [each.error for each in outcomes if each.error is not None]
        if len(errors) == len(outcomes):
            raise errors[0]
        return ExecutedOnCluster(command, outcomes, [each.name for each in members if not each.address])

    def _scope(self, command: Command, parsed: Parsed) -> list[Member]:
        """Return the servers that run a command (DDLWorker.cpp, `taskShouldBeExecutedOnLeader`)."""
        local = self._servers.local()
        is_implied = parsed.context.profile.ddl_on_cluster and not self.pinned
        if is_temporary(command) or not (parsed.on_cluster or is_implied):
            return [local]
        if (
            isinstance(command, Logged)
            and not isinstance(command, DropDetached | FetchPartition)
            and self._is_replicated(command.database, command.table)
        ):
            return [local]
        return list(self._servers.members())

    def _has_log(self, database: str, table: str) -> bool:
        """Unlike `_is_replicated`, this is false for a Distributed table or a view, whose columns are its own."""
        with self._local() as replica:
            engines = {(row["database"], row["name"]): row["engine"] for row in replica.execute(ListTables())}
        engine: str = engines.get((database, table), "")
        return engine.startswith("Replicated") or (engine == "Alias" and self._is_replicated(database, table))

    def _is_replicated(self, database: str, table: str) -> bool:
        with self._local() as replica:
            return bool(replica.execute(DescribeStorage(database, table))[0]["engine"].startswith("Replicated"))


def _is_for_cluster(command: Command, parsed: Parsed) -> bool:
    return parsed.on_cluster or (parsed.context.profile.ddl_on_cluster and isinstance(command, CatalogChange))


def is_read_only(parsed: Parsed) -> bool:
    return all(isinstance(step, Question | ContextChange) for step in parsed.steps)


def _check_permissions(parsed: Parsed, session: Context) -> None:
    """Enforce `readonly` and `allow_ddl`. A statement cannot lift the restrictions of its session."""
    contexts = (session, parsed.context)
    if any(each.is_on("readonly") for each in contexts) and not is_read_only(parsed):
        raise Readonly("Cannot execute query in readonly mode")
    if parsed.on_cluster and not all(each.is_on("allow_distributed_ddl", default=True) for each in contexts):
        raise QueryIsProhibited("Distributed DDL queries are prohibited: set allow_distributed_ddl = 1")
    for step in parsed.steps:
        if isinstance(step, ContextChange):
            if session.is_on("readonly") and not step.applied_to(session).is_on("readonly"):
                raise Readonly("Cannot modify 'readonly' setting in readonly mode")
        elif not isinstance(step, Question | InsertStatement | Optimization | KillQueries) and not all(
            each.is_on("allow_ddl", default=True) for each in contexts
        ):
            raise QueryIsProhibited("Cannot execute query. DDL queries are prohibited")
