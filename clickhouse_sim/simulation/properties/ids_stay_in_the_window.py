"""An id is evicted once it is outside the window, and not before: a retry would store its block again."""

from __future__ import annotations

from collections.abc import Iterable

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.deduplication_ledger import DeduplicationLedger

NAME = INVARIANTS.add("ids are evicted exactly by the window")


def check_forgotten(ledger: DeduplicationLedger) -> None:
    """Every deduplication id stayed as long as the window held it."""
    if too_early := [name for name, _ in ledger.too_early]:
        raise PropertyBroken(NAME, f"ids in {ledger.kind} were evicted inside their window: {too_early[:5]}")


def outside_of_windows(ledgers: Iterable[DeduplicationLedger]) -> list[str]:
    """The ids that are still there although the window of their generation does not hold them."""
    return [name for ledger in ledgers for name in ledger.outside()]
