"""Count the turns of one run, and fire the fault that awaits one of them."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.schedule import Injection, Outage, Turn
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.traffic import Exchange, SourceHit
from clickhouse_sim.verify.history.words import first_word
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.run.services.connection import Connection

_STARTS_IN_OUTAGE = 2  # the one that it interrupts, and one that begins in it


@dataclass(slots=True)
class _Armed:
    injection: Injection
    turn: Turn
    remaining: int  # the turns with its word until it fires


class SourceFaults:
    """The threads of all connections call this. `kill` kills the program, which is then restarted."""

    def __init__(self, options: Options, history: History, kill: Callable[[], None]) -> None:
        self._options = options
        self._history = history
        self._traffic = history.traffic
        self._kill = kill
        self._lock = threading.RLock()
        self._latest: dict[Connection, Exchange | None] = {}  # the open connections, each with its last turn
        self._armed: _Armed | None = None
        self._losing: dict[Connection, Injection] = {}  # those whose next reply is lost
        self._outage: Outage | None = None  # of the service of the last hit
        self._failed_request = 0  # the hash of the last hit's request

    def arm(self, injection: Injection) -> None:
        """Count from now. The injection is among the `missed` until it fires, and replaces one that still waits."""
        assert injection.turn is not None
        with self._lock:
            self._history.missed.append(injection)
            if injection.turn.number:
                self._armed = _Armed(injection, injection.turn, injection.turn.occurrence)
            elif injection.turn.service in self._traffic.services:
                self._fire(injection, injection.turn)
                self._cut_all(injection.turn.service)

    def is_down(self, service: str) -> bool:
        """Count an attempt to connect, and return True if an outage refuses it."""
        with self._lock:
            if self._outage is None or (hit := self._traffic.hits[-1]).turn.service != service:
                return False
            if self._history.restarts - hit.start < _STARTS_IN_OUTAGE and self._outage.fails_attempt():
                self._count_failure()
                return True
            self._outage = None
            return False

    def follow(self, connection: Connection) -> None:
        """Run the connection until it closes."""
        with self._lock:
            self._latest[connection] = None
        try:
            connection.run(self._on_request, self._on_reply)
        finally:
            with self._lock:
                del self._latest[connection]

    def connections(self) -> list[Connection]:
        with self._lock:
            return list(self._latest)

    def _on_request(self, connection: Connection, packet: memoryview) -> bool:
        request = bytes(packet)
        with self._lock:
            turn = self._count(connection, request)
            armed = self._armed
            if armed is None or (armed.turn.service, armed.turn.word) != (turn.service, turn.word):
                return True
            armed.remaining -= 1
            if armed.remaining:
                return True
            self._armed, self._failed_request = None, hash(request)
            effect = armed.injection.fault.effect
            if effect is Effect.LOSE_SOURCE_REPLY:
                self._losing[connection] = armed.injection
                return True
            self._fire(armed.injection, turn)
            if effect is Effect.SOURCE_OUTAGE:
                self._cut_all(turn.service)
            elif effect is Effect.LOSE_SOURCE_REQUEST:
                connection.cut()
        if effect is Effect.KILL_BEFORE_SOURCE_REQUEST:
            self._kill()  # outside the lock, since a restart waits for the connections
        return False

    def _count(self, connection: Connection, request: bytes) -> Turn:
        history, traffic, service = self._history, self._traffic, connection.service
        if any(other is not connection and other.service == service and other.awaits_reply for other in self._latest):
            traffic.concurrent.add(service)
        if traffic.hits and traffic.hits[-1].start == history.restarts and hash(request) == self._failed_request:
            traffic.hits[-1].is_repeated = True
        exchange = traffic.add(service, len(history.statements), history.restarts, first_word(request), len(request))
        self._latest[connection] = exchange
        return exchange.turn

    def _on_reply(self, connection: Connection, packet: memoryview) -> bool:
        traffic = self._traffic
        with self._lock:
            if (exchange := self._latest[connection]) is None:  # a greeting has crossed the first request
                return True
            exchange.has_reply = True
            if exchange.turn.after != len(self._history.statements):
                traffic.concurrent.add(connection.service)
            if injection := self._losing.pop(connection, None):
                self._fire(injection, exchange.turn)
                connection.cut()
                return False
            if traffic.recovered_at < traffic.failed_at and traffic.hits[-1].turn.service == connection.service:
                traffic.recovered_at = time.monotonic()
            return True

    def _fire(self, injection: Injection, turn: Turn) -> None:
        self._history.missed.remove(injection)
        self._traffic.hits.append(SourceHit(injection, turn, self._history.restarts))
        self._count_failure()
        self._outage = None
        if injection.fault.effect is Effect.SOURCE_OUTAGE:
            self._outage = Outage(self._options.outage_attempts, self._options.outage_seconds, 1)

    def _count_failure(self) -> None:
        self._traffic.failures += 1
        self._traffic.failed_at = time.monotonic()

    def _cut_all(self, service: str) -> None:
        for connection in self._latest:
            if connection.service == service:
                connection.cut()
