"""The broker's HTTP endpoint. Each connection has a thread that passes its requests to the event loop."""

from __future__ import annotations

import asyncio
import json
import logging
import threading
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from typing import Any, TypeVar

from clickhouse_sim.access.http_guard import HttpGuard, Refusal
from clickhouse_sim.access.secret import InvalidSecret, exposure_warning
from clickhouse_sim.ingest.partition_log import wire
from clickhouse_sim.ingest.partition_log.broker import Broker
from clickhouse_sim.ingest.partition_log.errors import BadRequest, BadSetting, PartitionLogError
from clickhouse_sim.ingest.partition_log.validation import LARGEST_BODY

_log = logging.getLogger(__name__)

IDLE_SECONDS = 60
"""Idle connections are closed after this time."""

T = TypeVar("T")
Route = Callable[[bytes], Awaitable[tuple[int, Any]]]


class DatabaseThread:
    """A `Worker` that runs database jobs on up to `threads` threads."""

    def __init__(self, threads: int = 1) -> None:
        self._thread = ThreadPoolExecutor(threads, thread_name_prefix="database")

    async def __call__(self, work: Callable[[], T], /) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def close(self) -> None:
        self._thread.shutdown()


class BrokerServer:
    """Serves a broker at an address, port 0 for any free one, until `close`. Made inside the broker's event loop.

    Raises OSError if the address is in use, and BadSetting if `CHSIM_SECRET` is invalid.
    """

    def __init__(self, broker: Broker, host: str, port: int) -> None:
        loop = asyncio.get_running_loop()
        routes = _Routes(broker).by_path

        class Handler(_Handler):
            def answer_to(self, route: Route, body: bytes) -> tuple[int, Any]:
                async def answer() -> tuple[int, Any]:
                    return await route(body)

                return asyncio.run_coroutine_threadsafe(answer(), loop).result()

        Handler.routes = routes
        try:
            Handler.guard = HttpGuard(host, content_type="application/json")
        except InvalidSecret as problem:
            raise BadSetting(str(problem)) from None
        self.warning = exposure_warning("The broker", host, Handler.guard.secret)
        self._server = _Server((host, port), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, name="http", daemon=True)
        self._thread.start()

    @property
    def port(self) -> int:
        return int(self._server.server_address[1])

    async def close(self) -> None:
        """Stop accepting connections."""
        loop = asyncio.get_running_loop()
        await loop.run_in_executor(None, self._server.shutdown)
        await loop.run_in_executor(None, self._thread.join)
        self._server.server_close()


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    allow_reuse_address = True
    request_queue_size = 128

    def handle_error(self, request: object, client_address: object) -> None:
        """Log a client disconnect without printing a traceback."""
        _log.debug("the client disconnected during a request", exc_info=True)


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


class _Handler(BaseHTTPRequestHandler):
    """One connection, kept alive between requests."""

    protocol_version = "HTTP/1.1"
    server_version = "chsim-broker"
    sys_version = ""
    timeout = IDLE_SECONDS
    disable_nagle_algorithm = True
    routes: dict[str, tuple[str, Route]]
    guard: HttpGuard

    def answer_to(self, route: Route, body: bytes) -> tuple[int, Any]:
        raise NotImplementedError

    def __getattr__(self, name: str) -> Callable[[], None]:
        """Route every HTTP method, including unknown ones, to one handler."""
        if name.startswith("do_"):
            return self._answer
        raise AttributeError(name)

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """Report malformed HTTP in the same JSON format as other errors."""
        self.close_connection = True
        why = message or HTTPStatus(code).phrase
        self._send(code, _refused(f"Malformed HTTP request: {why}.", "ERR_HTTP"))

    def log_message(self, format: str, *args: object) -> None:
        """Requests are counted, not logged."""

    def _answer(self) -> None:
        if refusal := self.guard.check(self.command, self.headers.items()):
            self._reject(refusal)
            return
        try:
            status, document = self._result()
        except PartitionLogError as problem:
            status, document = problem.status, wire.error_json(problem)
        except Exception as problem:  # report a bug to the client and log its traceback
            _log.exception("%s %s failed", self.command, self.path)
            status, document = 500, {"code": "ERR_INTERNAL", "error": f"{type(problem).__name__}: {problem}"}
        self._send(status, document)

    def _reject(self, refusal: Refusal) -> None:
        # Discard the body first: a client that is still sending would see a reset instead of the response.
        with suppress(BadRequest):
            remaining = self._body_length()
            while chunk := self.rfile.read(min(remaining, 1 << 16)):
                remaining -= len(chunk)
        self.close_connection = True
        self._send(refusal.status, _refused(refusal.message, refusal.code), refusal.headers)

    def _send(self, status: int, document: Any, headers: Iterable[tuple[str, str]] = ()) -> None:
        body = json.dumps(document, separators=(",", ":")).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        for name, value in headers:
            self.send_header(name, value)
        if status == HTTPStatus.METHOD_NOT_ALLOWED:
            self.send_header("Allow", self.routes[self.path][0])
        self.send_header("Content-Length", str(len(body)))
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def _result(self) -> tuple[int, Any]:
        body = self.rfile.read(self._body_length())
        if self.path not in self.routes:
            return 404, _refused(f"Unknown path {self.path}. See /openapi.json.", "ERR_NOT_FOUND")
        allowed, route = self.routes[self.path]
        if self.command != allowed:
            return 405, _refused(f"{self.path} requires {allowed}, not {self.command}.", "ERR_METHOD")
        return self.answer_to(route, body)

    def _body_length(self) -> int:
        """Return the length of the body. If it is unknown or too large, raise BadRequest and end the connection."""
        length = self.headers.get("Content-Length", "0")
        if "Transfer-Encoding" in self.headers or not (length.isascii() and length.isdecimal()):
            self.close_connection = True
            raise BadRequest("Send a valid Content-Length. Transfer-Encoding is not supported.")
        if len(length) > 12 or int(length) > LARGEST_BODY:
            self.close_connection = True
            raise BadRequest(f"The body exceeds {LARGEST_BODY >> 20} MiB. Split the request.")
        return int(length)


def openapi() -> Any:
    """The description of the interface."""
    return json.loads(files(__package__).joinpath("openapi.json").read_text(encoding="utf-8"))


def _refused(error: str, code: str) -> dict[str, str]:
    return {"code": code, "error": error}
