"""The routes of the HTTP interface. They run on the event loop and give each query a thread of its own."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from typing import Any, cast
from weakref import WeakKeyDictionary

from aiohttp import web
from aiohttp.typedefs import Handler

from clickhouse_sim.access.http_guard import HttpGuard
from clickhouse_sim.endpoints.http.connection import ClientConnection
from clickhouse_sim.endpoints.http.errors import error_response, proxy_response
from clickhouse_sim.endpoints.http.parameters import MAX_FORM_BYTES, Parameters
from clickhouse_sim.endpoints.http.protocol import KEEP_ALIVE_SECONDS, HttpProtocol
from clickhouse_sim.endpoints.http.query import HttpQuery
from clickhouse_sim.endpoints.http.sessions import NamedSessions
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.sql.servers import Member, Servers
from replica.api.errors import AccessDenied, ClickHouseError, as_clickhouse_error, error_class
from replica.api.fault_points import ConnectionDropped, ProxyError
from replica.api.rows import Scan
from replica.protocol.configured import DEFAULT_USER
from replica.protocol.quoting import backquote_if_needed

_OK = "Ok.\n"
_SPARE_THREADS = 16  # to refuse and cancel queries while the limit is reached
_SHUTDOWN_SECONDS = 1.0
_PROBE_SECONDS = 0.5  # a quicker response reaches a half-closed connection in one piece

Balance = Callable[[object], Awaitable[Service]]

_MIN_RELATIVE_DELAY_TO_MEASURE = 120
_MIN_RELATIVE_DELAY_TO_CLOSE = 300
_COLUMNS = ["database", "table", "zookeeper_path", "is_readonly", "absolute_delay"]


async def serve(
    listener: socket.socket,
    route: Callable[[], Awaitable[Service]],
    guard: HttpGuard,
    max_queries: int,
    balance: Balance | None = None,
    keep_alive_seconds: int = KEEP_ALIVE_SECONDS,
) -> None:
    """Serve on a listening socket until cancelled. `route` chooses the server for each request.

    With `balance`, that chooses the server of a query instead, given its session id or else its connection.
    """
    # Threads start on demand. A query that waits for a quorum or an asynchronous insert holds only its own.
    threads = ThreadPoolExecutor(max_queries + _SPARE_THREADS, "http")
    routes = _Routes(route, guard, threads, balance)
    runner = web.AppRunner(routes.application(), handler_cancellation=True, shutdown_timeout=_SHUTDOWN_SECONDS)
    await runner.setup()
    try:
        assert runner.server is not None
        protocol, loop = partial(HttpProtocol, runner.server, keep_alive_seconds), asyncio.get_running_loop()
        with closing(await loop.create_server(protocol, sock=listener, backlog=socket.SOMAXCONN)):
            await asyncio.Event().wait()
    finally:
        for service in list(routes.sessions):
            await asyncio.to_thread(service.queries.cancel_all)
        await runner.cleanup()
        threads.shutdown(wait=False, cancel_futures=True)


class _Routes:
    def __init__(
        self,
        route: Callable[[], Awaitable[Service]],
        guard: HttpGuard,
        threads: ThreadPoolExecutor,
        balance: Balance | None,
    ) -> None:
        self._route = route
        self._balance = balance
        self._guard = guard
        self._threads = threads
        self.sessions: WeakKeyDictionary[Service, dict[str, NamedSessions]] = WeakKeyDictionary()  # by user

    def application(self) -> web.Application:
        application = web.Application(middlewares=[self._checked], client_max_size=MAX_FORM_BYTES)
        application.add_routes([web.get("/ping", self._ping), web.get("/replicas_status", self._replicas_status)])
        application.add_routes(route(path, self._query) for path in ("/", "/query") for route in (web.get, web.post))
        application.on_response_prepare.append(_announce_keep_alive)
        return application

    @web.middleware
    async def _checked(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if refusal := self._guard.check(request.method, request.headers.items()):
            return error_response(AccessDenied(refusal.message), {}, refusal.status)
        try:
            return await handler(request)
        except web.HTTPException as problem:
            problem.text = f"{problem.reason}. Use GET or POST / for queries, and GET /ping or /replicas_status.\n"
            raise
        except ProxyError as error:
            return proxy_response(error)
        except ConnectionDropped as error:
            if request.transport:
                request.transport.close()
            return error_response(error, {})
        except ClickHouseError as error:
            return error_response(error, {})
        except Exception as problem:
            asyncio.get_running_loop().call_exception_handler({"message": "A query failed", "exception": problem})
            return error_response(as_clickhouse_error(problem, ". See the server's log"), {})

    async def _ping(self, request: web.Request) -> web.Response:
        await self._route()
        return web.Response(text=_OK)

    async def _replicas_status(self, request: web.Request) -> web.Response:
        parameters, service = Parameters(request), await self._route()
        if verbose := parameters.flag("verbose"):
            service.credentials.require(parameters.credentials())
        healthy, report = await asyncio.wrap_future(self._threads.submit(replicas_status, service.servers))
        if not verbose and (healthy or service.credentials.password):
            report = _OK if healthy else "A table is behind its other replicas. Add verbose=1 for details.\n"
        return web.Response(status=200 if healthy else 503, text=report)

    async def _query(self, request: web.Request) -> web.StreamResponse:
        if request.method != "POST" and request.raw_path == "/":
            return await self._ping(request)
        if request.method == "POST" and request.content_length is None and not request.body_exists:
            raise error_class(381, "HTTP_LENGTH_REQUIRED")(
                "A POST request needs Content-Length or chunked Transfer-Encoding. With curl, add -d ''"
            )
        parameters = Parameters(request)
        owner = parameters.text("session_id") or request.transport
        service = await (self._balance(owner) if self._balance else self._route())
        client = ClientConnection(request, service.on_loop)
        service.credentials.require(credentials := parameters.credentials())
        login = credentials.user if credentials.user in service.profile.configured.users else DEFAULT_USER
        by_login = self.sessions.setdefault(service, {})
        if (sessions := by_login.get(login)) is None:
            sessions = by_login[login] = NamedSessions(profile=service.profile.for_login(login))
        await (parameters.read_form() if request.content_type == "multipart/form-data" else client.start_body())
        query = HttpQuery(service, client, parameters)

        self._threads.submit(client.run, partial(query.run, sessions))
        watcher = asyncio.create_task(_watch_client(request, query))
        try:
            if isinstance(response := await client.outcome, BaseException):
                raise response
            return response
        except asyncio.CancelledError:
            self._threads.submit(query.abandon)
            raise
        finally:
            watcher.cancel()
            if cast(HttpProtocol, request.protocol).input_ended.is_set():  # the watcher may not have run yet
                query.note_end_of_input()
            if client.stream is not None and not query.is_complete and request.transport:
                request.transport.close()  # without the last chunk, so that no client takes the result for complete


async def _announce_keep_alive(request: web.Request, response: web.StreamResponse) -> None:
    cast(HttpProtocol, request.protocol).announce_keep_alive(response)


async def _watch_client(request: web.Request, query: HttpQuery) -> None:
    """Notice a client that leaves during its query. A probe that fails cancels the request's handler."""
    protocol = cast(HttpProtocol, request.protocol)
    await protocol.input_ended.wait()
    query.note_end_of_input()
    while True:
        was_reading = query.is_read_only  # no other statement would be cancelled
        await asyncio.sleep(_PROBE_SECONDS)
        if was_reading:
            protocol.probe(request)


# --- /replicas_status ----------------------------------------------------------------------------------------


def replicas_status(servers: Servers) -> tuple[bool, str]:
    """Return whether every table is close to its most current replica, and one line per table. Blocks.

    This is the health check for load balancers (ReplicasStatusHandler.cpp).
    """
    own, peers = _tables(servers, servers.local()), []
    if lagging := [table for table in own if table["absolute_delay"] >= _MIN_RELATIVE_DELAY_TO_MEASURE]:
        for member in servers.members():
            with suppress(ClickHouseError):  # a server that is down is not more current
                peers += [table for table in _tables(servers, member) if not table["is_readonly"]]
    healthy, report = True, ""
    for table in own:
        report += f"{backquote_if_needed(table['database'])}.{backquote_if_needed(table['table'])}:\t"
        if table["is_readonly"]:
            report += "is readonly. \n"
            continue
        delays = [peer["absolute_delay"] for peer in peers if peer["zookeeper_path"] == table["zookeeper_path"]]
        absolute = table["absolute_delay"]
        relative = absolute - min([absolute, *delays]) if table in lagging else 0
        healthy = healthy and relative < _MIN_RELATIVE_DELAY_TO_CLOSE
        report += f"Absolute delay: {absolute}. Relative delay: {relative}.\n"
    return healthy, report


def _tables(servers: Servers, member: Member) -> list[dict[str, Any]]:
    with servers.connect(member) as replica:
        rows = replica.scan(Scan("system", "replicas", _COLUMNS)).to_pylist()
    return [{n: v.decode(errors="replace") if isinstance(v, bytes) else v for n, v in row.items()} for row in rows]
