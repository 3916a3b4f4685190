"""Run the steps of a parsed statement on the servers that they concern.

A statement takes one of three ways. DDL in a Replicated database enters that database's log (`database/`). With ON
CLUSTER, it enters the DDL queue (`on_cluster/`), whose workers come back here to run it. Any other runs here, step by
step: on the local server or, for `chsim sql`, on the servers that `implied.py` chooses.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field, replace
from typing import Any

from clickhouse_sim.sql.execute.create_as_select import FilledTable
from clickhouse_sim.sql.execute.database.routing import logging_database
from clickhouse_sim.sql.execute.database.statement import LoggedStatement
from clickhouse_sim.sql.execute.implied import (
    CatalogChange,
    SomeServers,
    existing_uuid,
    implied_members,
    is_for_all_shards,
    is_sharded,
    run_on_members,
)
from clickhouse_sim.sql.execute.new_definition import check_definition
from clickhouse_sim.sql.execute.on_cluster.statement import cluster_members, run_on_cluster
from clickhouse_sim.sql.execute.permissions import permitted
from clickhouse_sim.sql.execute.results import (
    Executed,
    ExecutedOnCluster,
    PendingInsert,
    Result,
    RowCheck,
)
from clickhouse_sim.sql.execute.temporary_routing import SessionServers, is_temporary
from clickhouse_sim.sql.query.columns import select_columns, with_pretty_types
from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.select import Query, result_of
from clickhouse_sim.sql.query.sources.cluster_names import check_cluster, use_cluster
from clickhouse_sim.sql.query.sources.sources import SYSTEM, GivenSource
from clickhouse_sim.sql.query.sources.system_views import constant_select
from clickhouse_sim.sql.servers import Member, Replica, Servers, has_table
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.session import ContextChange, Session
from clickhouse_sim.sql.session.setting_rules import for_fixed_rows
from clickhouse_sim.sql.statements.alter.alter import check_modify_query
from clickhouse_sim.sql.statements.alter.initiator_constants import with_initiator_constants
from clickhouse_sim.sql.statements.alter.mutations import KillMutations, check_lightweight_update
from clickhouse_sim.sql.statements.alter.optimize import Optimization, optimize_command
from clickhouse_sim.sql.statements.cloud import sync_sources
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.insert.insert import (
    FileBlocks,
    InsertData,
    InsertStatement,
    inserted_blocks,
)
from clickhouse_sim.sql.statements.insert.sharded import as_one_statement, per_shard
from clickhouse_sim.sql.statements.insert.target import queued_only_if_small, schema_of
from clickhouse_sim.sql.statements.kill_query import KillQueries, check_noop
from clickhouse_sim.sql.statements.parse import Parsed, Statement
from clickhouse_sim.sql.statements.show.check_grant import CheckGrant, check_grant
from clickhouse_sim.sql.statements.show.show import (
    DescribeQuery,
    ExistsTable,
    Question,
    ShowTables,
    describe,
    exists,
    show_tables,
)
from clickhouse_sim.sql.statements.show.subcolumns import with_subcolumns
from clickhouse_sim.sql.statements.tables import run_check
from clickhouse_sim.sql.text.references import identifier
from replica.api.commands import (
    CheckTable,
    Command,
    CreateReplicatedDatabase,
    Definition,
    DescribeTable,
    DetachTable,
    DropPartition,
    DropTable,
    ModifyQuery,
    Mutate,
    ShowCreateTable,
)
from replica.api.commands.tables import ALREADY_MERGED
from replica.api.errors import (
    CannotAssignOptimize,
    NetworkError,
    UnknownDatabase,
    UnknownTable,
)
from replica.replication.mutations.commands import unknown_status
from replica.storage.runtime.insert_memory import INSERT_MEMORY, Reservation

Kill = KillMutations | KillQueries

_FLAGS = ("result", "is_passed", "is_subcolumn")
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
    """Runs the statements of one session. `data` supplies the rows of an INSERT without inline data.

    With `pinned`, the client has named its server, so ON CLUSTER is never implied.
    """

    servers: Servers
    session: Session
    data: InsertData
    cancellation: Cancellation = field(default_factory=Cancellation)
    pinned: bool = False
    new_uuid: Callable[[], object] = uuid.uuid4

    def execute(self, parsed: Parsed) -> Generator[Result]:
        """Run each step as its result is requested. Raises ClickHouseError."""
        parsed = permitted(parsed, self.servers)
        # The initiator of a task, which has no tree here, has checked it. Stored definitions need no check.
        if parsed.tree and not parsed.context.profile.is_stored:
            for step in parsed.steps:
                self._check_as_initiator(step, parsed)
        parsed = self.with_listed_cluster(parsed)
        databases = [logging_database(step, parsed, self._servers) for step in parsed.steps]
        if database := next(filter(None, databases), ""):
            yield from self._execute_logged(parsed, database)
            return
        if self._is_queued(parsed):
            yield from run_on_cluster(parsed, self._servers, self.cancellation, self.new_uuid)
            return
        for step in parsed.steps:
            self.cancellation.check()
            try:
                if parsed.context.is_cloud:
                    sync_sources(step, parsed.context, self._servers)
                yield from self._step(step, parsed)
            except (UnknownTable, UnknownDatabase):
                if not parsed.if_exists:
                    raise

    def _check_as_initiator(self, step: Statement, parsed: Parsed) -> None:
        """Apply the refusals that need the catalog, before any server has changed it."""
        with self._local() as replica:
            if isinstance(step, DerivedCreate):
                step = step.resolve(replica)
            if isinstance(step, Definition):
                check_definition(step, parsed, replica, on_cluster=parsed.on_cluster or self._implies_cluster(parsed))
            elif isinstance(step, ModifyQuery):
                check_modify_query(step, replica)
            elif isinstance(step, Mutate) and parsed.tree["type"] == "UpdateQuery":
                check_lightweight_update(step, parsed.context, replica)

    def _execute_logged(self, parsed: Parsed, database: str) -> Iterator[Result]:
        """Run a statement through the log of a Replicated database."""
        # The tables of DROP TABLE a, b may be in different databases, so each gets a statement of its own.
        if len(parsed.steps) > 1 and parsed.tree["type"] == "DropQuery":
            for step in parsed.steps:
                assert isinstance(step, DropTable | DropPartition | DetachTable)
                tree = {key: node for key, node in parsed.tree.items() if key != "database_and_tables"}
                for key, name in (("database", step.database), ("table", step.table)):
                    tree |= {key: name, f"{key}_ast": identifier(name)}
                yield from self.execute(replace(parsed, steps=[step], tree=tree))
            return
        try:
            yield from LoggedStatement(database, parsed, self._servers, self.cancellation, self.new_uuid).run()
        except UnknownTable:
            if not parsed.if_exists:
                raise

    def with_listed_cluster(self, parsed: Parsed) -> Parsed:
        """Add the name after ON CLUSTER to system.clusters, once."""
        if parsed.is_listed or parsed.cluster in ("", "default"):
            return parsed
        if not parsed.context.profile.is_stored:
            with self._local() as replica:
                check_cluster(parsed.cluster, replica)
        return replace(parsed, is_listed=True, missed_cluster=use_cluster(parsed.cluster, self.servers))

    def require_database(self, name: str) -> None:
        """Raises UnknownDatabase."""
        if name not in ("default", SYSTEM, "information_schema", "INFORMATION_SCHEMA"):
            with self._local() as replica:
                replica.execute(ShowCreateTable(name, ""))

    @property
    def _servers(self) -> Servers:
        """The cluster with the session's temporary tables."""
        return SessionServers(self.servers, self.session.temporary)

    def _local(self) -> AbstractContextManager[Replica]:
        return self._servers.connect(self._servers.local())

    def _step(self, step: Statement, parsed: Parsed) -> Iterator[Result]:
        if isinstance(step, ContextChange):
            self.require_database(step.database or "default")
            self.session.context = step.applied_to(self.session.context)
        elif isinstance(step, Query):
            yield result_of(step, self._servers, self.cancellation)
        elif isinstance(step, Question | Kill):
            found = self._kill(step, parsed) if isinstance(step, Kill) else self._answer(step, parsed)
            yield _as_query(found, step, parsed.context)
        elif isinstance(step, InsertStatement):
            with INSERT_MEMORY.reservation() as memory:
                yield from self._insert(step, parsed.context.query_id, memory)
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
        step: ShowTables | ExistsTable | CheckGrant | DescribeQuery | DescribeTable | ShowCreateTable | CheckTable,
        parsed: Parsed,
    ) -> Answer:
        with self._local() as replica:
            match step:
                case ShowTables():
                    self.require_database(step.database)
                    return show_tables(step.database, replica)
                case CheckTable():
                    return run_check(step, replica, parsed.context)
                case CheckGrant():
                    return check_grant(step, replica)
                case ExistsTable():
                    return exists(step, replica)
                case DescribeQuery():
                    columns = select_columns(step.select, parsed.context, replica)
                    return Answer(_DESCRIBE_COLUMNS, tuple((each.name, each.type, *[""] * 5) for each in columns))
                case DescribeTable():
                    return describe(replace(step, full=True), replica)
            return describe(step, replica)

    def _insert(self, step: InsertStatement, query_id: str, memory: Reservation) -> Iterator[PendingInsert]:
        for each, servers in per_shard(step, self._servers):
            with servers.connect(servers.local()) as replica:
                schema = schema_of(replica, each.database, each.table)
                with closing(inserted_blocks(each, schema, servers, self.data, self.cancellation, memory)) as blocks:
                    options, rows = queued_only_if_small(replace(each.options, query_id=query_id), blocks)
                    if not isinstance(self.data, FileBlocks):  # `--block-rows` decides the blocks of each shard too
                        options, rows = as_one_statement(each, servers, options, rows)
                    yield PendingInsert(replica, each.database, each.table, options, rows)

    def _create_derived(self, step: DerivedCreate, parsed: Parsed, memory: Reservation) -> Iterator[Result]:
        """Run a CREATE that takes its columns, and perhaps its rows, from another table or from a SELECT."""
        with self._local() as replica:
            definition = step.resolve(replica)
            is_kept = definition.if_not_exists and has_table(replica, definition.database, definition.table)
        is_everywhere = self._implies_cluster(parsed) and not is_temporary(definition)
        # A new replica of an existing table fetches its rows, and filling it would store them twice.
        if is_kept or not step.fill_select or (is_everywhere and existing_uuid(definition, self._servers)):
            yield self._command(definition, parsed)
            return
        table = FilledTable(
            definition,
            step.fill_select,
            parsed.context,
            cluster=self._servers,
            servers=self._servers if is_everywhere else self._only([self._servers.local()]),
            create=lambda: self._command(definition, parsed),
        )
        try:
            yield from table.run(self.cancellation, memory, self.new_uuid)
        finally:
            self.session.note_temporary_tables()  # a failure drops the table again

    def _mutate(self, step: Mutate, parsed: Parsed) -> Result:
        """Start a mutation. If its response is lost, the error says so, because a retry would apply it twice."""
        step = with_initiator_constants(
            step, parsed.context, lambda query: result_of(query, self._servers, self.cancellation).answer()
        )
        if self._implies_cluster(parsed) and is_sharded(self._servers):
            return self._command(step, parsed)  # it reports each server's outcome
        try:
            return self._command(step, parsed)
        except NetworkError as lost:
            raise NetworkError(unknown_status(f"{step.database}.{step.table}", step.commands, lost.message)) from lost

    def _kill(self, step: Kill, parsed: Parsed) -> Answer:
        members = cluster_members(parsed.cluster, self._servers)[1] if parsed.on_cluster else [self._servers.local()]
        if isinstance(step, KillQueries):
            return step.run(self._only(members), parsed.context, self.cancellation, on_cluster=parsed.on_cluster)
        answers = []
        for member in members:
            if member.address or not parsed.on_cluster:
                with self._servers.connect(member) as replica:
                    answers.append(step.run(replica))
        rows = tuple(row for each in answers for row in each.rows)
        if not (rows or step.test or step.of_moves or parsed.on_cluster):
            check_noop("mutation", parsed.context)
        return Answer(step.columns, rows)

    def _is_queued(self, parsed: Parsed) -> bool:
        """Return whether the statement enters the DDL queue."""
        if not parsed.on_cluster:
            return False
        step = next(iter(parsed.steps), None)
        if not (parsed.context.profile.ddl_on_cluster and isinstance(step, Kill)):
            return True
        # `chsim sql` lists what KILL has found, which the queue cannot return. It uses the queue only for a stopped
        # server, which must still kill its mutations when it starts.
        members = cluster_members(parsed.cluster, self._servers)[1]
        return isinstance(step, KillMutations) and not step.test and not all(each.address for each in members)

    def _optimize(self, step: Optimization, parsed: Parsed) -> Result:
        with self._local() as replica:
            command = optimize_command(step, replica)
        must_merge = parsed.context.is_on("optimize_throw_if_noop")
        return self._command(command, parsed, _require_merge if must_merge else lambda rows: None)

    def _command(
        self, command: Command, parsed: Parsed, check: RowCheck = lambda rows: None
    ) -> Executed | ExecutedOnCluster:
        """Execute a command where it belongs: in the session, on the local server, or on several."""
        if is_temporary(command):
            rows = self.session.temporary.execute(command)
            self.session.note_temporary_tables()
            return Executed(command, rows)
        is_implied = self._implies_cluster(parsed)
        if is_implied and (isinstance(command, CatalogChange) or is_for_all_shards(command, self._servers)):
            command, members = implied_members(command, self._servers)
        elif parsed.context.profile.ddl_on_cluster and isinstance(command, CatalogChange):
            members = [self._servers.local()]  # `chsim sql` lists the servers of its DDL, even if there is one
        else:
            with self._local() as replica:
                rows = replica.execute(command)
            check(rows)
            return Executed(command, rows)
        if is_implied and isinstance(command, Definition) and not command.uuid:
            command = replace(command, uuid=existing_uuid(command, self._servers))
        if isinstance(command, Definition | CreateReplicatedDatabase) and not command.uuid:
            command = replace(command, uuid=str(self.new_uuid()))  # the default ZooKeeper path contains it
        return run_on_members(command, members, self._servers, check)

    def _implies_cluster(self, parsed: Parsed) -> bool:
        return parsed.context.profile.ddl_on_cluster and not self.pinned

    def _only(self, members: Sequence[Member]) -> Servers:
        return SomeServers(self._servers, self._servers.local(), members)


def _as_query(found: Answer, step: Statement, context: Context) -> QueryResult:
    """Turn rows that a server has answered into a query, so that the engine writes them in the client's format."""
    if isinstance(step, DescribeTable | DescribeQuery):
        if context.is_on("describe_include_subcolumns"):
            found = with_subcolumns(found)
        found = with_pretty_types(found, context)
    if not isinstance(step, ShowTables):  # ClickHouse rewrites only this one to a SELECT, which `limit` can cut
        context = for_fixed_rows(context)
    columns = ", ".join(f"{name} {'UInt8' if name in _FLAGS else 'String'}" for name in found.columns)
    return QueryResult(constant_select(columns, found.rows), context, GivenSource({}))


def _require_merge(rows: Sequence[Mapping[str, Any]]) -> None:
    """Each partition that was tried must merge. FINAL tries those with local parts, which may be none."""
    if reasons := [row["reason"] for row in rows if not row["new_part"] and row["reason"] != ALREADY_MERGED]:
        raise CannotAssignOptimize(f"Cannot select parts for optimization: {'; '.join(reasons)}")


def is_read_only(parsed: Parsed) -> bool:
    """Return whether the statement changes nothing but its own session."""
    return all(isinstance(step, Question | ContextChange) for step in parsed.steps)
