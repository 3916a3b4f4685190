"""Variants for a retry that may depend on the clock."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection, Schedule
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.judgement import inconclusive
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.search.plan.order import LEADING
from clickhouse_sim.verify.search.variants.knowledge import Lesson, Outcome, Patience, Search

_FIRST_WRITE_PHASE = 0.2  # the timestamp is taken shortly before, and must be in the same second
_LATE_FAULT_PHASE = 0.6  # a fault that comes somewhat later than planned is still in that second
# One for each state that a recovery can find. To wait at all faults would add a second to every cell.
_RECOVERY_FAULTS = (
    "lost-request",
    "lost-response",
    "late-request",
    "session-lost-after-commit",
    "kill-program-before-insert",
)


def busy_machine(search: Search) -> Iterator[Conditions]:
    """Repeat the run, at most twice, while the client times out before its fault."""
    for _ in range(2):
        if search.seen.history.unseen:
            yield search.conditions


def all_waits(search: Search) -> Iterator[Conditions]:
    """Repeat the run with a wait for the next second at the faults that skipped it.

    A fault may skip the wait if the block ids are fixed, or if it had no effect and the program only retried.
    """
    traits, skipped = search.traits, search.seen.history.skipped_waits
    if not (search.passed and skipped) or traits.has_fixed_ids(search.seen, skipped):
        return
    if not (traits.only_retries(search.seen) and all(hit.is_without_effect for hit in skipped)):
        yield search.conditions


def patience_for_all_waits(search: Search) -> Patience:
    return Patience(always_waits=True)


def second_chance(search: Search) -> Iterator[Conditions]:
    """Repeat the run once if the program timed out while a fault waited for the next second."""
    if search.passed and search.seen.history.has_left_early:  # a timeout of one second is rarely too short
        yield search.conditions


def no_wait(search: Search) -> Iterator[Conditions]:
    """Repeat the run without waits for the next second if the program does not outlast them."""
    if search.seen.history.has_left_early:
        yield replace(search.conditions, clock=replace(search.conditions.clock, next_second=False))


def after_no_wait(search: Search, other: Outcome) -> Outcome:
    """Take the run without waits unless it is better. A right one is a gap unless its block ids are fixed.

    The retry may be equal only by chance.
    """
    hurried, judgement = other
    if judgement.passed and not search.traits.has_fixed_ids(hurried, hurried.history.hits):
        judgement = inconclusive(
            "short-timeout",
            "The program's writes vary between runs, and it times out in less than a second. Its retry came too soon "
            "to show whether it takes a new timestamp.",
            "Raise the client's timeout to two seconds for the verification.",
        )
    if judgement.verdict.severity < search.judgement.verdict.severity:
        return search.outcome
    return replace(hurried, conditions=search.seen.conditions), judgement


def lesson_of_no_wait(search: Search, other: Outcome) -> Lesson:
    if not (other[1].is_wrong or search.judgement.is_wrong):
        return Lesson()
    return Lesson(
        note="The program timed out while a fault waited for the next second. If a finding does not repeat, "
        "raise the client's timeout to two seconds."
    )


def same_second(search: Search) -> Iterator[Conditions]:
    """Repeat the run with its retry in the same second, because a retry may need a new timestamp.

    For example, a program that creates the table `staging_<time>` in each attempt finds that name taken if it retries
    within the second. The repetition is started so that its first write comes early in a second. Faults from which
    the program needs over a second to recover are left out.
    """
    clock = search.conditions.clock
    if clock.is_in_statements or not (search.passed and clock.next_second and _may_need_new_timestamp(search)):
        return
    seen, history = search.seen, search.seen.history
    writes = [statement for statement in history.statements if not statement.is_read]
    slow = {hit.injection for hit in seen.hits if _seconds_to_recover(hit.statement, writes, seen) > 1}
    if writes and len(slow) < len(seen.hits):
        schedule = tuple(cell for cell in search.basis.schedule if cell not in slow)
        phase = (_FIRST_WRITE_PHASE - (writes[0].started - history.started)) % 1
        clock = replace(search.basis.clock, next_second=False, start_phase=phase)
        yield replace(search.basis, schedule=schedule, clock=clock)


def _may_need_new_timestamp(search: Search) -> bool:
    """Return True if the recovery in this run could end differently with the timestamp of the first attempt."""
    seen, traits = search.seen, search.traits
    faults = {hit.injection.fault for hit in seen.hits if hit.injection.fault.effect is not Effect.DELAY}
    if not faults or _only_repeats(search):
        return False
    if not search.conditions.firing.trusts_record or traits.sends_vary:
        return True
    # Only the server reads the clock, and the other faults lead to the same recoveries as these.
    return any(fault.name in LEADING or (fault.effect is Effect.FAIL and not fault.lasts) for fault in faults)


def _only_repeats(search: Search) -> bool:
    """Return True if the program only sent the same again, for which an equal timestamp does no harm."""
    seen, traits = search.seen, search.traits
    is_stamped_again = seen.exit.restarts and traits.sends_vary
    if traits.only_resends(seen) and not is_stamped_again:
        return True
    return traits.only_retries(seen) and (traits.only_appends or all(hit.is_without_effect for hit in seen.hits))


def _seconds_to_recover(failed: Statement, writes: list[Statement], seen: Observation) -> float:
    """Return the time that it would have taken with cold starts."""
    for write in writes:
        if write.number > failed.number and not write.error:
            return write.started - (failed.ended or 0.0) + (write.start - failed.start) * seen.exit.saved_seconds
    return 0.0


def next_second(search: Search) -> Iterator[Conditions]:
    """Repeat the run with its retries in a later second.

    A recovery can read the clock even if no write shows that.
    """
    seen, schedule = search.seen, search.seen.conditions.schedule
    has_waited = seen.conditions.clock.next_second and not any(
        hit.is_without_effect for hit in seen.history.skipped_waits
    )
    if has_waited or not search.passed or search.judgement.is_due_to_clock:
        return
    if search.conditions.clock.is_in_statements and not search.conditions.clock.next_second:
        return
    if seen.exit.restarts >= len(seen.hits) and search.is_resent:
        return  # a new process without a checkpoint does not know when the error came
    if any(hit.injection.fault.name in _RECOVERY_FAULTS for hit in seen.hits):
        if search.traits.only_retries(seen):
            schedule = _first_and_last(schedule)
        clock = replace(search.basis.clock, next_second=True, always_waits=True)
        conditions = replace(search.basis, schedule=schedule, clock=clock)
        yield conditions
        if _has_left_early(search):
            yield from _with_short_waits(search, conditions)


def _with_short_waits(search: Search, conditions: Conditions) -> Iterator[Conditions]:
    """Run the cells of a sweep one by one, and start the program so that the fault comes late in a second.

    In a sweep, each fault follows the wait of the one before. It then waits for almost a second, which a timeout of
    one second may not outlast. The first run of a cell shows when its fault comes.
    """
    is_sweep = len({cell.fault for cell in conditions.schedule}) == 1
    schedules = [(cell,) for cell in conditions.schedule] if is_sweep else [conditions.schedule]
    for schedule in schedules:
        alone = replace(conditions, schedule=schedule, clock=replace(conditions.clock, start_phase=None))
        yield alone
        for _ in range(2):
            if _has_left_early(search):
                seen = search.runs[-1]
                seconds_to_fault = seen.hits[0].statement.started - seen.history.started
                clock = replace(alone.clock, start_phase=(_LATE_FAULT_PHASE - seconds_to_fault) % 1)
                yield replace(alone, clock=clock)
        if _has_left_early(search) or not search.passed:
            return


def _has_left_early(search: Search) -> bool:
    return search.passed and search.runs[-1].history.has_left_early


def after_other_second(search: Search, other: Outcome) -> Outcome:
    """Take the other run, and blame the clock, if it is not right or has an additional exit."""
    seen, judgement = other
    if _could_not_wait(other):
        return search.outcome
    if not judgement.passed or set(seen.history.exits) > set(search.seen.history.exits):
        return seen, replace(judgement, is_due_to_clock=True)
    return search.outcome


def lesson_of_other_second(search: Search, other: Outcome) -> Lesson:
    """Add a gap if the program has not outlasted even a short wait, twice in a row."""
    is_second_short_wait = all(seen.conditions.clock.start_phase is not None for seen in (search.runs[-1], other[0]))
    if not (is_second_short_wait and _has_left_early(search) and _could_not_wait(other)):
        return Lesson()
    why = (
        "The program times out in less than a second, so verify could not move its recovery into a later second. "
        "That matters if it uses the time, as in a query id."
    )
    return Lesson(gap=Cause("short-timeout", why, "Raise the client's timeout to two seconds for the verification."))


def _could_not_wait(outcome: Outcome) -> bool:
    """Return True if the program timed out before the next second, and no wrong rows came of that."""
    seen, judgement = outcome
    return seen.history.has_left_early and not judgement.is_wrong


def _first_and_last(schedule: Schedule) -> Schedule:
    """Keep the first and the last cell of each fault and shape."""
    ends: set[Injection] = set()
    for cells in (schedule, schedule[::-1]):
        ends.update({(cell.fault, cell.shape, cell.table): cell for cell in cells}.values())
    return tuple(cell for cell in schedule if cell in ends)
