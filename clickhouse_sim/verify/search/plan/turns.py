"""Choose the turns with other services at which faults fire. See `history/traffic.py`.

Each turn of the run without faults is a place, except among the requests that a daemon sends in the background, such
as heartbeats and fetches. Those vary between runs, and each kill may have to wait for a lease.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.verify.history.schedule import Turn
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.traffic import MOST_TURNS_OF_A_KIND, Exchange


class Turns:
    """Takes both runs without faults."""

    def __init__(self, clean: History, again: History, *, is_daemon: bool) -> None:
        self._clean, self._again, self._is_daemon = clean, again, is_daemon
        ours, theirs = clean.traffic, again.traffic
        self._concurrent = ours.concurrent | theirs.concurrent
        self._inserts = [statement.number for statement in clean.statements if statement.attempts]
        # Those that can be faulted.
        self.services = [name for name, obstacle in ours.services.items() if not obstacle and name in theirs.services]
        # Those that a daemon also uses in the background.
        self.in_background = [name for name in self.services if is_daemon and name in self._concurrent]

    def of(self, fault: Fault) -> Iterator[Turn]:
        """Yield every turn at which the fault can fire."""
        for service in self.services:
            if self._is_daemon and _closes_all(fault):  # a source that pushes its rows may get no request
                yield from (Turn(service, insert, 0) for insert in self._inserts)
            for exchange in self._clean.traffic.exchanges:
                turn = exchange.turn
                if turn.service != service or not _can_have(exchange, fault):
                    continue
                # If its size varies, only its number can find it.
                yield turn if self._recurs(turn) else replace(turn, occurrence=turn.number, size=0, endpoint="")

    def is_planned(self, fault: Fault, turn: Turn) -> bool:
        """Return False for a turn that runs only if `--schedule` names it."""
        if fault.is_long:
            return (turn.after, turn.number) == self._place_of_long(fault, turn.service)
        if turn.service not in self.in_background or not self._inserts:
            return True
        if _closes_all(fault):
            return not turn.number
        if turn.after < self._inserts[0]:  # the last ones have read the first batch
            before = self._clean.traffic.between(0, self._inserts[0])
            turns = [exchange.turn for exchange in before if exchange.turn.service == turn.service]
            return turn in turns[-MOST_TURNS_OF_A_KIND:]
        return bool(turn.size) or turn.number == 1

    def _place_of_long(self, fault: Fault, service: str) -> tuple[int, int] | None:
        """Return the place at which a long fault hits a service, or None.

        A client library with requests in the background, such as Kafka's, handles their single failures itself.
        """
        if service not in self.in_background or not self._inserts:
            return self._main_read(fault, service)
        if _closes_all(fault):
            return self._inserts[0], 0
        is_http = any(each.turn.service == service and each.turn.endpoint for each in self._clean.traffic.exchanges)
        return self._main_read(fault, service) if is_http else None

    def _main_read(self, fault: Fault, service: str) -> tuple[int, int] | None:
        """Return the statement and number of the last turn with the largest reply. It has probably brought rows."""
        ours = [each for each in self._clean.traffic.exchanges if each.turn.service == service]
        ours = [each for each in ours if _can_have(each, fault)]
        before_insert = [each for each in ours if each.turn.after < max(self._inserts, default=0)]
        if not ours:  # the program only listens
            return None
        turn = max(reversed(before_insert or ours), key=lambda exchange: exchange.reply_bytes).turn
        return turn.after, turn.number

    def is_certain(self, turn: Turn) -> bool:
        """Return True if every run has the turn, so that a fault which does not fire there leaves a gap.

        Others can be absent: a client may send several requests as one, and a daemon polls as often as time allows.
        """
        if not turn.number:
            return True
        if turn.service in self._concurrent or not turn.size:
            return False
        if turn.endpoint and not self._is_daemon:
            return True
        return turn.number == 1 and turn.after in self._inserts

    def _recurs(self, turn: Turn) -> bool:
        """Return True if the second run has as many requests that the turn resembles, after the same statement."""
        others = [exchange.turn for exchange in self._again.traffic.between(turn.after, turn.after + 1)]
        alike = [other for other in others if other.service == turn.service]
        return any(
            turn.resembles(other.size, other.endpoint) and other.occurrence >= turn.occurrence for other in alike
        )


def _closes_all(fault: Fault) -> bool:
    return fault.effect_on_request is Effect.SOURCE_OUTAGE


def _can_have(exchange: Exchange, fault: Fault) -> bool:
    if fault.effect_on_request is Effect.CUT_SOURCE_REPLY:
        return exchange.can_be_cut
    if fault.effect is Effect.LOSE_SOURCE_REPLY:
        return exchange.has_reply
    return bool(exchange.turn.endpoint) or not fault.needs_http_source
