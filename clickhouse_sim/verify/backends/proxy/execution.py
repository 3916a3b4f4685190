"""Take one statement through the guard, its faults and the server, and record what became of it."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

from clickhouse_sim.access.redaction import SEEN
from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.faults.results import has_limit, may_break
from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.session.context import CLICKHOUSE
from clickhouse_sim.sql.session.query_settings import setting_type
from clickhouse_sim.sql.statements.parse import parse_statement
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.sql.text.script import StatementText, next_statement
from clickhouse_sim.verify.backends.proxy.catalog import PASSING_ENGINES, Catalog
from clickhouse_sim.verify.backends.proxy.contents import copied_rows, read_definitions
from clickhouse_sim.verify.backends.proxy.inserts import Insert, switch_off_deduplication
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Ledger, table_claim
from clickhouse_sim.verify.backends.proxy.protocols.request import Request
from clickhouse_sim.verify.backends.proxy.trial import Trial
from clickhouse_sim.verify.backends.proxy.waits import may_wait
from clickhouse_sim.verify.history.statements import REPLICATION_TABLES, Sender, Statement, error_name
from clickhouse_sim.verify.injection.lag import BLOCKED_SECONDS
from clickhouse_sim.verify.report import PROGRAM, Cause
from clickhouse_sim.verify.statements.description import Refusal, context_after, describe, has_nested_comment
from replica.api.commands import Command, Question
from replica.api.errors import ClickHouseError, NetworkError, SqlSyntaxError
from replica.api.fault_points import ConnectionDropped, Point
from replica.definition.sql_engine.syntax import to_sql
from replica.protocol.quoting import string_literal

_VALUES_BYTES = 2**18  # as on the model, with the default max_query_size
_WATCH_SECONDS = 0.1
_STAY_INSIDE = (
    "The proxy passes on only what it can undo, so that other data on the server stays safe. If the cause names no "
    "other step, change or omit the statement, or verify without --against."
)


def execute(trial: Trial, request: Request) -> None:
    _Execution(trial, request).run()


class _Execution:
    def __init__(self, trial: Trial, request: Request) -> None:
        self._trial, self._request, self._faults = trial, request, trial.faults
        self._ledger = trial.ledgers[request.server.name]
        self._is_recorded = trial.is_recording
        self._has_faults = self._is_recorded and trial.has_faults
        self._insert: Insert | None = None
        self._commands: list[Command] = []
        self._claimed: dict[Ledger, list[TableName]] = {}
        self._cleanup = ExitStack()
        self._is_in_ddl_queue = False
        self._earlier_duplicates = 0
        try:
            sql = next_statement(request.text)[0]
        except SqlSyntaxError:
            sql = "(an unclosed quote or comment)"
        sender = trial.wait(self._faults.other.arriving(sql, request)) if self._has_faults else Sender.PROGRAM
        self._statement = trial.call(lambda: self._received(sql, sender))

    def run(self) -> None:
        trial, request = self._trial, self._request
        self._respond, self._fail, error = request.finish, request.fail, None
        try:
            try:
                self._admit()
                error = self._with_faults() if self._has_faults else self._without_faults()
                self._read_values()
            finally:
                self._cleanup.close()
                self._confirm(error)
        except ClickHouseError as raised:
            error = failure = self._refused(raised) if isinstance(raised, Refusal) else raised
            self._respond = lambda: self._fail(failure)
        finally:
            trial.call(lambda: self._ended(error))
        with trial.bookkeeping():
            trial.lag.ended(self._statement)
        self._respond()

    def _received(self, sql: str, sender: Sender) -> Statement:
        history, server = self._trial.history, self._request.server.name
        if not self._is_recorded:
            return Statement(0, server, sql)
        statement = history.add(server, sql, sender)
        history.add_step(statement, PROGRAM, server, statement.text)
        self._faults.received(statement)
        self._faults.clients[statement] = self._request
        return statement

    def _admit(self) -> None:
        trial, request, statement = self._trial, self._request, self._statement
        self._described = described = describe(request.text, request.context)
        if request.server.is_legacy and has_nested_comment(request.text):
            raise Refusal("this release ends a nested comment at another place")
        with trial.bookkeeping():
            self._claimed = trial.guard.admit(described, self._ledger, request.query_id)
            trial.guard.running_ids.append(request.query_id)
            self._cleanup.callback(trial.guard.running_ids.remove, request.query_id)
            self._classify()
            if self._is_recorded and not (trial.conditions.schedule or statement.is_read):
                ledgers = sorted(trial.ledgers.values(), key=lambda ledger: ledger is not self._ledger)
                trial.scopes.record(statement, request.text, described.context, lambda: read_definitions(ledgers))
        if self._is_recorded and statement.kind & Kind.WRITE:
            trial.listener.on_write(statement)

    def _classify(self) -> None:
        """Fill in the statement's fields from its description, and find the tables that it writes and reads."""
        statement, described, request = self._statement, self._described, self._request
        tree, targets, sources = described.tree, described.targets, described.sources
        is_temporary = self._is_temporary(targets)
        statement.kind, statement.changes_session = described.kind, is_temporary or described.kind is Kind.SESSION
        statement.is_http, statement.sends_status_early = request.is_http, request.sends_status_early
        statement.is_distributed_ddl = bool(described.cluster) and len(self._trial.ledgers) > 1
        statement.facts, statement.query_id = described.facts, request.query_id
        statement.inspects = {name.table for name in sources if name.database == "system"} & REPLICATION_TABLES
        self._find_tables([] if is_temporary else targets, sources)
        statement.has_subquery = bool(self._read) and any(
            "predicate" in node for node in (tree, *described.alterations)
        )
        statement.uses_keeper = bool(described.cluster) or (
            statement.kind is not Kind.DDL and any(table.path for table in self._written)
        )
        if self._is_recorded and (not statement.is_insert or "select" in tree):
            with suppress(ClickHouseError):  # the model need not know the statement
                self._translate()

    def _is_temporary(self, targets: list[TableName]) -> bool:
        """Return True if the statement creates or changes a temporary table."""
        tree, temporary = self._described.tree, self._request.context.temporary_tables
        if tree.get("is_temporary"):
            return True
        return not tree.get("database") and any(name.table in temporary for name in targets)

    def _find_tables(self, targets: list[TableName], sources: set[TableName]) -> None:
        """Set `_written`, `_read` and `_insert`. An insert also writes and reads what its materialized views do."""
        statement, described, catalog = self._statement, self._described, self._ledger.tables
        self._written = list(filter(None, map(catalog.get, targets)))
        if targets and (statement.is_insert or described.fills_table):
            self._insert = Insert.of(described, catalog, statement.replica, self._request.sample)
            self._written = list(self._insert.tables)
            sources = sources | {name for view in self._written for name in view.selected if name != view.trigger}
        self._read = [table for table in catalog.read_through(sources) if table.is_stored]

    def _read_values(self) -> None:
        """The text of an HTTP request ends before most of its data."""
        scope, is_values = self._statement.scope, self._described.tree.get("format", "").lower() == "values"
        if scope and is_values and self._request.is_http and (data := self._request.sample.data()):
            scope.read_values(f"{self._statement.sql} {data[:_VALUES_BYTES].decode(errors='replace')}")

    def _translate(self) -> None:
        """Describe the statement in the terms of the plan and the explanations."""
        context = self._described.context
        known = {name: text for name, text in context.settings.items() if setting_type(name)}
        parsed = parse_statement(
            StatementText(self._statement.sql), replace(context, settings=known, profile=CLICKHOUSE)
        )
        views = {t.name: to_sql(t.tree["select"]) for t in self._ledger.tables.values() if t.engine == "View"}
        self._statement.has_limit, self._statement.may_break = has_limit(parsed, views), may_break(parsed)
        self._commands = [
            step for step in parsed.steps if isinstance(step, Command) and not isinstance(step, Question)
        ]

    # --- faults --------------------------------------------------------------------------------------------------

    def _without_faults(self) -> ClickHouseError | None:
        """The data is streamed, and decoded only after the run."""
        error = self._forward(holds_response=False)
        if self._insert and self._is_recorded and not error:
            self._trial.call(self._record_insert)
        return error

    def _record_insert(self) -> None:
        if self._add_attempt() and self._statement.is_insert and (insert := self._insert):
            self._trial.has_abandoned_insert |= not self._request.was_answered and self._request.has_left()
            insert.attempt.points.update([*insert.points(is_before=True), *insert.points(is_before=False)])
            insert.attempt.is_unconfirmed = insert.is_queued

    def _with_faults(self) -> ClickHouseError | None:
        trial, request, statement, faults = self._trial, self._request, self._statement, self._faults
        trial.wait(faults.meet_late_requests(statement, request))
        request.receive()
        trial.wait(faults.before(statement))
        trial.wait(faults.started(statement))
        if statement.fault and statement.kind is Kind.DDL:  # while it was held, its names may have changed owners
            with trial.bookkeeping():
                self._claimed = trial.guard.admit(self._described, self._ledger, request.query_id)
        if self._insert:
            self._insert.decode()
        has_points = trial.call(self._add_attempt) and statement.is_insert
        if has_points and not trial.wait(self._pass_points(is_before=True)):
            self._respond = request.acknowledge
            return None
        is_armed = faults.is_armed_for(statement) or any(map(faults.armed_for, statement.attempts))
        if error := self._forward(holds_response=is_armed):
            return error
        if has_points:
            trial.wait(self._pass_points(is_before=False))
        trial.wait(faults.executed(statement))
        if statement.has_result:
            self._fail = request.break_off
            trial.wait(faults.sending_result(statement))
        if statement.is_streamed:
            trial.wait(faults.streaming(statement))
        return None

    def _add_attempt(self) -> bool:
        """Return False unless the statement inserts rows."""
        history, statement = self._trial.history, self._statement
        if not (self._insert and (self._request.has_data or "select" in self._described.tree)):
            return False
        attempt = self._insert.attempt
        attempt.number, attempt.statement = len(history.attempts) + 1, statement.number
        SEEN.deduplication_tokens.add(attempt.token)
        history.attempts.append(attempt)
        statement.attempts.append(attempt)
        self._trial.inserts.append(self._insert)
        self._faults.inserting(statement, attempt)
        return True

    async def _pass_points(self, *, is_before: bool) -> bool:
        """Return False if a fault has hit the flush of an insert that the program does not wait for."""
        assert self._insert is not None
        attempt, statement = self._insert.attempt, self._statement
        for point, path in self._insert.points(is_before=is_before):
            attempt.points[point, path] += 1
            attempt.last_point = point
            is_in_flush = self._insert.is_queued and point not in (Point.INSERT_RECEIVED, Point.BEFORE_RESPONSE)
            attempt.is_unconfirmed |= is_in_flush
            try:
                await self._faults.reached([(attempt, statement)], statement.replica, point, attempt.table, path)
            except ClickHouseError as error:
                if not is_in_flush:
                    raise
                attempt.flush_error = error.name
                return False
        return True

    # --- the server ----------------------------------------------------------------------------------------------

    def _forward(self, *, holds_response: bool) -> ClickHouseError | None:
        trial, request, statement, described = self._trial, self._request, self._statement, self._described
        with trial.bookkeeping():
            if trial.is_closed:
                raise ConnectionDropped("The run has ended")
            if trial.lag.policy.is_visible:
                trial.snapshots.expire()
            trial.lag.reading(statement, described, self._read)
            trial.lag.writing(statement, described, self._written)
            self._earlier_duplicates = trial.duplicates() if described.fills_table else 0
        self._is_in_ddl_queue = bool(described.cluster)
        with self._measured(), self._watched():
            try:
                error = request.forward(is_read=statement.kind is Kind.READ, holds_response=holds_response)
            except NetworkError as problem:
                trial.problem = trial.problem or problem.message
                raise ConnectionDropped(problem.message) from None
            if described.cluster:
                self._await_ddl_queue(error)
        statement.servers.update(trial.ledgers if described.cluster else [statement.replica])
        statement.has_result, statement.is_streamed = request.has_result, request.is_streamed
        statement.reads = {str(table.name) for table in self._read}
        statement.refusal = error.message if error else ""
        if error is None:
            self._succeeded()
        self._confirm(error)  # a failover after the statement depends on its tables
        return error

    def _await_ddl_queue(self, error: ClickHouseError | None) -> None:
        """A statement must not outlive its run. The queue is executed in order, so wait for an empty one after it."""
        described, server = self._described, self._request.server
        has_setting = any(name.startswith("distributed_ddl") for name in self._statement.facts.settings)
        with suppress(ClickHouseError):
            if error or has_setting or server.settings.get("distributed_ddl_task_timeout") == "0":
                absent = quoted(replace(self._ledger.table, table="absent"))
                sql = f"DROP TABLE IF EXISTS {absent} ON CLUSTER {string_literal(described.cluster)}"
                server.query(sql, distributed_ddl_task_timeout="180")
            self._is_in_ddl_queue = False

    def _succeeded(self) -> None:
        trial, statement, described, session = self._trial, self._statement, self._described, self._request.session
        statement.commands, statement.last_command = self._commands, next(reversed(self._commands), None)
        session.context = context_after(described, session.context)
        session.is_changed |= statement.changes_session
        if self._insert:
            self._insert.is_executed = True
            outside = (t for t in self._written if not (t.is_stored or PASSING_ENGINES.fullmatch(t.engine)))
            trial.external_writes.update(f"the {table.engine} table {table.name}" for table in outside)
        if (function := described.tree.get("table_function", {}).get("name", "null")) != "null":
            trial.external_writes.add(f"the function {function}")
        if statement.kind is Kind.DDL and TableName(trial.database, "") in described.targets:
            trial.lacks_database |= {ledger.server: described.type == "Drop" for ledger in self._claimed}
        is_new = described.type == "Create" and not (described.fills_table or described.tree.get("is_clone_as"))
        if statement.kind in (Kind.CHANGE, Kind.DDL) and not is_new:
            trial.changed.update(described.targets, *(table.destinations for table in self._written))

    @contextmanager
    def _measured(self) -> Iterator[None]:
        trial, insert = self._trial, self._insert
        if self._statement.is_read:
            yield
            return
        # New parts say little without the number of rows that were sent.
        is_measured = insert and insert.is_measurable and self._is_recorded and not self._request.sample.is_large
        self._request.before_effect = trial.snapshots.wait
        with trial.snapshots.around([table for table in self._written if is_measured and table.has_parts]) as pair:
            if insert:
                insert.snapshots = pair
            yield

    @contextmanager
    def _watched(self) -> Iterator[None]:
        """Keep a stopped queue from blocking the statement."""
        trial, has_ended, started = self._trial, threading.Event(), time.monotonic()

        def watch() -> None:
            while not has_ended.wait(_WATCH_SECONDS):
                with suppress(ClickHouseError), trial.bookkeeping():
                    if has_ended.is_set() or trial.is_closed:
                        return
                    trial.lag.waiting(self._statement)
                    if time.monotonic() - started > BLOCKED_SECONDS:
                        trial.lag.unblock(self._statement, self._written)

        if self._statement.kind is Kind.CHANGE or (trial.conditions.schedule and may_wait(self._described)):
            threading.Thread(target=watch, daemon=True).start()
        try:
            yield
        finally:
            has_ended.set()

    # --- the end -------------------------------------------------------------------------------------------------

    def _confirm(self, error: ClickHouseError | None) -> None:
        """Record in each ledger what became of the names that the statement has claimed."""
        before = self._ledger.tables
        claimed, self._claimed = self._claimed, {}
        for ledger, names in claimed.items():
            self._confirm_names(ledger, names, error)
        if claimed and self._insert and self._described.fills_table:
            self._follow_filled_table(self._insert, before, error)

    def _confirm_names(self, ledger: Ledger, names: list[TableName], error: ClickHouseError | None) -> None:
        trial, described, known = self._trial, self._described, ledger.tables
        with trial.bookkeeping():
            is_taken = error and error.name == "TABLE_ALREADY_EXISTS" and described.type == "Create"
            if is_taken and not (described.cluster or trial.snapshots.running_writes):  # perhaps by another client
                ledger.release(table_claim(name) for name in names if name not in known)
                names = [name for name in names if name in known]
            ledger.confirm(names, may_follow=self._is_in_ddl_queue)
            if not trial.conditions.servers.deduplicates:
                self._store_every_block(ledger, known)
                ledger.confirm([name for name in names if name in ledger.tables])

    def _follow_filled_table(self, insert: Insert, before: Catalog, error: ClickHouseError | None) -> None:
        """Look up the table of a CREATE that inserts rows. With ON CLUSTER, each replica may have stored them."""
        trial, target = self._trial, self._described.targets[0]
        insert.chain = insert.tables = self._ledger.tables.chain(target)
        is_new = target not in before or self._described.tree.get("replace_table")
        if is_new and self._statement.is_distributed_ddl and not (error or trial.conditions.schedule):
            with trial.bookkeeping():
                trial.lag.settle()
                is_deduplicated = trial.duplicates() > self._earlier_duplicates
                self._statement.copied_rows = copied_rows(insert.chain, is_deduplicated=is_deduplicated)

    def _store_every_block(self, ledger: Ledger, known: Catalog) -> None:
        is_empty = self._described.type == "Create" and not self._described.fills_table
        for table in ledger.tables.values():
            is_new = is_empty and table.name not in known
            if is_new or (not ledger.server.is_legacy and table != known.get(table.name)):
                switch_off_deduplication(table)

    def _refused(self, refusal: Refusal) -> ClickHouseError:
        statement = self._statement
        what = statement.label if self._is_recorded else f"a statement of --setup ({statement.text})"
        cause = Cause("refused-statement", f"The proxy refused {what}: {refusal.message}.", _STAY_INSIDE)
        self._trial.unfollowed = self._trial.unfollowed or cause
        return Refusal(f"chsim verify refused this statement: {refusal.message}")

    def _ended(self, error: ClickHouseError | None) -> None:
        statement = self._statement
        if error is not None and not statement.error:  # the client of a late request already has its error
            statement.error = error_name(error)
            if not (statement.fault or isinstance(error, ConnectionDropped)):
                statement.refusal = error.message
        if self._is_recorded:
            for attempt in statement.attempts:
                attempt.error = statement.error
            if error and statement.is_insert:
                self._trial.failed_inserts.append(type(error)(error.message))
            self._faults.ended(statement)
            self._trial.history.add_step(statement, statement.replica, PROGRAM, statement.error or "OK", "response")
        statement.ended = time.monotonic()
