"""Run one HTTP request's query and produce its response. Everything here blocks."""

from __future__ import annotations

import json
import math
import secrets
import time
import uuid
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import cache
from itertools import chain
from tempfile import SpooledTemporaryFile
from typing import IO

from aiohttp import web

from clickhouse_sim.endpoints.compressed_blocks import compress_blocks, decompress_blocks
from clickhouse_sim.endpoints.http.connection import ClientConnection
from clickhouse_sim.endpoints.http.encodings import decoded, encoded, preferred_encoding
from clickhouse_sim.endpoints.http.errors import (
    PLAIN_TEXT,
    error_response,
    error_trailer,
    late_error_response,
)
from clickhouse_sim.endpoints.http.parameters import Parameters
from clickhouse_sim.endpoints.http.sessions import DEFAULT_TIMEOUT, NamedSessions
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.formats.chunked_file import as_file, chunks_of
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.formats.native.revisions import LAST_COMPATIBLE_REVISION, OLDEST_REVISION, REVISION
from clickhouse_sim.sql.execute.progress import HTTP, Progress, Summary
from clickhouse_sim.sql.execute.request import Request, Response, StatementObserver, result_failure, run_request
from clickhouse_sim.sql.query.results.native_blocks import native_blocks
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.session.session import ContextChange, Session
from clickhouse_sim.sql.session.temporary.external import external_tables
from replica.api.errors import (
    ClickHouseError,
    InvalidSessionTimeout,
    LimitExceeded,
    NotImplementedInModel,
    reporting_full_tmpdir,
)
from replica.api.fault_points import ConnectionDropped, ErrorAfterHeaders
from replica.definition.metadata.releases import MARKED_HTTP_ERRORS, is_before
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.port import Output

_MEMORY_BUFFER_BYTES = 2**20
_MAX_BUFFER_BYTES = 2**33


class HttpQuery:
    """`is_complete` is true after `run` unless the connection must be closed to show that the response broke off."""

    def __init__(self, service: Service, client: ClientConnection, parameters: Parameters) -> None:
        self._service = service
        self._client = client
        self._parameters = parameters
        self._started = time.monotonic_ns()
        self._id = _printable(parameters.text("query_id")) or str(uuid.uuid4())
        self._tag = secrets.token_hex(8)
        self._cancellation = client.cancellation
        self._progress = Progress()
        self.is_read_only = self._has_inserted = False
        self._headers = {
            "X-ClickHouse-Server-Display-Name": _printable(service.servers.local().name),
            "X-ClickHouse-Query-Id": self._id,
            "X-ClickHouse-Exception-Tag": self._tag,
        }
        self.is_complete = False

    def run(self, sessions: NamedSessions) -> web.StreamResponse:
        """Return the response. The session and the query id are free before the client sees its end."""
        given, service = self._parameters, self._service
        try:
            timeout = given.number("session_timeout", DEFAULT_TIMEOUT, InvalidSessionTimeout)
            timeout = 0 if given.flag("close_session") else timeout
            with (
                service.observer() as observer,  # first, so that it sees a locked session or a taken id
                ExitStack() as registration,
            ):
                self._client.registration = registration
                locked = sessions.use(given.text("session_id"), timeout, must_exist=given.flag("session_check"))
                session = registration.enter_context(locked)
                running = service.queries.register(
                    self._id,
                    self._cancellation,
                    replace=given.flag("replace_running_query"),
                    interface=HTTP,
                    user_agent=self._client.request.headers.get("User-Agent", ""),
                )
                self._progress = registration.enter_context(running)
                registration.enter_context(external_tables(given.external_tables(), session, given.settings))
                output = self._output(session)  # before the statement, which a bad parameter must not let run
                observer.client = self._client
                result = run_request(self._request(observer), session, service.servers)
                if output.revision and result.rows and result.format.lower() == "native":
                    result = replace(result, chunks=_native_chunks(result.rows, output.revision, result.summary))
                with closing(result.chunks):
                    self.is_read_only, self._has_inserted = result.is_read_only, result.summary.written_rows > 0
                    if self._client.is_abandoned:
                        self.abandon()
                    elif self._client.has_stopped_sending:
                        self.note_end_of_input()
                    return self._respond(result, output, observer)
        except ConnectionDropped:
            raise
        except ClickHouseError as error:
            if self._client.stream is not None:
                self.is_complete = False
                return self._client.stream
            self.is_complete = True
            if isinstance(error, ErrorAfterHeaders) and self._client.sends_status_early:
                return late_error_response(error, self._headers, self._tag, service.profile.release)
            return error_response(error, self._headers)

    def abandon(self) -> None:
        """Report from any thread that the client has gone. A statement that changes data continues."""
        self._client.is_abandoned = True
        if self.is_read_only:
            self._cancellation.cancel()
        elif self._has_inserted:
            self._service.on_abandoned_insert()

    def note_end_of_input(self) -> None:
        """Report from any thread that the client has gone or half-closed its connection. The statement continues."""
        self._client.has_stopped_sending = True
        if self._has_inserted:
            self._service.on_abandoned_insert()

    def _request(self, observer: StatementObserver) -> Request:
        given = self._parameters
        return Request(
            source=as_file(self._input()),
            settings=given.settings,
            parameters=given.substitutions,
            database=given.text("database"),
            default_format=given.text("default_format") or "TabSeparated",
            readonly=self._client.request.method != "POST",
            query_id=self._id,
            user=self._service.credentials.user,
            on_failed_insert=self._service.on_failed_insert,
            observer=observer,
            progress=self._progress,
        )

    def _input(self) -> Iterator[bytes]:
        given, client = self._parameters, self._client
        yield given.text("query").encode(errors="surrogateescape")
        if client.has_body:
            yield b"\n" if given.text("query") else b""
            body = decoded(client.body(), client.request.headers.get("Content-Encoding", "").lower())
            verify = not given.flag("http_native_compression_disable_checksumming_on_decompress")
            yield from decompress_blocks(as_file(body), verify=verify) if given.flag("decompress") else body

    def _output(self, session: Session) -> _Output:
        given, request = self._parameters, self._client.request
        waits = given.flag("wait_end_of_query", given.flag("http_wait_end_of_query")) or request.method == "HEAD"
        size = given.number("buffer_size", given.number("http_response_buffer_size")) or _MEMORY_BUFFER_BYTES
        context = ContextChange(settings=given.settings).applied_to(session.context)
        self._client.sends_status_early = context.is_on("send_progress_in_http_headers")
        compresses = context.is_on("enable_http_compression", default=True)
        accepted = request.headers.get("Accept-Encoding", "") if compresses else ""
        revision = given.number("client_protocol_version")
        return _Output(math.inf if waits else size, preferred_encoding(accepted), given.flag("compress"), revision)

    def _respond(self, result: Response, output: _Output, observer: StatementObserver) -> web.StreamResponse:
        with reporting_full_tmpdir("The response buffer"), SpooledTemporaryFile(_MEMORY_BUFFER_BYTES) as buffer:
            size = _fill(buffer, result.chunks, output.buffer_bytes)
            headers = self._result_headers(result)
            is_streamed = size > output.buffer_bytes
            body: Iterable[bytes] = chain(chunks_of(buffer), self._rest(result.chunks, observer, is_streamed))
            failure = result_failure(result, observer)
            if failure:  # at the end of a line, so that the rows look complete
                body = [buffer.read(max(0, size // 2 - 1)) + buffer.readline()]
            body = compress_blocks(body) if output.in_blocks else body
            if output.encoding and size:
                headers["Content-Encoding"] = output.encoding
                body = encoded(body, output.encoding)
            if failure:
                self._client.send(headers, body)
                raise failure
            if self._client.request.method == "HEAD":
                self.is_complete = True
                return web.Response(headers=headers)
            if size <= min(output.buffer_bytes, _MEMORY_BUFFER_BYTES):
                return web.Response(body=b"".join(body), headers=headers)
            return self._client.send(headers, body)

    def _rest(self, chunks: Iterator[bytes], observer: StatementObserver, is_streamed: bool) -> Iterator[bytes]:
        release = self._service.profile.release
        try:
            if is_streamed:
                observer.streaming()
            yield from chunks
            self.is_complete = True
        except ClickHouseError as error:
            self._progress.error = error
            self.is_complete = is_before(release, MARKED_HTTP_ERRORS) or isinstance(error, ErrorAfterHeaders)
            yield error_trailer(error, self._tag, release)

    def _result_headers(self, result: Response) -> dict[str, str]:
        summary = {
            "total_rows_to_read": result.summary.read_rows,
            "result_bytes": result.summary.written_bytes,
            "elapsed_ns": time.monotonic_ns() - self._started,
        }
        counts = {name: str(count) for name, count in (vars(result.summary) | summary).items()}
        headers = self._headers | {
            "Content-Type": PLAIN_TEXT,
            "X-ClickHouse-Timezone": _printable(result.timezone),
            "X-ClickHouse-Summary": json.dumps(counts, separators=(",", ":")),
        }
        if result.format:
            headers["X-ClickHouse-Format"] = _printable(result.format)
            headers["Content-Type"] = _content_types().get(result.format.lower(), PLAIN_TEXT)
        return headers


@dataclass(frozen=True, slots=True)
class _Output:
    """The status is sent after `buffer_bytes` of the result, so that an earlier error can still change it."""

    buffer_bytes: float
    encoding: str
    in_blocks: bool
    revision: int


def _native_chunks(rows: QueryResult, revision: int, summary: Summary) -> Generator[bytes]:
    """As in `NativeFormat.cpp`, there is no header block, and there are no totals or extremes."""
    if not OLDEST_REVISION <= revision <= LAST_COMPATIBLE_REVISION:
        raise NotImplementedInModel(
            f"client_protocol_version must be from {OLDEST_REVISION} to {LAST_COMPATIBLE_REVISION}: use {REVISION}"
        )

    def run() -> Generator[Output | Block]:
        with rows.staged() as (connection, sql):
            yield from native_blocks(connection, sql, rows.context)[1]

    with closing(rows.remembered("HTTP blocks", run)) as items:
        for item in items:
            if isinstance(item, Block):
                summary.result_rows += item.rows
                yield item.encoded(revision)
            else:
                summary.read_rows += item.read_rows
                summary.read_bytes += item.read_bytes


def _fill(buffer: IO[bytes], chunks: Iterator[bytes], limit: float) -> int:
    """Write chunks until they end or exceed the limit, rewind, and return the size."""
    size = 0
    while size <= limit and (chunk := next(chunks, None)) is not None:
        size += buffer.write(chunk)
        if size > _MAX_BUFFER_BYTES:
            raise LimitExceeded(f"Cannot buffer more than {_MAX_BUFFER_BYTES:,} bytes: omit wait_end_of_query")
    buffer.seek(0)
    return size


def _printable(text: str) -> str:
    return "".join(filter(str.isprintable, text))


@cache
def _content_types() -> dict[str, str]:
    with connect() as connection:
        rows = connection.query("SELECT lower(name), content_type FROM system.formats WHERE is_output").text
    return dict(row.split("\t") for row in rows.splitlines())
