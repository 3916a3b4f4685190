"""The variant for a source that may deliver rows again after a lease, and what runs show about that wait."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.schedule import Conditions
from clickhouse_sim.verify.run.search.knowledge import Lesson, Outcome, Patience, Search

# In `Patience.waited_in_vain`: nothing came during a whole wait, in a run that was right, or in one that lost rows.
_RIGHT, _LOST = "redelivery in a right run", "redelivery of lost rows"


def is_worth_waiting(patience: Patience) -> bool:
    """Rows also look missing if the program has found them stored, or gives them other values after a fault."""
    return patience.has_redelivery or patience.waited_in_vain.isdisjoint((_RIGHT, _LOST))


def lesson_of_run(outcome: Outcome) -> Lesson:
    seen, judgement = outcome
    history = seen.history
    if not (history.waited_since and seen.conditions.awaits_source):
        return Lesson()
    if any(statement.started > history.waited_since and statement.has_rows for statement in history.statements):
        return Lesson(Patience(has_redelivery=True))
    return Lesson(Patience(waited_in_vain=frozenset([_LOST if judgement.verdict is Verdict.LOST else _RIGHT])))


def late_redelivery(search: Search) -> Iterator[Conditions]:
    """Repeat a run that has lost rows without that wait, unless lost rows have been awaited in vain before."""
    conditions = search.seen.conditions
    has_skipped_wait = conditions.usual_rows and search.seen.exit.stopped_at and not conditions.awaits_source
    if has_skipped_wait and search.judgement.verdict is Verdict.LOST and _LOST not in search.patience.waited_in_vain:
        yield replace(search.conditions, awaits_source=True)
