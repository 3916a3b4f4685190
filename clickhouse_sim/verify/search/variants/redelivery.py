"""The variant for a source that may deliver rows again after a lease, and what runs show about that wait."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.search.variants.knowledge import Lesson, Outcome, Patience, Search

# In `Patience.waited_in_vain`: rows were missing after a whole wait, in a right run or in one that lost them.
_RIGHT, _LOST = "redelivery in a right run", "redelivery of lost rows"


def with_wait(conditions: Conditions, patience: Patience) -> Conditions:
    """Return the conditions with the wait for the source that the runs so far call for.

    Runs wait in full until that has been in vain once, and then only for as long as rows have taken so far. Rows also
    look missing if the program has found them stored, or gives them other values after a fault.
    """
    is_untried = patience.waited_in_vain.isdisjoint((_RIGHT, _LOST))
    awaits_source = conditions.source.awaits_source or is_untried
    source = replace(conditions.source, awaits_source=awaits_source, late_rows=patience.late_rows)
    return replace(conditions, source=source)


def lesson_of_run(outcome: Outcome) -> Lesson:
    seen, judgement = outcome
    history = seen.history
    if not history.waited_since:
        return Lesson()
    delays = (statement.started - history.waited_since for statement in history.statements if statement.has_rows)
    # Without a restart or a fault at the source, it was the program or the cluster that was slow.
    patience = Patience(late_rows=max([0.0, *delays]) if history.restarts or history.traffic.hits else 0.0)
    if history.missing_rows and seen.conditions.source.awaits_source:
        in_vain = _LOST if judgement.verdict is Verdict.LOST else _RIGHT
        patience = replace(patience, waited_in_vain=frozenset([in_vain]))
    return Lesson(patience)


def late_redelivery(search: Search) -> Iterator[Conditions]:
    """Repeat a run that has lost rows without that wait, unless lost rows have been awaited in vain before."""
    source = search.seen.conditions.source
    has_skipped_wait = source.usual_rows and search.seen.exit.stopped_at and not source.awaits_source
    if has_skipped_wait and search.judgement.verdict is Verdict.LOST and _LOST not in search.patience.waited_in_vain:
        yield replace(search.conditions, source=replace(search.conditions.source, awaits_source=True))
