"""Choose the turns with other services at which faults fire. See `history/traffic.py`.

A single-threaded client of Redis or PostgreSQL has the same turns in every run, and each of them is a place. The
turns of a Kafka client vary, because it sends heartbeats and fetches in the background. Its places follow the
inserts alone: the moment before the insert's response, and the first turn afterwards, which is usually the commit.
"""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.verify.history.schedule import Turn
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.traffic import Exchange

_TURNS_OF_A_VARYING_SERVICE = 3  # after an insert, if their commands are known


class Turns:
    """Takes both runs without faults. `services` can be faulted, and `regular` ones had the same turns twice."""

    def __init__(self, clean: History, again: History) -> None:
        self._clean = clean
        ours, theirs = clean.traffic, again.traffic
        self.services = [name for name, obstacle in ours.services.items() if not obstacle and name in theirs.services]
        self.regular = {
            service
            for service in self.services
            if service not in ours.concurrent | theirs.concurrent and _kinds(clean, service) == _kinds(again, service)
        }

    def of(self, fault: Fault) -> Iterator[Turn]:
        for service in self.services:
            exchanges = [exchange for exchange in self._clean.traffic.exchanges if exchange.turn.service == service]
            if service in self.regular:
                yield from (exchange.turn for exchange in exchanges if _can_fire(fault, exchange))
            else:
                yield from self._after_inserts(fault, service, exchanges)

    def _after_inserts(self, fault: Fault, service: str, exchanges: list[Exchange]) -> Iterator[Turn]:
        for insert in (statement for statement in self._clean.statements if statement.attempts):
            if fault.effect in (Effect.LOSE_SOURCE_REQUEST, Effect.SOURCE_OUTAGE):
                yield Turn(service, insert.number, 0)
            if fault.effect in (Effect.LOSE_SOURCE_REQUEST, Effect.LOSE_SOURCE_REPLY):
                yield Turn(service, insert.number, 1)
            for turn in (exchange.turn for exchange in exchanges if exchange.turn.after == insert.number):
                is_early = 1 < turn.number <= _TURNS_OF_A_VARYING_SERVICE
                if is_early and turn.word and fault.effect is not Effect.SOURCE_OUTAGE:
                    yield turn


def _can_fire(fault: Fault, exchange: Exchange) -> bool:
    return exchange.has_reply or fault.effect is not Effect.LOSE_SOURCE_REPLY


def _kinds(history: History, service: str) -> list[tuple[int, str | int]]:
    """Leave out the turns after the last statement, since a daemon polls until it is stopped."""
    exchanges = history.traffic.between(0, len(history.statements))
    return [(exchange.turn.after, exchange.kind) for exchange in exchanges if exchange.turn.service == service]
