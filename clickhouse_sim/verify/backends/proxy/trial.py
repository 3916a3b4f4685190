"""The state of one run, which the threads of its connections share."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.sql.session.context import Context, Profile
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.sql.text.script import next_statement
from clickhouse_sim.verify.backends.proxy.firing import ProxyFaults, Replicas
from clickhouse_sim.verify.backends.proxy.inserts import Insert
from clickhouse_sim.verify.backends.proxy.lag import Lag
from clickhouse_sim.verify.backends.proxy.ownership.guard import Guard
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Ledger
from clickhouse_sim.verify.backends.proxy.protocols.request import Request, Session
from clickhouse_sim.verify.backends.proxy.snapshots import Snapshots, count_duplicates
from clickhouse_sim.verify.history.conditions import BackendConditions, Staleness
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.injection.balancer import move_on
from clickhouse_sim.verify.injection.lag import LagPolicy
from clickhouse_sim.verify.injection.listener import Listener
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.reading.connection import QUERY_SECONDS, Server
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.statements.clock.recorder import ScopeRecorder
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import AccessDenied, ClickHouseError, TimeoutExceeded
from replica.api.fault_points import ConnectionDropped
from replica.protocol.quoting import string_literal
from replica.protocol.topology import Topology

T = TypeVar("T")

_OLD_SESSION_SECONDS = 2.5  # an old ClickHouse release has no close_session, and checks its timeouts once a second
_MATCHED_CHARACTERS = 2000
_USED_SETTINGS = ("insert", "deduplicate", "_sync", "send_progress", "replace_running", "views_ignore_errors")


class Trial:
    """See `Handler`. It records nothing before `start`. `faults` belongs to the event loop."""

    def __init__(
        self,
        options: Options,
        conditions: BackendConditions,
        places: Places | None,
        listener: Listener,
        ledgers: Sequence[Ledger],
        guard: Guard,
        native_port: Callable[[Server], int],
        execute: Callable[[Trial, Request], None],
    ) -> None:
        self.database = options.database
        self.conditions = conditions
        self.has_faults = any(not injection.is_lag for injection in conditions.schedule)
        self.listener = listener
        self.guard = guard
        self.native_port = native_port
        self._execute = execute
        self.ledgers = {ledger.server.name: ledger for ledger in ledgers}
        self.replicas = Replicas(self.ledgers, ledgers[0].server.name, Topology.one_shard(list(self.ledgers)))
        self.history = History(conditions.statements.vocabulary)
        self.scopes = ScopeRecorder()
        self.lag = Lag(ledgers, LagPolicy(Staleness.NONE, options))  # nothing lags under --schema and --setup
        self.faults = ProxyFaults(options, conditions, self.history, self.replicas, self.lag.policy, places, listener)
        self.is_recording = self.is_closed = self.has_abandoned_insert = False
        self.inserts: list[Insert] = []
        self.failed_inserts: list[ClickHouseError] = []
        self.changed: set[TableName] = set()  # by other statements than inserts
        self.external_writes: set[str] = set()
        self.lacks_database: dict[Server, bool] = {}  # the program has dropped that of `--database`
        self.unfollowed: Cause | None = None
        self.problem = ""
        self.denial: ClickHouseError | None = None  # of one of verify's own queries, for lack of a grant
        self.snapshots = Snapshots()
        self._sessions: dict[Hashable, Session] = {}
        self._profiles = {ledger.server: _profile(ledger.server) for ledger in ledgers}
        self._lock = threading.RLock()
        self._idle = threading.Condition()
        self._requests: set[Request] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="chsim faults", daemon=True)
        self._thread.start()

    def start(self) -> None:
        self.lag.policy.staleness = self.conditions.lag.staleness
        if any(injection.is_lag for injection in self.conditions.schedule):
            self.lag.policy.begin()
        self.changed.clear()
        self.external_writes.clear()
        self.is_recording = True

    def end(self) -> None:
        """End the faults, and wait for the statements that the program has abandoned. Raises ClickHouseError."""
        self.call(self.faults.end)
        with self._idle:
            if not self._idle.wait_for(lambda: not self._requests, QUERY_SECONDS):
                raise TimeoutExceeded(f"A statement was still running {QUERY_SECONDS:g} s after the program ended")

    def cancel(self) -> None:
        """Kill the running statements. Behind address translation, only their text and database identify them."""
        for request in (request for request in list(self._requests) if request.local_port):
            server, origin = request.server, f"port = {request.local_port}"
            if not server.is_legacy and self.database == request.context.database:
                origin += f" OR current_database = {string_literal(request.context.database)}"
            with suppress(ClickHouseError):
                text = string_literal(next_statement(request.text)[0][:_MATCHED_CHARACTERS])
                server.query(
                    f"KILL QUERY WHERE ({origin}) AND position(query, {text}) > 0 AND query NOT LIKE 'KILL %'"
                )

    def close(self) -> None:
        """Admit no further statement, release the queues, and end the run's event loop and sessions."""
        self.is_closed = True
        with suppress(ClickHouseError), self._lock:
            self.lag.release()
        self.cancel()
        with suppress(ClickHouseError):  # a statement that is still running needs the loop and its session
            self.end()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()
            self._close_sessions()

    def _close_sessions(self) -> None:
        """Close the sessions that the program has changed.

        The next run may use the same session ids, and must not find their settings and temporary tables.
        """
        changed = [session.close for session in self._sessions.values() if session.is_changed and session.close]
        for close in changed:
            close()
        if changed and any(server.is_legacy for server in self._profiles):
            time.sleep(_OLD_SESSION_SECONDS)

    def wait(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def call(self, function: Callable[[], T]) -> T:
        """Use the history or the faults. Without faults nothing waits on the loop, and a lock is quicker."""
        if not self.has_faults:
            with self._idle:
                return function()

        async def on_loop() -> T:
            return function()

        return self.wait(on_loop())

    @contextmanager
    def bookkeeping(self) -> Iterator[None]:
        """Use the ledgers, the guard and the lag. If a query of theirs fails, the run cannot be judged."""
        with self._lock:
            try:
                yield
            except (Refusal, ConnectionDropped):
                raise
            except ClickHouseError as error:
                self.problem = self.problem or f"{error.message} ({error.name})"
                if error.name == AccessDenied.name:
                    self.denial = error
                raise

    def duplicates(self) -> int:
        """Return the number of blocks that the servers have deduplicated since they started."""
        return sum(count_duplicates(ledger.server) for ledger in self.ledgers.values())

    def route(self, server: str) -> Server:
        with self._idle:
            chosen = self.ledgers[server or self.replicas.primary].server
            if self.is_recording and self.conditions.balancer.routing == "round-robin":
                move_on(self.replicas, self.conditions.balancer.routing)
        return chosen

    def existing(self, server: Server, database: str) -> str:
        return "system" if database == self.database and self.lacks_database.get(server) else database

    def session(self, server: Server, key: Hashable = None) -> Session:
        session = Session(Context(self.database or server.database, profile=self._profiles[server]))
        return session if key is None else self._sessions.setdefault((server, key), session)

    def serve(self, request: Request) -> None:
        with self._idle:
            self._requests.add(request)
        try:
            if self.is_closed:
                request.fail(ConnectionDropped("The run has ended"))
            else:
                self._execute(self, request)
        finally:
            with self._idle:
                self._requests.remove(request)
                self._idle.notify_all()

    def lost_track(self, reason: str) -> None:
        why = f"The proxy could not follow a connection: {redacted(reason)}."
        remedy = "Change that, or let the program use the other protocol: HTTP or native."
        self.unfollowed = self.unfollowed or Cause("not-followed", why, remedy)


def _profile(server: Server) -> Profile:
    used = {name: text for name, text in server.settings.items() if any(word in name for word in _USED_SETTINGS)}
    return Profile(used, strict_input=False, ddl_on_cluster=False)
