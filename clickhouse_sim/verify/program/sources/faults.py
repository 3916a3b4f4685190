"""Count the turns of one run, and fire the fault that awaits one of them."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.verify.history.schedule import Injection, Outage, Turn, long_delay
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.traffic import Exchange, SourceHit
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.sources.connection import Connection
from clickhouse_sim.verify.program.sources.requests import Reply, Request, error_response

_STARTS_IN_OUTAGE = 2  # the one that it interrupts, and one that begins in it
_TLS_HANDSHAKE = b"\x16\x03"


@dataclass(slots=True)
class _Armed:
    injection: Injection
    turn: Turn
    remaining: int  # the requests that the turn resembles, until it fires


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
        self._losing: dict[Connection, tuple[Injection, Exchange]] = {}  # those whose next reply is lost
        self._cutting: set[Connection] = set()  # those whose next reply is cut
        self._replies: dict[Connection, Reply] = {}  # of HTTP, until their heads are complete
        self._outage: Outage | None = None  # of the service of the last hit
        self._failed_request = b""  # that of the last hit

    def arm(self, injection: Injection) -> None:
        """Count from now. The injection is among the `missed` until it fires, and replaces one that still waits."""
        assert injection.turn is not None
        with self._lock:
            self._history.missed.append(injection)
            if injection.turn.number:
                self._armed = _Armed(injection, injection.turn, injection.turn.occurrence)
            elif injection.turn.service in self._traffic.services:
                self._fire(injection, self._event(injection.turn.service, "its connections"), "closed")
                self._cut_all(injection.turn.service)

    def refuses(self, service: str) -> bool:
        """Count an attempt to connect, and return True if an outage refuses it."""
        with self._lock:
            fault = self._outage_of(service)
            if fault is None or not _refuses(fault) or not self._outage_lasts():
                return False
            self._count_failure(self._event(service, "a new connection"), fault, "refused")
            return True

    def follow(self, connection: Connection) -> None:
        """Run the connection until it closes."""
        with self._lock:
            self._latest[connection] = None
        try:
            connection.run(self._on_request, self._on_reply)
        finally:
            with self._lock:
                del self._latest[connection]
                self._replies.pop(connection, None)
                self._cutting.discard(connection)

    def connections(self) -> list[Connection]:
        with self._lock:
            return list(self._latest)

    def _on_request(self, connection: Connection, request: Request) -> bool:
        with self._lock:
            fault = self._fault_at(connection, request)
            if fault is None:
                return True
            if fault.effect_on_request is Effect.CUT_SOURCE_REPLY:
                self._cutting.add(connection)
                return True
        # Outside the lock, since a restart waits for the connections, and a client may be slow to read.
        if fault.status:
            connection.answer(error_response(request, fault.status))
        elif fault.ends_program:
            self._kill()
        elif _refuses(fault):
            self._cut_all(connection.service)
        elif fault.effect_on_request is Effect.DELAY:
            self._stall(connection)
        else:
            connection.cut()
        return False

    def _stall(self, connection: Connection) -> None:
        """Leave a request unanswered until the client times out. The outage ends if it does not."""
        seconds = long_delay(self._options)
        if outage := self._outage:
            seconds = min(seconds, outage.started + outage.seconds - time.monotonic())
        self._traffic.failed_at = time.monotonic() + seconds  # a daemon must not count as idle meanwhile
        has_left = connection.await_departure(seconds)
        with self._lock:
            self._traffic.failed_at = time.monotonic()
            if not has_left and self._outage is outage:
                self._outage = None
        connection.cut()

    def _fault_at(self, connection: Connection, request: Request) -> Fault | None:
        """Record the request, and return the fault that hits it, unless that is a lost reply."""
        exchange = self._count(connection, request)
        fault = self._outage_of(connection.service)
        if fault and not _refuses(fault) and _can_hit(fault, request) and self._outage_lasts():
            self._count_failure(exchange, fault, _failure(fault))
            return fault
        injection = self._take_due(connection.service, request)
        if injection is None:
            return None
        self._failed_request = request.data
        if injection.fault.effect is Effect.LOSE_SOURCE_REPLY:
            self._losing[connection] = injection, exchange
            return None
        self._fire(injection, exchange, _failure(injection.fault))
        return injection.fault

    def _count(self, connection: Connection, request: Request) -> Exchange:
        history, traffic, service = self._history, self._traffic, connection.service
        if self._latest[connection] is None and request.data.startswith(_TLS_HANDSHAKE):
            traffic.encrypted.add(service)
        for other, latest in self._latest.items():
            if other is not connection and other.service == service and latest and _awaits_reply(latest):
                traffic.concurrent.add(service)
        exchange = traffic.add(
            service, len(history.statements), history.restarts, request.label, len(request.data), request.endpoint
        )
        if traffic.hits and traffic.hits[-1].exchange.start == history.restarts:
            exchange.is_repetition = request.data == self._failed_request
        if exchange.is_repetition and not request.endpoint:
            self._failed_request = b""  # a later poll or acknowledgement can have the same bytes
        self._latest[connection] = exchange
        if request.endpoint:
            self._replies[connection] = Reply()
        return exchange

    def _take_due(self, service: str, request: Request) -> Injection | None:
        armed = self._armed
        if armed is None or armed.turn.service != service:
            return None
        if not _can_hit(armed.injection.fault, request):
            return None
        if armed.turn.resembles(len(request.data), request.endpoint):
            armed.remaining -= 1
        if armed.remaining:
            return None
        self._armed = None
        return armed.injection

    def _on_reply(self, connection: Connection, packet: memoryview) -> bool:
        with self._lock:
            if (exchange := self._latest[connection]) is None:  # a greeting
                return True
            if (reply := self._replies.get(connection)) is not None:
                reply.add(packet)
                exchange.status = reply.status
                exchange.can_be_cut = reply.can_be_cut and not exchange.turn.endpoint.startswith("HEAD ")
                if not reply.awaits_head:
                    del self._replies[connection]
                elif reply.status == HTTPStatus.CONTINUE and len(reply) == len(packet):
                    self._replies[connection] = Reply()
                    return True  # the service has yet to get the body
            if reply is None or connection not in self._cutting:
                return self._passes(connection, exchange, len(packet))
        connection.cut_reply(reply)  # outside the lock, since the rest may be slow to come
        return False

    def _passes(self, connection: Connection, exchange: Exchange, size: int) -> bool:
        """Record a packet of a reply, and return False if a fault keeps it from the program."""
        if exchange.fault:
            return False
        traffic, is_first = self._traffic, not exchange.has_reply
        exchange.reply_bytes += size
        if not is_first:
            return True
        if exchange.turn.after != len(self._history.statements):
            traffic.concurrent.add(connection.service)
        if losing := self._losing.pop(connection, None):
            self._fire(*losing, _failure(losing[0].fault))
            connection.cut()
            return False
        if traffic.recovered_at < traffic.failed_at and traffic.hits[-1].service == connection.service:
            traffic.recovered_at = time.monotonic()
        return True

    def _event(self, service: str, label: str) -> Exchange:
        return Exchange(Turn(service, len(self._history.statements), 0), self._history.restarts, label)

    def _fire(self, injection: Injection, exchange: Exchange, failure: str) -> None:
        self._history.missed.remove(injection)
        self._traffic.hits.append(SourceHit(injection, exchange))
        self._count_failure(exchange, injection.fault, failure)
        self._outage = None
        if injection.fault.effect is Effect.SOURCE_OUTAGE:
            self._outage = Outage.begun_by(injection.fault, self._options)

    def _count_failure(self, exchange: Exchange, fault: Fault, failure: str) -> None:
        self._traffic.add_failure(exchange, fault.name, failure)
        self._traffic.failed_at = time.monotonic()

    def _outage_of(self, service: str) -> Fault | None:
        if self._outage is None or self._traffic.hits[-1].service != service:
            return None
        return self._traffic.hits[-1].injection.fault

    def _outage_lasts(self) -> bool:
        """Count an attempt, and return True if the outage fails it. Otherwise the outage ends."""
        hit = self._traffic.hits[-1]
        starts = self._history.restarts - hit.exchange.start
        most_starts = 1 if hit.injection.fault.is_long else _STARTS_IN_OUTAGE
        if self._outage and starts < most_starts and self._outage.fails_attempt():
            return True
        self._outage = None
        return False

    def _cut_all(self, service: str) -> None:
        for connection in self.connections():
            if connection.service == service:
                connection.cut()


def _refuses(fault: Fault) -> bool:
    return fault.effect_on_request is Effect.SOURCE_OUTAGE


def _can_hit(fault: Fault, request: Request) -> bool:
    return bool(request.endpoint) or not fault.needs_http_source


def _awaits_reply(exchange: Exchange) -> bool:
    return not (exchange.has_reply or exchange.fault)


def _failure(fault: Fault) -> str:
    """Describe what the fault does to a request."""
    if fault.status:
        return f"status {fault.status}"
    if fault.effect is Effect.LOSE_SOURCE_REPLY:
        return "executed, but the connection closed before its reply"
    if fault.effect_on_request is Effect.CUT_SOURCE_REPLY:
        return "executed, but the connection closed in the middle of its reply"
    if fault.effect_on_request is Effect.DELAY:
        return "not delivered, and no reply in time"
    if fault.ends_program:
        return "not delivered, because the program was killed"
    return "not delivered, because the connection closed"
