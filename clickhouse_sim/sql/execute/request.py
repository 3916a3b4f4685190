"""Run one statement of a client (ClickHouse: executeQuery.cpp).

HTTP, the native protocol, the command line and the pytest fixture all call `run_request`. It parses the statement,
checks its permissions, lists it in system.processes, passes its fault points, and hands it to the dispatcher.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.streams import prepended
from clickhouse_sim.sql.execute.dispatch import Dispatcher, is_read_only
from clickhouse_sim.sql.execute.permissions import permitted
from clickhouse_sim.sql.execute.progress import Progress, Summary
from clickhouse_sim.sql.execute.results import HostStatuses, PendingInsert, Result
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.servers import BlockSink, Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.sql.session.session import ContextChange, Session, checked_changes
from clickhouse_sim.sql.statements.create.functions import stored_functions
from clickhouse_sim.sql.statements.insert.insert import InsertData
from clickhouse_sim.sql.statements.parse import Parsed, parse_script, parse_statement
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.script import StatementText, ends_at_format, is_insert, next_statement, split_script
from replica.api.commands import BlockOutcome
from replica.api.errors import ClickHouseError, MemoryLimitExceeded, SqlSyntaxError
from replica.api.fault_points import ConnectionDropped, Point
from replica.protocol.time_zone import SERVER_ZONE

_LARGEST_QUERY_BYTES = 2**26


class Client:
    """The sender of one statement. With `sends_status_early`, it has asked for progress in HTTP headers."""

    is_http = False
    sends_status_early = False
    registration: ExitStack | None = None  # holds its session, its query id and its row in system.processes

    @property
    def address(self) -> object:
        """That of the client's end of the connection, as `getpeername` returns it, or None."""
        return None

    def has_left(self) -> bool:
        """Return True if it has closed its connection or cancelled the statement. Any thread may call this."""
        return False

    def is_cancelled(self) -> bool:
        """Return True after KILL QUERY, or after another query has replaced this one. Any thread may call this."""
        return False

    def cut_off(self, error: ClickHouseError) -> None:
        """Give it the error now and close its connection, while the statement continues. This does not block."""

    # ClickHouse's protocols have no packets for the rest, so only the command line shows it.

    def begins(self, statement: Parsed) -> None:
        """The statement is about to run."""

    def before_block(self, insert: PendingInsert, block: pa.Table) -> None:
        """The block is about to be stored. Raising prevents that."""

    def after_block(self, insert: PendingInsert, outcome: BlockOutcome) -> None:
        """The block has an outcome, which may be a failure."""

    def report(self, result: Result) -> None:
        """A step of the statement has ended. A query has not computed its rows yet."""


class StatementObserver:
    """The fault points of one statement. These methods do nothing; an adapter may wait or raise ClickHouseError."""

    client = Client()
    """The endpoint sets this first."""

    head = ""
    """The statement and its data, up to `max_query_size`. It is set before `received`."""

    def received(self, sql: str) -> None:
        """`sql` has no data."""

    def parsed(self, statement: Parsed, servers: Servers) -> Servers:
        """Return the servers that execute the statement."""
        return servers

    def started(self) -> None:
        """The statement is in system.processes, and has had no effect."""

    def rewritten(self, statement: Parsed) -> Parsed:
        """Return the statement to execute."""
        return statement

    def sending(self, table: str) -> None:
        """A block of an insert has been read from the client. `table` is `db.name`."""

    def executed(self) -> None:
        """The rows of a query have not been computed yet."""

    def sending_result(self) -> None:
        """A read is about to send its rows. If this raises, the endpoint sends a part of them before the error."""

    def streaming(self) -> None:
        """HTTP status 200 and the first rows of a large result have been sent."""


@dataclass(frozen=True, slots=True)
class Request:
    """`source` is a buffered stream of one statement and any data. The other fields apply to this request only."""

    source: BinaryIO
    settings: Mapping[str, str] = field(default_factory=dict)
    parameters: Mapping[str, str] = field(default_factory=dict)
    database: str = ""
    default_format: str = "TabSeparated"
    readonly: bool = False
    query_id: str = ""
    user: str = "default"
    on_failed_insert: Callable[[ClickHouseError], None] = lambda error: None
    separate_data: InsertData | None = None  # supplies the rows of an INSERT that has none in `source`
    pinned: bool = False  # see `Dispatcher`
    observer: StatementObserver = field(default_factory=StatementObserver)
    progress: Progress = field(default_factory=Progress)


@dataclass(frozen=True, slots=True)
class Response:
    """A query runs as `chunks` is consumed, which may raise ClickHouseError. `format` is empty without output."""

    statement: Parsed
    format: str
    chunks: Generator[bytes]
    summary: Summary
    timezone: str
    rows: QueryResult | None  # for a protocol that encodes them itself, instead of consuming `chunks`

    @property
    def is_read_only(self) -> bool:
        return is_read_only(self.statement)


def run_request(request: Request, session: Session, servers: Servers) -> Response:
    """Run a statement to its end, or prepare a query. Raises ClickHouseError."""
    known = ContextChange(request.database, request.settings).applied_to(session.context)
    sql, request.observer.head, rest = _read_statement(request.source, known.settings)
    data = request.separate_data if request.separate_data and _is_blank(rest) else rest
    request.progress.received(sql, replace(known, user=request.user, query_id=request.query_id))
    request.observer.received(sql)
    try:
        return _run(request, sql, Dispatcher(servers, session, data, request.progress.cancellation, request.pinned))
    except ClickHouseError as error:
        if is_insert(sql):
            request.on_failed_insert(type(error)(error.message))  # a traceback would keep the data in memory
        raise


def _run(request: Request, sql: str, dispatcher: Dispatcher) -> Response:
    change = ContextChange(request.database, checked_changes(request.settings), request.parameters)
    context = replace(change.applied_to(dispatcher.session.context), user=request.user, query_id=request.query_id)
    context = replace(context, functions=partial(stored_functions, dispatcher.servers))
    parsed = parse_statement(StatementText(sql), context)
    parsed = permitted(parsed, dispatcher.servers, is_http_get=request.readonly)
    parsed = dispatcher.with_listed_cluster(parsed)  # an observer must see only the servers that run the statement
    dispatcher = replace(dispatcher, servers=request.observer.parsed(parsed, dispatcher.servers))
    dispatcher.require_database(request.database or "default")
    request.progress.started(parsed)
    request.observer.client.begins(parsed)
    request.observer.started()
    summary, rows = request.progress.summary, None
    with closing(dispatcher.execute(request.observer.rewritten(parsed))) as results:
        for result in results:
            if isinstance(result, PendingInsert):
                try:
                    run_insert(result, summary, dispatcher.cancellation, request.observer)
                except ConnectionDropped as dropped:
                    if dropped.point is Point.BEFORE_RESPONSE and not (is_insert(sql) and _is_exhausted(result)):
                        dropped.point = None  # further blocks or the rest of a CREATE are missing, so the query fails
                    raise
            elif isinstance(result, HostStatuses):
                rows = result.rows
            elif isinstance(result, QueryResult):
                rows = result
            request.observer.client.report(result)
    request.observer.executed()
    settings = (rows or parsed).context.settings
    name = (parsed.format or settings.get("default_format") or request.default_format) if rows else ""
    timezone = settings.get("session_timezone") or SERVER_ZONE.name
    return Response(parsed, name, _chunks(rows, name, summary), summary, timezone, rows)


def script_statements(text: str, session: Session, servers: Servers) -> list[StatementText]:
    """Split a script into one statement for each request.

    Raises ClickHouseError if one of several cannot be parsed, so that a typing error leaves nothing half done.
    """
    statements = split_script(text)
    if len(statements) != 1:
        parse_script(text, replace(session.context, functions=partial(stored_functions, servers)))
    return statements


def result_failure(response: Response, observer: StatementObserver) -> ClickHouseError | None:
    """Return the error with which the result of a read must break off."""
    try:
        if response.is_read_only and response.rows is not None:
            observer.sending_result()
    except ClickHouseError as error:
        return error
    return None


def _read_statement(source: BinaryIO, settings: Mapping[str, str]) -> tuple[str, str, BinaryIO]:
    """Return the statement, all text that was read, and the data."""
    wanted = amount(settings.get("max_query_size", "262144"))
    limit = int(wanted) if 0 < wanted < _LARGEST_QUERY_BYTES else _LARGEST_QUERY_BYTES
    head = source.read(limit + 1)
    text = head.decode("utf-8", "surrogateescape")
    try:
        sql, end, data_format = next_statement(text)
    except SqlSyntaxError:
        if len(head) <= limit:
            raise
        sql, end, data_format = "", len(text), ""
    if len(head) > limit and (not data_format or end == len(text)):
        raise SqlSyntaxError(f"Max query size exceeded ({limit} bytes): raise the setting max_query_size")
    if not sql:
        raise SqlSyntaxError("Empty query")
    if not data_format and any(token[0] != ";" for token in tokens(text, end)):
        raise SqlSyntaxError("Multi-statements are not allowed: send one statement in each request")
    if data_format not in ("", "VALUES") and ends_at_format(text, end):  # ParserInsertQuery.cpp
        raise SqlSyntaxError("You have excessive ';' symbol before data for INSERT: remove it")
    rest = head[len(text[:end].encode("utf-8", "surrogateescape")) :]
    return sql, text, io.BytesIO(rest) if len(head) <= limit else prepended(rest, source)


def _is_blank(data: BinaryIO) -> bool:
    return isinstance(data, io.BytesIO) and data.getvalue().strip() in (b"", b";")


def run_insert(
    insert: PendingInsert, summary: Summary, cancellation: Cancellation, observer: StatementObserver | None = None
) -> None:
    """Send the blocks until one fails. Raises ClickHouseError."""

    observer = observer or StatementObserver()

    def send(sink: BlockSink, block: pa.Table) -> None:
        observer.client.before_block(insert, block)
        observer.sending(f"{insert.database}.{insert.table}")
        cancellation.check()
        try:
            outcome = sink.send(block)
        except ConnectionDropped as dropped:
            if dropped.point is Point.BEFORE_RESPONSE:
                summary.add_written(block)
            raise
        observer.client.after_block(insert, outcome)
        if error := outcome.failure():
            raise error
        summary.add_written(block)

    try:
        insert.run(send)
    except MemoryLimitExceeded as error:
        if not summary.written_rows:
            raise
        raise MemoryLimitExceeded(f"{error.message}. The first {summary.written_rows:,} rows are stored") from None


def _is_exhausted(insert: PendingInsert) -> bool:
    try:
        return next(insert.blocks, None) is None
    except (ClickHouseError, OSError):
        return False


def _chunks(rows: QueryResult | None, format: str, summary: Summary) -> Generator[bytes]:
    if rows is None:
        return
    with closing(rows.formatted(format)) as outputs:
        for output in outputs:
            summary.read_rows += output.read_rows
            summary.read_bytes += output.read_bytes
            summary.result_rows += output.rows
            if output.data:
                yield output.data
