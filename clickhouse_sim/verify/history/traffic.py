"""What a program exchanged with services other than ClickHouse in one run, such as its broker or database.

A *turn* is a request of the program: a message of HTTP/1.1, or in any other protocol one write. The turns with each
service are counted from the latest ClickHouse statement:

    turn 1 before any statement    LRANGE
    statement 1                    INSERT
    turn 1 after statement 1       LTRIM
    turn 2 after statement 1       LRANGE
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, field, replace
from enum import StrEnum

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.verify.history.schedule import Injection, Turn
from clickhouse_sim.verify.report import RequestSummary
from replica.protocol.plurals import counted

MOST_TURNS = 16  # with one service, between two statements; each takes several runs
MOST_TURNS_OF_A_KIND = 3  # such as polls, or one acknowledgement for each message


class Obstacle(StrEnum):
    """Why a service, or its error responses, went without faults. The values complete "because"."""

    EXCLUDED = "--source excludes it"
    REFUSED = "--source refuses its connections"
    NOT_RUN = "none of its own faults has run"
    CONTAINERS = "it starts containers, whose connections verify cannot see"
    NO_RELAY = "verify cannot relay its connections"
    AFTER_FAULT = "the program uses it only after a fault"
    IRREGULAR = "the program does not use it in every run"
    NO_REQUEST = "the program sends it no request that can have a fault"
    NOT_FIRED = "none of its faults has fired"
    ENCRYPTED = "it uses TLS"
    UNPARSED = "it uses HTTP/2, a tunnel, or requests that verify cannot parse"


@dataclass(eq=False, slots=True)
class Exchange:
    """One turn, and what became of it. With the turn number 0, it is a fault between requests."""

    turn: Turn
    start: int  # the number of restarts before it
    label: str = ""
    reply_bytes: int = 0
    status: int = 0  # of a reply of HTTP
    can_be_cut: bool = False  # that reply has a body with a length or chunks
    fault: str = ""
    failure: str = ""  # what that fault did to it
    is_repetition: bool = False  # it has the bytes of the request that the latest fault hit, in the same start
    left_out: int = 0  # the turns with its service that follow it, and are not recorded

    @property
    def has_reply(self) -> bool:
        return bool(self.reply_bytes)

    def summary(self) -> RequestSummary:
        turn = self.turn
        outcome = f"status {self.status}, " if self.status else ""
        outcome += f"{counted(self.reply_bytes, 'byte')} received" if self.has_reply else "no reply"
        request = redacted(self.label) or counted(turn.size, "byte")
        if self.is_repetition:
            request += " (sent again)"
        return RequestSummary(
            turn.after, turn.service, request, self.failure or outcome, self.fault, self.start, self.left_out
        )


@dataclass(slots=True)
class SourceHit:
    """A fault that fired at a turn."""

    injection: Injection
    exchange: Exchange

    @property
    def service(self) -> str:
        return self.exchange.turn.service


@dataclass(slots=True)
class _Window:
    """The turns with one service since the latest statement, restart or failure."""

    sent: Counter[tuple[int, str]] = field(default_factory=Counter)  # by size and endpoint
    recorded: list[Exchange] = field(default_factory=list)


@dataclass(slots=True)
class Traffic:
    """The relay's threads fill this during a run."""

    # Each service by its address, with the reason why it cannot be faulted, or "" if it can.
    services: dict[str, str] = field(default_factory=dict)
    # The services whose turns overlapped each other or a statement, as with heartbeats and long polls.
    concurrent: set[str] = field(default_factory=set)
    encrypted: set[str] = field(default_factory=set)  # the services with a connection that began with TLS
    unparsed: set[str] = field(default_factory=set)  # those with HTTP in which the relay cannot answer
    not_http: set[str] = field(default_factory=set)  # those of `--source` with =tcp
    refused: set[str] = field(default_factory=set)  # those with =refuse, which are not among the `services`
    # By the value of a `--source` that is faulted and was tried, whether it has accepted a connection.
    reached: dict[str, bool] = field(default_factory=dict)
    exchanges: list[Exchange] = field(default_factory=list)  # within the limits above, and those with a fault

    hits: list[SourceHit] = field(default_factory=list)
    failures: int = 0  # the hits, and the later attempts of outages
    # Times of time.monotonic(): the latest failure, and the first reply of that service afterwards.
    failed_at: float = -math.inf
    recovered_at: float = -math.inf

    _moment: tuple[int, int, int] = (0, 0, 0)  # the statements, restarts and failures before `_windows`
    _windows: dict[str, _Window] = field(default_factory=lambda: defaultdict(_Window))

    def add(self, service: str, statements: int, start: int, label: str, size: int, endpoint: str = "") -> Exchange:
        """Number the next turn, and record it unless it is beyond a limit. `statements` have arrived so far."""
        if self._moment != (statements, start, self.failures):
            self._moment = (statements, start, self.failures)
            self._windows.clear()
        window = self._windows[service]
        window.sent[size, endpoint] += 1
        turn = Turn(service, statements, window.sent.total(), label.partition(" ")[0], 1, size, endpoint)
        exchange = Exchange(turn, start, label)
        alike = sum(_kind(other.turn) == _kind(turn) for other in window.recorded)
        if len(window.recorded) < MOST_TURNS and alike < MOST_TURNS_OF_A_KIND:
            occurrence = sum(count for sent, count in window.sent.items() if turn.resembles(*sent))
            exchange.turn = replace(turn, occurrence=occurrence)
            window.recorded.append(exchange)
            self.exchanges.append(exchange)
        else:
            window.recorded[-1].left_out += 1
        return exchange

    def add_failure(self, exchange: Exchange, fault: str, failure: str) -> None:
        exchange.fault, exchange.failure = fault, failure
        self.failures += 1
        if exchange not in self.exchanges:
            self.exchanges.append(exchange)
            if exchange.turn.number and (recorded := self._windows[exchange.turn.service].recorded):
                recorded[-1].left_out = max(0, recorded[-1].left_out - 1)

    def between(self, first: int, last: int) -> list[Exchange]:
        """Return the turns after the statement `first` and before the statement `last`."""
        return [exchange for exchange in self.exchanges if first <= exchange.turn.after < last]


def _kind(turn: Turn) -> str | int:
    return turn.endpoint or turn.size
