"""The broker's HTTP endpoint."""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from importlib.resources import files
from typing import Any

from aiohttp import HttpVersion11, hdrs, web
from aiohttp.http_exceptions import BadHttpMessage, InvalidHeader
from aiohttp.http_parser import HttpRequestParserPy

from clickhouse_sim.access.http_connection import HttpConnection
from clickhouse_sim.access.http_guard import HttpGuard
from clickhouse_sim.access.secret import InvalidSecret, exposure_warning
from clickhouse_sim.ingest.partition_log import wire
from clickhouse_sim.ingest.partition_log.broker import Broker
from clickhouse_sim.ingest.partition_log.errors import BadRequest, BadSetting, PartitionLogError
from clickhouse_sim.ingest.partition_log.validation import LARGEST_BODY

_log = logging.getLogger(__name__)

IDLE_SECONDS = 60
"""A connection is closed after this time without a request, more of its body, or the reading of its response."""

_SHUTDOWN_SECONDS = 5
_LONGEST_LINE = 1 << 16
_UNKNOWN_LENGTH = "Send a valid Content-Length. Transfer-Encoding is not supported."

Route = Callable[[bytes], Awaitable[tuple[int, Any]]]


class BrokerServer:
    """Serves a broker from `listen` until `close`. Raises BadSetting if `CHSIM_SECRET` is invalid."""

    def __init__(self, broker: Broker, host: str) -> None:
        try:
            self._guard = HttpGuard(host, content_type="application/json")
        except InvalidSecret as problem:
            raise BadSetting(str(problem)) from None
        self.warning = exposure_warning("The broker", host, self._guard.secret)
        self._host = host
        self._routes = _Routes(broker).by_path
        self._server = web.Server(self._respond)

    async def listen(self, port: int) -> int:
        """Listen on a port, 0 for any free one, and return it. Raises OSError."""
        listener = socket.socket()  # asyncio would bind each address of a name, to different free ports
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((self._host, port))
        except OSError:
            listener.close()
            raise
        loop = asyncio.get_running_loop()
        self._listening = await loop.create_server(partial(_Connection, self._server), sock=listener, backlog=128)
        return int(listener.getsockname()[1])

    async def close(self) -> None:
        """Stop accepting connections, and give running requests a few seconds to finish."""
        self._listening.close()
        self._server.pre_shutdown()
        await self._server.shutdown(_SHUTDOWN_SECONDS)

    async def _respond(self, request: web.BaseRequest) -> web.Response:
        if request.version > HttpVersion11:
            return _closing(_error(505, "ERR_HTTP", "Unsupported HTTP version. Use HTTP/1.1."))
        if refusal := self._guard.check(request.method, request.headers.items()):
            return _closing(_error(refusal.status, refusal.code, refusal.message, refusal.headers))
        try:
            body = await _body(request)
        except BadRequest as problem:
            return _closing(_response(problem.status, wire.error_json(problem)))
        path = request.raw_path
        if path not in self._routes:
            return _error(404, "ERR_NOT_FOUND", f"Unknown path {path}. See /openapi.json.")
        allowed, route = self._routes[path]
        if request.method != allowed:
            return _error(
                405, "ERR_METHOD", f"{path} requires {allowed}, not {request.method}.", [("Allow", allowed)]
            )
        try:
            return _response(*await route(body))
        except PartitionLogError as problem:
            return _response(problem.status, wire.error_json(problem))
        except Exception as problem:  # report a bug to the client and log its traceback
            _log.exception("%s %s failed", request.method, path)
            return _error(500, "ERR_INTERNAL", f"{type(problem).__name__}: {problem}")


class _Routes:
    """The handler of each path. Handlers return a status and a JSON document."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.by_path: dict[str, tuple[str, Route]] = {
            "/api/v1/push": ("POST", self._push),
            "/api/v1/pop": ("POST", self._pop),
            "/api/v1/ack": ("POST", self._ack),
            "/api/v1/configure": ("POST", self._configure),
            "/api/v1/transaction": ("POST", self._transaction),
            "/api/v1/stats": ("GET", self._stats),
            "/openapi.json": ("GET", self._openapi),
        }

    async def _push(self, body: bytes) -> tuple[int, Any]:
        items = wire.push_items(wire.loaded(body))
        return 201, wire.receipts_json(items, await self._broker.push(items))

    async def _pop(self, body: bytes) -> tuple[int, Any]:
        return 200, wire.popped_json(await self._broker.pop(*wire.pop_options(wire.loaded(body))))

    async def _ack(self, body: bytes) -> tuple[int, Any]:
        items = wire.ack_items(wire.loaded(body))
        return 200, wire.acks_json(items, await self._broker.ack(items))

    async def _configure(self, body: bytes) -> tuple[int, Any]:
        queue, options = wire.queue_options(wire.loaded(body))
        await self._broker.configure(queue, options)
        chosen = {
            "dedupWindowSeconds": options.dedup_window_seconds,
            "retentionSeconds": options.retention_seconds,
        }
        return 200, {"queue": queue, "options": chosen}

    async def _transaction(self, body: bytes) -> tuple[int, Any]:
        items, acks = wire.transaction_items(wire.loaded(body))
        return 201, wire.receipts_json(items, await self._broker.transaction(items, acks))

    async def _stats(self, body: bytes) -> tuple[int, Any]:
        return 200, wire.stats_json(await self._broker.stats(), self._broker.flushes)

    async def _openapi(self, body: bytes) -> tuple[int, Any]:
        return 200, openapi()


class _Parser(HttpRequestParserPy):
    """Unlike aiohttp's C parser, this one accepts unknown methods, which then get status 405."""

    def feed_data(self, *arguments: Any, **options: Any) -> Any:
        try:
            return super().feed_data(*arguments, **options)
        except ValueError:  # as for a Content-Length of thousands of digits
            raise BadHttpMessage("invalid value") from None


class _Connection(HttpConnection):
    """One connection, kept alive between requests."""

    def __init__(self, server: web.Server) -> None:
        super().__init__(
            server,
            _Parser,
            keep_alive_seconds=IDLE_SECONDS,
            discard_seconds=IDLE_SECONDS,
            max_uri_bytes=_LONGEST_LINE,
            max_header_bytes=_LONGEST_LINE,
        )

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send the response, and disconnect a client that does not read it."""
        try:
            async with asyncio.timeout(IDLE_SECONDS):
                return await super().finish_response(request, resp, start_time)
        except TimeoutError:
            if self.transport:
                self.transport.abort()
            return resp, True

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Report malformed HTTP as JSON. aiohttp's message is omitted, because it can quote the secret."""
        if status != 400:
            return super().handle_error(request, status, exc)
        if isinstance(exc, InvalidHeader) and exc.hdr == hdrs.CONTENT_LENGTH:
            return _closing(_error(400, BadRequest.code, _UNKNOWN_LENGTH))
        return _closing(_error(400, "ERR_HTTP", f"Malformed HTTP request: {type(exc).__name__}."))


async def _body(request: web.BaseRequest) -> bytes:
    """Read the body. Raises BadRequest if its length is unknown or too large, or it does not arrive."""
    if hdrs.TRANSFER_ENCODING in request.headers:
        raise BadRequest(_UNKNOWN_LENGTH)
    if (request.content_length or 0) > LARGEST_BODY:
        raise BadRequest(f"The body exceeds {LARGEST_BODY >> 20} MiB. Split the request.")
    chunks = []
    try:
        if request.version == HttpVersion11 and request.headers.get(hdrs.EXPECT, "").lower() == "100-continue":
            await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        while request.can_read_body:
            async with asyncio.timeout(IDLE_SECONDS):
                chunks.append(await request.content.readany())
    except OSError:  # a timeout or a disconnect
        raise BadRequest("The body is shorter than its Content-Length.") from None
    return b"".join(chunks)


def openapi() -> Any:
    """The description of the interface."""
    return json.loads(files(__package__).joinpath("openapi.json").read_text(encoding="utf-8"))


def _response(status: int, document: Any, headers: Iterable[tuple[str, str]] = ()) -> web.Response:
    body = json.dumps(document, separators=(",", ":")).encode()
    fields = [("Server", "chsim-broker"), ("Content-Type", "application/json"), *headers]
    return web.Response(status=status, body=body, headers=fields)


def _error(status: int, code: str, error: str, headers: Iterable[tuple[str, str]] = ()) -> web.Response:
    return _response(status, {"code": code, "error": error}, headers)


def _closing(response: web.Response) -> web.Response:
    """Make the response the last of its connection."""
    response.force_close()
    return response
