"""The proxy for the HTTP interface. Each request has its own connection to the server."""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from itertools import chain
from urllib.parse import parse_qsl, urlencode

from aiohttp import web

from clickhouse_sim.endpoints.compressed_blocks import compress_blocks
from clickhouse_sim.endpoints.http import errors
from clickhouse_sim.endpoints.http.encodings import encoded
from clickhouse_sim.formats.chunked_file import as_file
from clickhouse_sim.verify.backends.proxy.protocols.http_messages import (
    FIRST_READ,
    MAX_TEXT_BYTES,
    Message,
    encoded_head,
    form_fields,
    headers_of,
    read_statement,
    unpacked,
)
from clickhouse_sim.verify.backends.proxy.protocols.request import Handler, Request, Sample, Wire, replayed, spool
from clickhouse_sim.verify.reading.connection import Server, error_in, server_error
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import CannotReadAllData, ClickHouseError, NetworkError
from replica.api.fault_points import ConnectionDropped, ErrorAfterHeaders, ProxyError

_BUFFER_BYTES = 2**20  # the server sends its status when a result exceeds this
_TAIL_BYTES = 2**16
_NOT_SETTINGS = ("query", "database", "user", "password")
_ACCOUNT_HEADERS = (b"host", b"authorization", b"x-clickhouse-user", b"x-clickhouse-key")
_FRAMING_HEADERS = (b"content-length", b"transfer-encoding", b"connection")


def serve_http(client: Wire, handler: Handler, server: str) -> None:
    received = b""
    try:
        while client.is_open and (received := received or client.receive(FIRST_READ)):
            with ExitStack() as files:
                request = HttpRequest(client, received, handler, server, files)
                if request.text.strip():
                    handler.serve(request)
                else:  # such as /ping
                    request.forward(is_read=True, holds_response=False)
                    request.finish()
                received = request.message.rest
    except CannotReadAllData:
        return  # the program was killed, and the server got nothing
    except ClickHouseError as error:
        handler.lost_track(error.message)
        client.send(_encoded_response(errors.error_response(error, {}), keeps_alive=False))


class HttpRequest(Request):
    is_http = True

    def __init__(self, client: Wire, received: bytes, handler: Handler, server: str, files: ExitStack) -> None:
        self._client = client
        self._sent, self._held, self._result = (files.enter_context(spool()) for _ in range(3))
        self.message = Message(client, self._sent.write, received=received)
        self._head = self.message.request()
        self._headers = headers = headers_of(self._head)
        self._response: Message | None = None
        if headers.get("expect", "").lower() == "100-continue":
            client.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        self._read_text()
        given = self._parameters
        self.server = handler.route(server)
        self.query_id = given.get("query_id", headers.get("x-clickhouse-query-id", ""))
        self.session = handler.session(self.server, given.get("session_id"))
        if "session_id" in given:
            self.session.close = partial(_close_session, self.server, given, list(self._forwarded_headers()))
        known, database = self.session.context, given.get("database", "")
        self._target = self._head.target
        if not database and self.text and (handler.database or "x-clickhouse-database" in headers):
            database = self._name_database(
                headers.get("x-clickhouse-database") or handler.existing(self.server, known.database)
            )
        if headers.get("x-clickhouse-database", database) != database:
            raise Refusal("a request names two databases")
        values = {name.removeprefix("param_"): text for name, text in given.items() if name.startswith("param_")}
        settings = {name: text for name, text in given.items() if name not in _NOT_SETTINGS}
        self.context = replace(
            known,
            database=database or known.database,
            settings={**known.settings, **settings},
            parameters={**known.parameters, **values},
        )
        self.sends_status_early = self.context.is_on("send_progress_in_http_headers")

    def _read_text(self) -> None:
        headers, (path, _, query_string) = self._headers, self._head.target.decode().partition("?")
        fields = parse_qsl(query_string, keep_blank_values=True, errors="surrogateescape")
        self._parameters = given = dict(fields)
        if b"#" in self._head.target:
            raise Refusal("a URL has a # that is not percent-encoded")
        if "transfer-encoding" in headers and "content-length" in headers:
            raise Refusal("a request has both Content-Length and Transfer-Encoding")
        packing = (headers.get("content-encoding", ""), self._is_on("decompress"))
        query, start = f"{given['query']}\n" if given.get("query") else "", 0

        def data_in(body: bytes) -> bytes | None:
            plain = as_file(unpacked([body], *packing)).read(MAX_TEXT_BYTES + 1)
            return (query.encode(errors="surrogateescape") + plain)[start:] if len(plain) <= MAX_TEXT_BYTES else None

        self.sample = Sample(data_in, int(headers.get("content-length", 0)), packing[0].lower() == "gzip")
        if headers.get("content-type", "").startswith("multipart/form-data"):
            fields += form_fields(headers["content-type"], self.message.body())
            if any(name in ("database", "session_id") and name not in given for name, _ in fields):
                raise Refusal("a form names the database or the session, which the server takes only from the URL")
            given.update(fields)
            query = "".join(value for name, value in fields if name == "query")
        self.text, start = read_statement(query, unpacked(self._body(), *packing))
        self.has_data = start > 0
        if any(value != given[name] for name, value in fields if name != "role"):
            raise Refusal("a request has a parameter twice")
        if path.strip("/") not in ("", "query") and self._head.method not in (b"GET", b"HEAD", b"OPTIONS"):
            raise Refusal("a request has a path other than /, whose handler may run any statement")

    def _name_database(self, database: str) -> str:
        """Make the server use the database that the statement is checked for. Old ClickHouse ignores the header."""
        if "database" in self._parameters:
            self._target = self._target.replace(b"?database=&", b"?").replace(b"&database=&", b"&")
            self._target = self._target.removesuffix(b"database=").rstrip(b"&?")
        path, _, rest = self._target.partition(b"?")
        named = urlencode({"database": database}, errors="surrogateescape").encode()
        self._target = (b"%s?%s&%s" % (path, named, rest)).removesuffix(b"&")
        return database

    def _is_on(self, parameter: str) -> bool:
        return self._parameters.get(parameter, "").lower() not in ("", "0", "false")

    def _body(self) -> Iterator[bytes]:
        for piece in self.message.body():
            self.sample.add(piece)
            yield piece

    def _forwarded_headers(self) -> Iterator[tuple[bytes, bytes]]:
        for name, value in self._head.headers.raw_items():
            if name.lower() != b"expect":
                yield name, self.server.authority.encode() if name.lower() == b"host" else value

    @property
    def address(self) -> object:
        return self._client.address

    def has_left(self) -> bool:
        return self._client.peek() == b""

    def cut_off(self, error: ClickHouseError) -> None:
        self._respond(self._error_response(error), keeps_alive=False)

    def receive(self) -> None:
        deque(self._body(), 0)

    def forward(self, *, is_read: bool, holds_response: bool) -> ClickHouseError | None:
        if self.message.is_complete:
            self.before_effect()
        with closing(Wire(self.server.connect(self.server.port))) as server:
            self.local_port = server.socket.getsockname()[1]
            first_line = b"%s %s HTTP/%s" % (self._head.method, self._target, self._head.http_version)
            for piece in chain([encoded_head(first_line, self._forwarded_headers())], replayed(self._sent)):
                server.send(piece)
            self.message.sink = server.send
            self.receive()
            self.before_effect()
            server.send(self.message.last)
            sink = self._held.write if holds_response else self._pass_on
            self._response = Message(server, sink, self._head.method)
            return self._read_response(self._response, is_read, holds_response)

    def _pass_on(self, piece: bytes) -> None:
        """Send a piece of the response, and note whether the client was still there for the first one.

        A client may close its connection as soon as it has the status, without reading the body.
        """
        if not (self.was_answered or self.sends_status_early):
            self.was_answered = not self.has_left()
        self._client.send(piece)

    def _read_response(self, response: Message, is_read: bool, is_held: bool) -> ClickHouseError | None:
        tail, size = b"", 0
        try:
            self._status = status = response.response()
        except CannotReadAllData:
            raise NetworkError(f"{self.server.url} closed the connection") from None
        headers = headers_of(status)
        self._packing = (headers.get("content-encoding", ""), self._is_on("compress"))
        with suppress(CannotReadAllData):  # that is how it reports an error in a result
            for piece in response.body():
                tail, size = (tail + piece[-_TAIL_BYTES:])[-_TAIL_BYTES:], size + len(piece)
                if is_held and is_read:
                    self._result.write(piece)
                if is_read and not self._client.is_open:
                    return None  # closing the connection cancels the query
        code = headers.get("x-clickhouse-exception-code", "")
        is_ok = status.status_code == HTTPStatus.OK and response.is_complete and not code
        if is_read and is_ok:
            self.has_result, self.is_streamed = True, size > _BUFFER_BYTES and not self._is_on("wait_end_of_query")
            return None
        with suppress(ClickHouseError):
            tail = as_file(unpacked([tail], *self._packing)).read(_BUFFER_BYTES)
        if is_ok:
            return error_in(tail)
        return error_in(tail) or server_error(int(code or ClickHouseError.code), f"HTTP status {status.status_code}")

    def finish(self) -> None:
        assert self._response is not None
        for piece in chain(replayed(self._held), [self._response.last]):
            self._client.send(piece)
        self._client.is_open &= self._response.keeps_alive and self.message.keeps_alive

    def fail(self, error: ClickHouseError) -> None:
        self._respond(self._error_response(error), keeps_alive=self.message.keeps_alive)

    def acknowledge(self) -> None:
        self._respond(web.Response(body=b""), keeps_alive=self.message.keeps_alive)

    def break_off(self, error: ClickHouseError) -> None:
        result = as_file(unpacked(replayed(self._result), *self._packing)).read(2 * _BUFFER_BYTES)
        end = result.find(b"\n", max(0, len(result) // 2 - 1)) + 1  # of a line, so that the rows look complete
        body: Iterable[bytes] = [result[: end or len(result) // 2]]
        if not isinstance(error, ConnectionDropped):
            tag = headers_of(self._status).get("x-clickhouse-exception-tag", "")
            body = [*body, errors.error_trailer(error, tag, _release(self.server))]
        encoding, in_blocks = self._packing
        data = b"".join(encoded(compress_blocks(body) if in_blocks else body, encoding))
        headers = [pair for pair in self._status.headers.raw_items() if pair[0].lower() not in _FRAMING_HEADERS]
        headers += [(b"Transfer-Encoding", b"chunked"), (b"Connection", b"close")]
        self._client.send(encoded_head(b"HTTP/1.1 200 OK", headers))
        self._client.send(b"%x\r\n%s\r\n" % (len(data), data) if data else b"")
        self._client.send(b"" if isinstance(error, ConnectionDropped) else b"0\r\n\r\n")
        self._client.shut_down()

    def _error_response(self, error: ClickHouseError) -> web.Response | None:
        if isinstance(error, ConnectionDropped):
            return errors.proxy_response(error) if isinstance(error, ProxyError) else None
        if isinstance(error, ErrorAfterHeaders) and self.sends_status_early:
            tag = secrets.token_hex(8)
            return errors.late_error_response(error, {"X-ClickHouse-Exception-Tag": tag}, tag, _release(self.server))
        return errors.error_response(error, {})

    def _respond(self, response: web.Response | None, *, keeps_alive: bool) -> None:
        if response is not None:
            self._client.send(_encoded_response(response, keeps_alive=keeps_alive))
        self._client.is_open &= keeps_alive and response is not None
        if self.message.is_complete and not self._client.is_open:
            self._client.shut_down()


def _encoded_response(response: web.Response, *, keeps_alive: bool) -> bytes:
    assert isinstance(response.body, bytes)
    framing = {"Content-Length": str(len(response.body)), "Connection": "keep-alive" if keeps_alive else "close"}
    headers = [(name.encode(), value.encode()) for name, value in {**response.headers, **framing}.items()]
    return encoded_head(f"HTTP/1.1 {response.status} {response.reason}".encode(), headers) + response.body


def _release(server: Server) -> str:
    """Return the server's release, which decides the form of an error under status 200."""
    return ".".join(map(str, server.version[:2]))


def _close_session(server: Server, parameters: Mapping[str, str], headers: list[tuple[bytes, bytes]]) -> None:
    given = {name: parameters[name] for name in ("session_id", "user", "password") if name in parameters}
    given |= {"query": "SELECT 1", "session_timeout": "0", **({} if server.is_legacy else {"close_session": "1"})}
    first_line = f"GET /?{urlencode(given, errors='surrogateescape')} HTTP/1.0".encode()
    with closing(Wire(server.connect(server.port))) as wire:
        wire.send(encoded_head(first_line, [pair for pair in headers if pair[0].lower() in _ACCOUNT_HEADERS]))
        deque(iter(wire.receive, b""), 0)
