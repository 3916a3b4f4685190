"""No request exceeds the coordinator's size limit: it would end the session that all tables of a server share."""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.clients.local_service import Exchange

NAME = INVARIANTS.add("every request fits the size limit")


def check_request_fits(exchange: Exchange) -> None:
    if exchange.what == "oversized":
        raise PropertyBroken(NAME, f"{exchange.client} sent {str(exchange)[:300]}")
