"""The variant for a restart that was warm."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.search.variants.knowledge import Lesson, Outcome, Patience, Search

_COLD_RESTARTS = 6  # a set of two strings has one order in these and both parents once in 128 verifications
_COLD_FAULTS = 4


def cold_start(search: Search) -> Iterator[Conditions]:
    """Repeat the last faults of a right run with cold restarts.

    The parents of warm starts have two hash seeds, under which a small set has the same order by chance.
    """
    seen, conditions = search.seen, search.conditions
    if not (search.passed and seen.exit.saved_seconds) or conditions.firing.is_probe or conditions.variant:
        return
    if len(search.patience.cold_restarts | search.patience_of_others.cold_restarts) >= _COLD_RESTARTS:
        return
    writes = [write for write in seen.history.statements if not write.is_read and write.start < seen.exit.restarts]
    ineffective = {hit.statement for hit in seen.hits if hit.is_without_effect}
    if any(write not in ineffective and (write.fault or not write.error) for write in writes):
        faults = 1 if seen.history.waited_since else _COLD_FAULTS  # each would wait for the source's lease again
        process = replace(conditions.process, has_cold_restarts=True)
        yield replace(conditions, schedule=conditions.schedule[-faults:], process=process)


def lesson_of_cold_start(search: Search, other: Outcome) -> Lesson:
    """Count the cold restarts, unless they gave wrong rows."""
    seen, judgement = other
    if judgement.is_wrong:
        return Lesson()
    restarts = frozenset((search.conditions.schedule, number) for number in range(seen.exit.restarts))
    return Lesson(Patience(cold_restarts=restarts))
