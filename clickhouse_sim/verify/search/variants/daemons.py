"""Variants for a daemon that verify may have stopped too early."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import NO_RESPONSE, Statement
from clickhouse_sim.verify.program.daemon import LATER_STOP_SECONDS, retries
from clickhouse_sim.verify.search.variants.knowledge import Lesson, Outcome, Patience, Search


def long_backoff(search: Search) -> Iterator[Conditions]:
    """Repeat the run with longer for a retry if the daemon was stopped without one."""
    kinds = {(search.passed, failed.shape) for failed in _not_retried(search.seen)}
    # Every run with a long fault has a backoff of its own.
    has_waited = search.patience.backoff or search.seen.conditions.process.backoff
    if not (has_waited or kinds <= search.patience.waited_in_vain):
        yield search.conditions


def patience_for_long_backoff(search: Search) -> Patience:
    return Patience(backoff=search.longest_backoff)


def lesson_of_long_backoff(search: Search, other: Outcome) -> Lesson:
    """Keep the longer wait only if it has brought a retry or another result."""
    seen, judgement = other
    abandoned = _not_retried(seen)
    if len(abandoned) < len(_not_retried(search.seen)) or judgement.passed != search.passed:
        return Lesson()
    in_vain = frozenset((search.passed, failed.shape) for failed in abandoned)
    seconds = f"{search.longest_backoff:.0f} s"
    note = f"The daemon did not send this again, unchanged, within {seconds}: {abandoned[0].text}"
    return Lesson(Patience(waited_in_vain=in_vain), ends_backoff=True, note=note)


def _not_retried(seen: Observation) -> list[Statement]:
    """Return the failed statements for which a daemon may have been backing off when it was stopped."""
    if seen.exit.timed_out_at or not seen.exit.stopped_at or seen.conditions.source.usual_rows:
        return []  # with usual rows, `Redelivery` has waited for any missing write
    unretried = (failed for failed, retry in retries(seen.history.statements) if retry is None)
    return [failed for failed in unretried if failed.ended and failed.ended < seen.exit.stopped_at]


def later_stop(search: Search) -> Iterator[Conditions]:
    """Repeat the run with a later stop of the daemon, once for each shape and kind of failure."""
    seen, patience = search.seen, search.patience
    if patience.lingers or not seen.exit.stopped_at or seen.exit.timed_out_at or search.judgement.gap:
        return
    if seen.conditions.process.backoff >= LATER_STOP_SECONDS and _not_retried(seen):
        return  # it has just waited as long
    if seen.history.missing_rows and search.judgement.is_wrong and seen.conditions.source.has_service:
        return  # this run or another has waited longer, for the source
    if not has_lingered(search, search.patience_of_others):
        yield replace(search.conditions, process=replace(search.conditions.process, lingers=True))


def has_lingered(search: Search, others: Patience) -> bool:
    """Return True if a later stop was tried for each of the run's failures. Other tasks count until one needs it."""
    tried = search.patience.lingered
    if not others.lingers:
        tried |= others.lingered
    return _kinds_of_failures(search) <= tried


def _kinds_of_failures(search: Search) -> frozenset[object]:
    seen = search.seen
    # A delay that the program has outwaited is covered by the errors of its kind.
    unnoticed = set(seen.history.outwaited if search.conditions.firing.trusts_record else ())
    return frozenset(
        (search.passed, hit.statement.shape, "restart" if seen.exit.restarts else hit.statement.error == NO_RESPONSE)
        for hit in seen.hits
        if hit.injection not in unnoticed
    )


def patience_for_later_stop(search: Search) -> Patience:
    return Patience(lingered=_kinds_of_failures(search))


def after_later_stop(search: Search, other: Outcome) -> Outcome:
    return other if _has_used_the_time(search, other) else search.outcome


def lesson_of_later_stop(search: Search, other: Outcome) -> Lesson:
    return Lesson(Patience(lingers=_has_used_the_time(search, other)))


def _has_used_the_time(search: Search, other: Outcome) -> bool:
    """Return True if the later stop has changed the verdict, or let the daemon insert more."""
    seen, judgement = other
    return judgement.verdict is not search.judgement.verdict or _data_inserts(seen) > _data_inserts(search.seen)


def _data_inserts(seen: Observation) -> int:
    """Count the inserts into compared tables. One that was deduplicated here may not be after another fault."""
    return sum(not seen.tables_written([attempt]).isdisjoint(seen.tables.contents) for attempt in seen.attempts)
