"""A cluster inside the calling process, with real HTTP and native ports and with its data in memory."""

from __future__ import annotations

import asyncio
import concurrent.futures
import io
import math
import os
import socket
import threading
import uuid
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from dataclasses import replace
from functools import partial
from itertools import permutations
from typing import Any, Self, TypeVar

from clickhouse_sim.access.credentials import Credentials
from clickhouse_sim.access.http_guard import HttpGuard
from clickhouse_sim.cluster.client_ports import listen
from clickhouse_sim.cluster.layout import DEFAULT_REPLICAS, ConfigPaths, chosen_topology, deployed
from clickhouse_sim.cluster.settings import COORDINATOR, LOOPBACK
from clickhouse_sim.endpoints.http.application import serve
from clickhouse_sim.endpoints.http.protocol import KEEP_ALIVE_SECONDS
from clickhouse_sim.endpoints.native.server import serve as serve_native
from clickhouse_sim.endpoints.running_queries import RunningQueries
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.endpoints.tls import Tls, accepting
from clickhouse_sim.faults.catalog import Effect, fault_named
from clickhouse_sim.faults.injector import is_outage
from clickhouse_sim.formats.sql_text import read_sql
from clickhouse_sim.formats.text import UndecodableText
from clickhouse_sim.sql.execute.request import Request, StatementObserver, run_request, script_statements
from clickhouse_sim.sql.query.mirror.server_zone import holding_server_zone
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import cli_profile, network_profile
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.text.sections import without_down_sections
from clickhouse_sim.sql.text.table_name import parse_table_name
from clickhouse_sim.throwaway.replica_host import ReplicaHost, ServerFactory, owned_task
from clickhouse_sim.throwaway.replica_set import HostServers, ReplicaSet
from clickhouse_sim.throwaway.script import parsed_script, run_parsed, run_script
from clickhouse_sim.throwaway.selector import PacedSelector
from clickhouse_sim.throwaway.stored_schema import (
    StoredSchema,
    StoredState,
    changes_context,
    schema_profile,
    storable,
)
from replica.api.commands import ArmFault, ListTables
from replica.api.errors import (
    BadArguments,
    ClickHouseError,
    KeeperException,
    TimeoutExceeded,
    UnknownDatabase,
    UnknownTable,
)
from replica.api.fault_points import ConnectionDropped
from replica.api.rows import Scan
from replica.definition.metadata.settings import ServerSettings
from replica.protocol.macros import ConfiguredNames
from replica.protocol.plurals import listed
from replica.server.service.server import Server
from replica.storage.runtime.workers import ThreadWorkers

T = TypeVar("T")

_DDL_SECONDS = 10.0  # a task may wait for a replica that is still down
_STOP_SECONDS = 120.0
_DELAY_SECONDS = 5.0  # these three are the defaults of `chsim verify`
_OUTAGE_ATTEMPTS = 10
_LONG_OUTAGE_ATTEMPTS = 100
_LAG_SECONDS = 60.0  # longer than a test, and shorter than ClickHouse's timeouts
_NAMED_TABLES = 3
_MOST_STORED = 16
_STORED: dict[tuple[str, str], StoredSchema] = {}  # the least recently used first
_STORING = threading.Lock()

SchemaPaths = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]


class ThrowawayCluster:
    """Replicas named r1, r2, … on loopback ports, which accept any user and password. Use it in a `with` block.

    Each of the `shards` has `replicas` servers: with two of each, r1 and r2 are shard 01, and r3 and r4 shard 02.
    `url`, `host`, `port` and `native_port` are those of a load balancer that uses one replica until it goes down.
    `urls` and `native_ports` have those of each replica. `clusters`, `macros` and `config` are `--cluster`,
    `--macro` and `--config` of `chsim up`. `schema` names one or more files of SQL for the cluster to start with; a
    process executes their leading definitions only once. With the `deployment` "cloud", the load balancer chooses a
    replica for each connection. An idle HTTP connection is closed after `keep_alive_timeout` seconds. `tls` is
    for `chsim verify`, whose ports also accept TLS.
    Methods block, and raise `replica.api.errors.ClickHouseError`.
    """

    host = LOOPBACK

    def __init__(
        self,
        replicas: int = 3,
        *,
        shards: int = 1,
        config: ConfigPaths = (),
        port: int = 0,
        native_port: int = 0,
        clickhouse_version: str = "current",
        clusters: str | Sequence[str] = (),
        macros: Mapping[str, str] | None = None,
        schema: SchemaPaths = (),
        deployment: str = "default",
        keep_alive_timeout: int = KEEP_ALIVE_SECONDS,
        tls: Tls | None = None,
    ) -> None:
        self._keep_alive_timeout = keep_alive_timeout
        self._schema = _read_schema(schema)
        self._names = ConfiguredNames(
            (clusters,) if isinstance(clusters, str) else tuple(clusters), {**(macros or {})}
        )
        given = (None if replicas == DEFAULT_REPLICAS else replicas, None if shards == 1 else shards)
        self.topology = deployed(chosen_topology(*given, config, self._names), deployment)
        configured = self.topology.configured
        self._settings = ServerSettings.from_text({**configured.server, "clickhouse_version": clickhouse_version})
        self._profile = cli_profile(configured)
        self._services: dict[ReplicaHost, Service] = {}
        self.failed_inserts: list[ClickHouseError] = []
        """The errors that INSERT statements have returned to clients."""
        self.has_abandoned_insert = False
        """Whether a client has disconnected or cancelled before the response to an INSERT."""
        self.observer: Callable[[ReplicaHost], AbstractContextManager[StatementObserver]] = _armed_faults
        """Observes each statement of a network client, until `reset`."""
        with ExitStack() as stack:

            def opened(number: int = 0) -> socket.socket:
                return stack.enter_context(accepting(tls, listen(LOOPBACK, number)))

            stack.enter_context(holding_server_zone(configured.time_zone))
            balancer, native_balancer = opened(port), opened(native_port)
            sockets = {name: opened() for name in self.topology.servers}
            self.port: int = balancer.getsockname()[1]
            self.url = _url(balancer)
            self.urls = {name: _url(each) for name, each in sockets.items()}
            native_sockets = {name: opened() for name in sockets}
            self.native_port: int = native_balancer.getsockname()[1]
            self.native_ports: dict[str, int] = {name: each.getsockname()[1] for name, each in native_sockets.items()}
            self._workers = stack.enter_context(closing(ThreadWorkers(os.cpu_count() or 1)))
            self._loop = stack.enter_context(closing(asyncio.SelectorEventLoop(PacedSelector())))
            self._loop.set_task_factory(owned_task)
            thread = threading.Thread(target=self._loop.run_forever, name="chsim cluster", daemon=True)
            thread.start()
            stack.callback(thread.join)
            stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
            self._listeners: list[asyncio.Task[None]] = []
            self.replicas = self._new_replicas(Server, None)
            stack.callback(self._stop_tasks)
            self.reset()
            self._listeners += self.call(self._listen([(None, balancer), *sockets.items()]))
            self._listeners += self.call(self._listen_native([(None, native_balancer), *native_sockets.items()]))
            self._resources = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._resources.close()

    @property
    def running_queries(self) -> int:
        """The number of client queries in progress."""
        return sum(each.queries.count for each in list(self._services.values()))

    def sql(self, text: str, replica: str | None = None) -> list[tuple[Any, ...]]:
        """Run statements in one session, and return the rows of the last query.

        They run on `replica`, by default the one behind `url`, with the defaults and refusals of any other client.
        DDL therefore needs ON CLUSTER to reach the other replicas. Only the faults of an insert's protocol apply.
        """
        session = Session(network_profile(self._settings.clickhouse_version, self.topology.configured))
        rows: list[tuple[Any, ...]] = []
        for statement in script_statements(text, session, self.servers(replica)):
            service = self.call(self._service_of(replica))
            source, query_id = statement.with_data.encode(errors="surrogateescape"), str(uuid.uuid4())
            try:
                with service.queries.register(query_id, Cancellation()) as progress:
                    request = Request(io.BytesIO(source), query_id=query_id, progress=progress)
                    response = run_request(request, session, service.servers)
                    if response.rows is not None and response.is_read_only:
                        rows = list(response.rows.answer().rows)
                        progress.summary.result_rows = len(rows)
            except (UnknownTable, UnknownDatabase) as error:
                raise type(error)(error.message + _missing_names(service.servers)) from None
        return rows

    def inject(
        self,
        fault: str,
        *,
        replica: str | None = None,
        table: str = "",
        skip: int = 0,
        times: int | None = None,
        seconds: float | None = None,
        statement: str = "",
    ) -> None:
        """Arm a fault on a replica, by default the one behind `url`.

        It fires at an insert into `table`, or at a client's statement that contains the text `statement`, after
        `skip` of these have passed. It fires `times` in a row: by default once, and an outage 10 times (a long one
        100). Once an outage has begun, it fails every statement that it applies to. `seconds` is the length of a
        delay, by default 5.

        With "lag", the replica stops executing its queue of `table`, or of all tables; by default, all replicas but
        the one behind `url` do. The lag of a table ends when a statement waits for that replica, and all lag ends
        with `wait_until_synced`, `clear_faults`, or after `seconds`, by default 60.
        """
        known = fault_named(fault)
        table = table and ".".join(parse_table_name(table))
        if known.effect is Effect.LAG:
            if skip or statement or times is not None:
                raise BadArguments("lag begins at once and lasts until it is awaited: omit skip, times and statement")
            longest = _LAG_SECONDS if seconds is None else seconds
            if not 0 <= longest < math.inf:
                raise BadArguments("The seconds of a fault must be finite and not negative")
            self._run(lambda: self.replicas.begin_lag(replica, table, longest))
            return
        if times is None and is_outage(known):
            times = _LONG_OUTAGE_ATTEMPTS if known.is_long else _OUTAGE_ATTEMPTS
        command = ArmFault(fault, table, skip, _DELAY_SECONDS if seconds is None else seconds, statement, times)
        self._run(lambda: self.replicas.host(replica).injector.execute(command))

    def clear_faults(self) -> None:
        """End all outages and lag, and disarm the other faults. What was killed stays down."""
        self._run(self.replicas.clear_faults)

    def pending_faults(self) -> list[str]:
        """Return the injected faults that have not fired even once. Lag is never pending."""
        return self._run(lambda: [fault for host in self.replicas.hosts for fault in host.pending_faults()])

    def kill(self, replica: str) -> None:
        """End a replica as SIGKILL would. Its ports then close every connection without a response.

        After `kill("coordinator")`, all sessions have expired and the replicated tables are read-only.
        """
        if replica == COORDINATOR:
            self._run(self.replicas.kill_coordinator)
        else:
            self._run(lambda: self.replicas.host(replica).kill())

    def start(self, replica: str) -> None:
        """Start a replica unless it runs, and wait until it is writable and has executed the queued DDL.

        `start("coordinator")` waits so for all running replicas. While it is down, a replica starts read-only.
        """
        if replica == COORDINATOR:
            self.call(self.replicas.start_coordinator())
            self.call(self.replicas.catch_up_with_ddl(self.replicas.names, _DDL_SECONDS))
            return
        self.call(self.replicas.start(replica))
        if self.replicas.has_coordinator:
            self.call(self.replicas.catch_up_with_ddl([replica], _DDL_SECONDS))

    def wait_until_synced(self, timeout: float = 60.0) -> None:
        """End all lag, flush asynchronous inserts and send queues, and wait for parts, merges, ALTERs and mutations.

        Raises TimeoutExceeded, Unfinished, ConnectionDropped if no replica is running, and KeeperException if the
        coordinator is not.
        """
        if not self.replicas.has_coordinator:
            raise KeeperException('The coordinator is not running. Call start("coordinator") before waiting')
        self._run(self.replicas.lag.end)
        self.call(self.replicas.flush(), timeout)
        if not self.replicas.running:
            raise ConnectionDropped("No replica is running. Start one before waiting for replication")
        self.call(self.replicas.drain(), timeout)

    def reset(
        self,
        make_server: ServerFactory = Server,
        *,
        schema: str | None = None,
        refreshes: bool = True,
        copies_rows: bool = False,
    ) -> None:
        """Discard all tables, znodes and faults, start all replicas, and apply the schema. The ports stay the same.

        `schema` is SQL text to apply in place of the cluster's own files. Pass `refreshes=False` if the servers never
        refresh a view, so that such definitions need not be executed again each time. With `copies_rows`, the
        schema's inserts may be executed only once too, so that a value such as now() is that of an earlier start.
        """
        schema = self._schema if schema is None else schema
        stored = StoredSchema(is_whole=True) if schema is None else self._stored(schema, refreshes)
        if schema is not None and copies_rows and not stored.is_whole:
            stored = self._stored(schema, refreshes, make_server, stored)
        self._restart(make_server, stored.state)
        if schema is not None and not stored.is_whole:
            run_script(schema, self.servers, omitted=stored.positions, profile=schema_profile(self._profile))
            if self._schema is not None:
                self.wait_until_synced()

    def use_release(self, release: str) -> None:
        """Replace `clickhouse_version`. Call `reset` next, which starts the servers with it.

        :meta private:
        """
        self._settings = replace(self._settings, clickhouse_version=release)

    def _restart(self, make_server: ServerFactory, stored: StoredState | None) -> None:
        self.call(self.replicas.close())
        self._services, self.failed_inserts, self.has_abandoned_insert = {}, [], False
        self.observer = _armed_faults
        self.replicas = self._new_replicas(make_server, stored)
        self.call(self.replicas.heal())

    def _stored(
        self, schema: str, refreshes: bool, make_server: ServerFactory = Server, empty: StoredSchema | None = None
    ) -> StoredSchema:
        """Return the stored definitions or, given those as `empty`, the state after the inserts too."""
        key = (schema, repr((self._settings, self._names, self.topology, refreshes, empty is None)))
        with _STORING:
            stored = _STORED.pop(key, None) or self._store(schema, refreshes, make_server, empty)
            _STORED[key] = stored
            if len(_STORED) > _MOST_STORED:
                del _STORED[next(iter(_STORED))]
        return stored

    def _store(
        self, schema: str, refreshes: bool, make_server: ServerFactory, empty: StoredSchema | None
    ) -> StoredSchema:
        earlier = empty or StoredSchema()
        self._restart(make_server, earlier.state)
        for host in self.replicas.running.values():
            host.server.views.refreshes = refreshes
        profile = schema_profile(self._profile)
        script = parsed_script(schema, Session(profile), self.servers)
        leading = storable(script, refreshes=refreshes, inserts=empty is not None)
        remaining = [each for position, each in enumerate(leading) if position not in earlier.positions]
        run_parsed(remaining, Session(profile), self.servers)
        if (state := self.call(self.replicas.store())) is None:
            return earlier
        positions = {position for position, each in enumerate(leading) if not changes_context(each)}
        return StoredSchema(state, positions, len(leading) == len(script))

    def servers(self, replica: str | None = None) -> HostServers:
        """Return the cluster as the dispatcher sees it from a replica. `chsim verify` reads tables through it.

        :meta private:
        """
        return HostServers(self.replicas, self.call(self.replicas.route(replica)))

    def call(self, work: Coroutine[Any, Any, T], timeout: float = 120.0) -> T:
        """Run a coroutine on the cluster's event loop, which has its own thread, and return the result.

        Raises TimeoutExceeded after `timeout` seconds, and ConnectionDropped if the cluster is closed.
        """
        if self._loop.is_closed():
            work.close()
            raise ConnectionDropped("The cluster is closed")
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result(timeout)
        except TimeoutError:
            raise TimeoutExceeded(
                f"The replicas are not ready after {timeout:g} s. Start any that hold the only copy of a part, "
                "and resume what SYSTEM STOP holds. See system.replication_queue and system.mutations"
            ) from None
        finally:
            future.cancel()

    def _run(self, function: Callable[[], T]) -> T:
        async def run() -> T:
            return function()

        return self.call(run())

    def _new_replicas(self, make_server: ServerFactory, stored: StoredState | None) -> ReplicaSet:
        return self._run(
            lambda: ReplicaSet(
                list(self.urls),
                self._settings,
                self._workers,
                make_server,
                self._names,
                self.topology,
                stored,
                self.native_ports,
            )
        )

    async def _listen(self, sockets: Sequence[tuple[str | None, socket.socket]]) -> list[asyncio.Task[None]]:
        guard = HttpGuard(LOOPBACK, environment={"CHSIM_ALLOWED_HOSTS": "localhost"})
        limit = self._settings.max_concurrent_queries
        routes = [(listener, partial(self._service, name)) for name, listener in sockets]
        return [
            asyncio.create_task(serve(listener, route, guard, limit, route, self._keep_alive_timeout))
            for listener, route in routes
        ]

    async def _listen_native(self, sockets: Sequence[tuple[str | None, socket.socket]]) -> list[asyncio.Task[None]]:
        def route(name: str | None, client: object = None) -> Service:
            try:
                return self.call(self._service(name, client))
            except concurrent.futures.CancelledError:
                raise ConnectionDropped("The cluster is closed") from None

        routes = [(listener, partial(route, name)) for name, listener in sockets]
        return [asyncio.create_task(serve_native(listener, chosen, chosen)) for listener, chosen in routes]

    async def _service(self, name: str | None, client: object = None) -> Service:
        if self.replicas.before_request:
            await self.replicas.before_request()
        return await self._service_of(name, client)

    async def _service_of(self, name: str | None, client: object = None) -> Service:
        host = await self.replicas.route(name, client)
        if host not in self._services:
            for ended in self._services.keys() - self.replicas.hosts:
                if not self._services[ended].queries.count:
                    del self._services[ended]
            self._services[host] = Service(
                HostServers(self.replicas, host),
                _AnyCredentials(),
                RunningQueries(self._settings.max_concurrent_queries, host.server.queries),
                host.on_loop,
                network_profile(self._settings.clickhouse_version, self.topology.configured),
                self.failed_inserts.append,
                self._note_abandoned_insert,
                lambda: self.observer(host),
            )
        return self._services[host]

    def _note_abandoned_insert(self) -> None:
        self.has_abandoned_insert = True

    def _stop_tasks(self) -> None:
        """Ctrl-C takes effect afterwards, since the loop must not stop while it has tasks."""
        stopped = asyncio.run_coroutine_threadsafe(self._shut_down(), self._loop)
        try:
            stopped.result(_STOP_SECONDS)
        except KeyboardInterrupt:
            stopped.result(_STOP_SECONDS)
            raise

    async def _shut_down(self) -> None:
        self.replicas.restarts = False
        await self.replicas.close()
        for task in self._listeners:
            task.cancel()
        if self._listeners:
            await asyncio.wait(self._listeners)
        while left := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in left:
                task.cancel()
            await asyncio.wait(left)


class _AnyCredentials(Credentials):
    def require(self, given: Credentials) -> None:
        """The program under test may be configured with a user of its own."""


def _armed_faults(host: ReplicaHost) -> AbstractContextManager[StatementObserver]:
    return host.statement_faults.observer()


def _read_schema(paths: SchemaPaths) -> str | None:
    texts = []
    for path in [paths] if isinstance(paths, str | os.PathLike) else paths:
        try:
            with open(path, "rb") as file:
                texts.append(without_down_sections(read_sql(file)))
        except (OSError, UndecodableText) as problem:
            reason = f"{problem.strerror}. Name a file of SQL" if isinstance(problem, OSError) else problem.message
            raise BadArguments(f"Cannot read the schema {str(path)[:200]!r}: {reason}") from None
    return "\n;\n".join(texts) if texts else None


def _url(listener: socket.socket) -> str:
    return f"http://{LOOPBACK}:{listener.getsockname()[1]}"


def _missing_names(servers: Servers) -> str:
    """Return a hint if only some running replicas have a database or table, and otherwise an empty string."""
    names = {}
    for member in (servers.local(), *servers.members()):
        if member.address:
            with servers.connect(member) as replica:
                tables = {f"{row['database']}.{row['name']}" for row in replica.execute(ListTables())}
                databases = replica.scan(Scan("system", "databases", ["name"]))["name"].to_pylist()
            names[member.name] = {*databases, *tables}
    for lacking, having in permutations(names, 2):
        if missing := sorted(names[having] - names[lacking]):
            return (
                f"\n{lacking} lacks {listed(missing, _NAMED_TABLES)}, which {having} has. DDL runs on one replica "
                "unless you write ON CLUSTER default after the name that it creates"
            )
    return ""
