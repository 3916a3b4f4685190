"""Choose the turns with other services at which faults fire. See `history/traffic.py`.

Each turn of the run without faults is a place. It is found again by its first word, so that a pool's health check
does not displace it. A Kafka consumer is the exception: its turns are mostly heartbeats and fetches, which cannot be
told apart. Its places follow the inserts alone: the moment before the insert's response, and the first turn
afterwards, which is usually the commit.
"""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.verify.history.schedule import Turn
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.traffic import Exchange


class Turns:
    """Takes both runs without faults."""

    def __init__(self, clean: History, again: History, *, is_daemon: bool) -> None:
        self._clean = clean
        ours, theirs = clean.traffic, again.traffic
        # Those that can be faulted.
        self.services = [name for name, obstacle in ours.services.items() if not obstacle and name in theirs.services]
        # Those whose places follow the inserts.
        self.sessions = ours.sessions() | theirs.sessions() if is_daemon else set()
        # Those that had the same turns in both runs, so that a request which can take rows must come again.
        self.regular = {
            service
            for service in self.services
            if service not in ours.concurrent | theirs.concurrent and _kinds(clean, service) == _kinds(again, service)
        }

    def of(self, fault: Fault) -> Iterator[Turn]:
        for service in self.services:
            if service in self.sessions:
                yield from self._after_inserts(fault, service)
                continue
            for exchange in self._clean.traffic.exchanges:
                if exchange.turn.service == service and _can_fire(fault, exchange):
                    yield exchange.turn

    def _after_inserts(self, fault: Fault, service: str) -> Iterator[Turn]:
        for insert in (statement for statement in self._clean.statements if statement.attempts):
            if fault.effect in (Effect.LOSE_SOURCE_REQUEST, Effect.SOURCE_OUTAGE):
                yield Turn(service, insert.number, 0)
            if fault.effect in (Effect.LOSE_SOURCE_REQUEST, Effect.LOSE_SOURCE_REPLY):
                yield Turn(service, insert.number, 1)


def _can_fire(fault: Fault, exchange: Exchange) -> bool:
    return exchange.has_reply or fault.effect is not Effect.LOSE_SOURCE_REPLY


def _kinds(history: History, service: str) -> list[tuple[int, str | int]]:
    """Leave out the turns after the last statement, since a daemon polls until it is stopped."""
    exchanges = history.traffic.between(0, len(history.statements))
    return [(exchange.turn.after, exchange.kind) for exchange in exchanges if exchange.turn.service == service]
