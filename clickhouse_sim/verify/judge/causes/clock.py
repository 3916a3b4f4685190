"""Explain a run that ended worse when its retries came in another second.

That alone does not prove that the program reads a clock. A wait also changes which replica is behind and which thread
is first, and a program can decide by chance.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import dropwhile

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.judge.causes.remedies import sentences
from clickhouse_sim.verify.judge.causes.stale_reads import stale_cause
from clickhouse_sim.verify.judge.gaps.clock_values import Clock
from clickhouse_sim.verify.report import Cause

_CLOCK_FUNCTIONS = frozenset(("now", "now64", "nowinblock", "current_timestamp", "utctimestamp", "utc_timestamp"))
_ONLY_DESCRIBE = ("changed-rows", "unexplained")
# The remedy for a block id already covers values from the clock.
_ABOUT_IDS = (
    "changed-token",
    "changed-value",
    "changed-order",
    "changed-columns",
    "random-sharding-key",
    "changed-sharding-key",
    "deduplication-off",
    "id-not-found",
    "reused-token",
)


def with_timing(cause: Cause, seen: Observation) -> Cause:
    """Blame the clock if the run has sent the time. Otherwise add only what was seen."""
    follows_stale_read = _writes_after_stale_read(seen)
    if follows_stale_read and cause.kind in _ONLY_DESCRIBE:
        return stale_cause(seen)
    if seen.conditions.clock.next_second:
        why = "The run was right after an immediate retry, but not after one in the next second."
        advice = "Compute each value, name, id or condition that depends on the time once, and keep it on retries."
    else:
        why = "The run was right after a retry in the next second, but not after an immediate one."
        advice = "Where a name, id or version must differ between attempts, make it more precise than a second."
    timed = replace(cause, explanation=sentences(why, cause.explanation))
    if _sends_time(seen):
        return timed if cause.kind in _ABOUT_IDS else replace(timed, remedy=advice)
    return cause if follows_stale_read or seen.conditions.statements.is_concurrent else timed


def _writes_after_stale_read(seen: Observation) -> bool:
    """Return True if a write can have used a stale result. The program then needs no clock to end differently."""
    from_stale_read = dropwhile(lambda statement: not statement.stale, seen.history.statements)
    return any(not statement.is_read for statement in from_stale_read)


def _sends_time(seen: Observation) -> bool:
    """Return True if a statement asks for the time, or has the present time in its text, a setting or a column."""
    clock = Clock(seen.settled_at, seen.settled_at)
    for statement in seen.history.statements:
        if not _CLOCK_FUNCTIONS.isdisjoint(map(str.lower, statement.facts.functions)):
            return True
        if any(clock.is_current([text]) for text in (statement.sql, *statement.facts.settings.values())):
            return True
    return any(
        clock.is_current(values)
        for attempt in seen.attempts
        for values in ([attempt.token], *attempt.distinct.values())
    )
