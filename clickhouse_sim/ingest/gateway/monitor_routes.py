"""Apply the routes of an upstream monitor that buffers and replays events.

The gateway filters just before ordering. Buffered events are filtered on replay, and bypassed events never.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from clickhouse_sim.ingest.gateway.errors import DedupeConfigError
from clickhouse_sim.ingest.gateway.gateway import DedupeFilterResult, DedupeGateway
from clickhouse_sim.ingest.gateway.identity import Event


class MonitorRoute(StrEnum):
    """The routes, named as in the monitor."""

    NORMAL = "normal"
    ORDER_BUFFER_ONLY = "order_buffer_only"
    FULL_OUTAGE_BUFFER = "full_outage_buffer"
    REPLAY_THROUGH_DEDUPE = "replay_through_dedupe"
    DEDUPE_BYPASS_THROTTLED = "dedupe_bypass_throttled"


class Fate(StrEnum):
    """What the caller must do with a delivery."""

    ORDER = "order"
    """Pass it on to the ordering stage."""
    DROP = "drop"
    """Discard it, because it was already delivered downstream."""
    BUFFER = "buffer"
    """Keep it and replay it through the gateway later. It has not been delivered."""


@dataclass(frozen=True, slots=True)
class Routed:
    """A delivery's fate. `result` is the gateway's decision, or None if the route bypassed the gateway."""

    fate: Fate
    result: DedupeFilterResult | None = None

    @property
    def is_delivered(self) -> bool:
        """Whether the delivery is complete for the sender. A duplicate is complete and must not stay pending."""
        return self.fate is not Fate.BUFFER


def deliver(event: Event | None, route: MonitorRoute, gateway: DedupeGateway) -> Routed:
    """Route one delivery. Raises DedupeConfigError for an unknown route, and the gateway's errors.

    Only `normal` and `replay_through_dedupe` call the gateway. With `dedupe_bypass_throttled`, duplicates reach
    ordering and identities are not recorded.
    """
    match route:
        case MonitorRoute.ORDER_BUFFER_ONLY | MonitorRoute.FULL_OUTAGE_BUFFER:
            return Routed(Fate.BUFFER)
        case MonitorRoute.DEDUPE_BYPASS_THROTTLED:
            return Routed(Fate.ORDER)
        case MonitorRoute.NORMAL | MonitorRoute.REPLAY_THROUGH_DEDUPE:
            result = gateway.filter_with_result(event)
            return Routed(Fate.ORDER if result.accepted else Fate.DROP, result)
    raise DedupeConfigError(f"Unknown monitor route {route!r}. Choose one of {', '.join(MonitorRoute)}.")
