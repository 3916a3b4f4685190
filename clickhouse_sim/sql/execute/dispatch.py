"""Run the steps of a parsed statement on the servers that they concern."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from typing import Any

import pyarrow as pa

from clickhouse_sim.sql.execute.database.routing import logging_database
from clickhouse_sim.sql.execute.database.statement import LoggedStatement
from clickhouse_sim.sql.execute.implied import (
    CatalogChange,
    SomeServers,
    is_for_all_shards,
    is_replicated,
    is_sharded,
    logged_table,
    one_per_log,
    one_per_shard,
)
from clickhouse_sim.sql.execute.new_definition import check_definition
from clickhouse_sim.sql.execute.on_cluster.statement import cluster_members, run_on_cluster
from clickhouse_sim.sql.execute.permissions import permitted
from clickhouse_sim.sql.execute.replacement import dropped_on_failure, lacking, replacement
from clickhouse_sim.sql.execute.results import (
    DdlOutcome,
    Executed,
    ExecutedOnCluster,
    PendingInsert,
    Result,
    RowCheck,
    run_on_each,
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
    InsertSelect,
    InsertStatement,
    inserted_blocks,
    parse_insert,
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
    AlterTable,
    CheckTable,
    Command,
    CreateReplicatedDatabase,
    Definition,
    DescribeTable,
    DetachTable,
    DropPartition,
    DropTable,
    InsertOptions,
    ModifyQuery,
    Mutate,
    ShowCreateTable,
    TableDefinition,
)
from replica.api.commands.tables import ALREADY_MERGED
from replica.api.errors import (
    CannotAssignOptimize,
    NetworkError,
    UnknownDatabase,
    UnknownTable,
)
from replica.definition.metadata.releases import ATOMIC_CREATE, is_before
from replica.definition.sql_engine.syntax import parse
from replica.replication.mutations.commands import unknown_status
from replica.schema import TableSchema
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
    """`data` supplies the rows of an INSERT without inline data. With `pinned`, ON CLUSTER is never implied."""

    servers: Servers
    session: Session
    data: InsertData
    cancellation: Cancellation = field(default_factory=Cancellation)
    pinned: bool = False
    new_uuid: Callable[[], object] = uuid.uuid4

    def execute(self, parsed: Parsed) -> Generator[Result]:
        """Run each step as its result is requested. Raises ClickHouseError."""
        parsed = permitted(parsed, self.servers)
        if parsed.tree and not parsed.context.profile.is_stored:  # a task of a DDL log has no tree
            for step in parsed.steps:
                self._check_as_initiator(step, parsed)
        parsed = self.with_listed_cluster(parsed)
        if any(logged := [logging_database(step, parsed, self._servers) for step in parsed.steps]):
            yield from self._execute_logged(parsed, logged)
            return
        if self._is_queued(parsed):
            yield from run_on_cluster(parsed, self._servers, self.cancellation, self.new_uuid)
            return
        for step in parsed.steps:
            self.cancellation.check()
            with suppress(*((UnknownTable, UnknownDatabase) if parsed.if_exists else ())):
                if parsed.context.is_cloud:
                    sync_sources(step, parsed.context, self._servers)
                yield from self._step(step, parsed)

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

    def _execute_logged(self, parsed: Parsed, databases: Sequence[str]) -> Iterator[Result]:
        """`databases` has the Replicated database of each step, if any. Only a DROP can name several tables."""
        if len(parsed.steps) > 1 and parsed.tree["type"] == "DropQuery":
            for step in parsed.steps:
                assert isinstance(step, DropTable | DropPartition | DetachTable)
                tree = {key: node for key, node in parsed.tree.items() if key != "database_and_tables"}
                for key, name in (("database", step.database), ("table", step.table)):
                    tree |= {key: name, f"{key}_ast": identifier(name)}
                yield from self.execute(replace(parsed, steps=[step], tree=tree))
            return
        with suppress(*((UnknownTable,) if parsed.if_exists else ())):
            yield from LoggedStatement(max(databases), parsed, self._servers, self.cancellation, self.new_uuid).run()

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
            if isinstance(step, DescribeTable | DescribeQuery):
                found = with_subcolumns(found) if parsed.context.is_on("describe_include_subcolumns") else found
                found = with_pretty_types(found, parsed.context)
            columns = ", ".join(f"{name} {'UInt8' if name in _FLAGS else 'String'}" for name in found.columns)
            context = parsed.context if isinstance(step, ShowTables) else for_fixed_rows(parsed.context)
            yield QueryResult(constant_select(columns, found.rows), context, GivenSource({}))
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
        with self._local() as replica:
            definition = step.resolve(replica)
            name = (definition.database, definition.table)
            fills = step.fill_select and not (definition.if_not_exists and has_table(replica, *name))
            selected = select_columns(step.fill_select, parsed.context, replica) if fills else []
        if not fills:
            yield self._command(definition, parsed)
            return
        insert = parse_insert({"select": parse(step.fill_select)}, parsed.context)
        assert isinstance(insert, InsertSelect)
        schema = TableSchema.from_definitions(getattr(definition, "columns", ()) or selected)
        is_implied = self._implies_cluster(parsed) and not is_temporary(definition)
        servers = self._servers if is_implied else self._only([self._servers.local()])
        # In older ClickHouse, a failure leaves the table (InterpreterCreateQuery.cpp, `fillTableIfNeeded`).
        creates_first = is_before(parsed.context.profile.release, ATOMIC_CREATE) and not definition.or_replace
        if creates_first:
            yield self._command(definition, parsed)
        # Otherwise select first: a failure then creates nothing, and OR REPLACE may read the table that it replaces.
        blocks = {}
        for member in one_per_shard(servers):
            source = SomeServers(self._servers, member, self._servers.members())
            with closing(inserted_blocks(insert, schema, source, self.data, self.cancellation, memory)) as rows:
                blocks[member.shard] = memory.kept(rows)
        if creates_first:
            yield from _fill(definition, servers, insert.options, blocks)
            return
        scope, new = servers.members(), lacking(definition, servers)
        is_free = len(new) == sum(bool(member.address) for member in scope)
        can_swap = not definition.must_exist if is_free else definition.or_replace
        if not can_swap or is_temporary(definition) or not isinstance(definition, TableDefinition):
            yield self._command(definition, parsed)
            try:
                with dropped_on_failure(definition, servers, new):
                    yield from _fill(definition, servers, insert.options, blocks)
            finally:
                self.session.note_temporary_tables()
            return
        with replacement(definition, str(self.new_uuid()), servers, scope) as temporary:
            yield from _fill(temporary, servers, insert.options, blocks)
        if parsed.context.profile.ddl_on_cluster:
            outcomes = [DdlOutcome(each.name, None) for each in scope if each.address]
            yield ExecutedOnCluster(definition, outcomes, [each.name for each in scope if not each.address])
        else:
            yield Executed(definition, [])

    def _mutate(self, step: Mutate, parsed: Parsed) -> Result:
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
        """`chsim sql` lists what KILL has found, which the queue cannot return, unless a stopped server needs it."""
        step = next(iter(parsed.steps), None)
        if not (parsed.on_cluster and parsed.context.profile.ddl_on_cluster and isinstance(step, Kill)):
            return parsed.on_cluster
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
        if is_temporary(command):
            rows = self.session.temporary.execute(command)
            self.session.note_temporary_tables()
            return Executed(command, rows)
        is_implied = self._implies_cluster(parsed)
        changes_catalog = parsed.context.profile.ddl_on_cluster and isinstance(command, CatalogChange)
        if not (changes_catalog or (is_implied and is_for_all_shards(command, self._servers))):
            with self._local() as replica:
                check(rows := replica.execute(command))
            return Executed(command, rows)
        members = self._servers.members() if is_implied else [self._servers.local()]
        with self._local() as replica:
            if is_implied and (table := logged_table(command, replica)):
                members = one_per_log(self._servers, *table)
                command = replace(command, wait_for_peers=True) if isinstance(command, AlterTable) else command
        if isinstance(command, Definition | CreateReplicatedDatabase) and not command.uuid:
            command = replace(command, uuid=str(self.new_uuid()))
        with ExitStack() as stack:
            clients = {
                each.name: stack.enter_context(self._servers.connect(each)) for each in members if each.address
            }
            outcomes = run_on_each(command, clients, check)
        errors = [each.error for each in outcomes if each.error is not None]
        if len(errors) == len(outcomes):
            raise errors[0]
        return ExecutedOnCluster(command, outcomes, [each.name for each in members if not each.address])

    def _implies_cluster(self, parsed: Parsed) -> bool:
        return parsed.context.profile.ddl_on_cluster and not self.pinned

    def _only(self, members: Sequence[Member]) -> Servers:
        return SomeServers(self._servers, self._servers.local(), members)


def _fill(
    definition: Definition, servers: Servers, options: InsertOptions, blocks: Mapping[str, list[pa.Table]]
) -> Iterator[PendingInsert]:
    """`blocks` has the rows of each shard."""
    name, options = (definition.database, definition.table), replace(options, async_insert=False)
    with servers.connect(servers.local()) as replica:
        members = one_per_log(servers, *name) if is_replicated(replica, *name) else servers.members()
    for member in filter(lambda each: each.address, members):
        with servers.connect(member) as replica:
            yield PendingInsert(replica, *name, options, iter(blocks[member.shard]))


def _require_merge(rows: Sequence[Mapping[str, Any]]) -> None:
    """Each partition that was tried must merge. FINAL tries those with local parts, which may be none."""
    if reasons := [row["reason"] for row in rows if not row["new_part"] and row["reason"] != ALREADY_MERGED]:
        raise CannotAssignOptimize(f"Cannot select parts for optimization: {'; '.join(reasons)}")


def is_read_only(parsed: Parsed) -> bool:
    return all(isinstance(step, Question | ContextChange) for step in parsed.steps)
