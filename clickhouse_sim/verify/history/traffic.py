"""What a program exchanged with services other than ClickHouse in one run, such as its broker or database.

verify knows none of their protocols. It sees *turns*: a turn is the first request of a connection, or one that
follows a reply. The turns with each service are counted from the latest ClickHouse statement:

    turn 1 before any statement    LRANGE
    statement 1                    INSERT
    turn 1 after statement 1       LTRIM
    turn 2 after statement 1       LRANGE
"""

from __future__ import annotations

import math
import time
from collections import Counter
from dataclasses import dataclass, field

from clickhouse_sim.verify.history.schedule import Injection, Turn

MOST_TURNS = 16  # with one service, between two statements; each takes several runs
MOST_TURNS_OF_A_KIND = 3  # such as polls, or one acknowledgement for each message


@dataclass(slots=True)
class Exchange:
    """One turn, and what became of it."""

    turn: Turn
    start: int  # the number of restarts before it
    size: int  # of its first packet
    started: float = field(default_factory=time.monotonic)
    has_reply: bool = False

    @property
    def kind(self) -> str | int:
        """What distinguishes it from other requests. Under TLS and in binary protocols, that is only its size."""
        return self.turn.word or self.size


@dataclass(slots=True)
class SourceHit:
    """A fault that fired at a turn. With `is_repeated`, the same start has sent the same bytes again."""

    injection: Injection
    turn: Turn
    start: int
    is_repeated: bool = False


@dataclass(slots=True)
class Traffic:
    """The relay's threads fill this during a run."""

    # Each service by its address, with the reason why it cannot be faulted, or "" if it can.
    services: dict[str, str] = field(default_factory=dict)
    # The services whose turns overlapped each other or a statement, as with heartbeats and long polls.
    concurrent: set[str] = field(default_factory=set)
    exchanges: list[Exchange] = field(default_factory=list)  # within the limits above
    is_sampled: bool = False  # a limit has left out a turn before a later statement

    hits: list[SourceHit] = field(default_factory=list)
    failures: int = 0  # the hits, and the connections that an outage has closed
    # Times of time.monotonic(): the latest failure, and the first reply of that service afterwards.
    failed_at: float = -math.inf
    recovered_at: float = -math.inf

    _latest: int = 0  # the statement that `_kinds` and `_counts` follow
    _kinds: Counter[tuple[str, str | int]] = field(default_factory=Counter)
    _counts: Counter[tuple[str, str]] = field(default_factory=Counter)  # by service and word
    _has_left_out: bool = False

    def add(self, service: str, statements: int, start: int, word: str, size: int) -> Exchange:
        """Number the next turn, and record it unless it is beyond a limit. `statements` have arrived so far."""
        if statements != self._latest:
            self.is_sampled |= self._has_left_out
            self._latest, self._kinds, self._counts = statements, Counter(), Counter()
        self._counts[service, word] += 1
        number = sum(count for (other, _), count in self._counts.items() if other == service)
        exchange = Exchange(Turn(service, statements, number, word, self._counts[service, word]), start, size)
        recorded = sum(count for (other, _), count in self._kinds.items() if other == service)
        if recorded < MOST_TURNS and self._kinds[service, exchange.kind] < MOST_TURNS_OF_A_KIND:
            self._kinds[service, exchange.kind] += 1
            self.exchanges.append(exchange)
        else:
            self._has_left_out = True
        return exchange

    def readable(self) -> set[str]:
        """Return the services that got a request with a known first word."""
        return {exchange.turn.service for exchange in self.exchanges if exchange.turn.word}

    def sessions(self) -> set[str]:
        """Return the services that get binary requests in the background, as Kafka gets heartbeats."""
        return self.concurrent - self.readable()

    def between(self, first: int, last: int) -> list[Exchange]:
        """Return the turns after the statement `first` and before the statement `last`."""
        return [exchange for exchange in self.exchanges if first <= exchange.turn.after < last]
