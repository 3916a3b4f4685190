"""Judge one schedule. The program runs again where more lag, no lag or more patience can change the result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Conditions, Reversal, Schedule, Staleness
from clickhouse_sim.verify.oracle.comparison import Keys
from clickhouse_sim.verify.oracle.judgement import Judgement, judge_fault
from clickhouse_sim.verify.oracle.keys import attempt_columns
from clickhouse_sim.verify.run.daemon import retries

Outcome = tuple[Observation, Judgement]


@dataclass(frozen=True, slots=True)
class Patience:
    """What earlier runs have shown about the backoff of a daemon.

    A daemon that was stopped before a retry gets more time in a second run. If it uses that time, `backoff` gives it
    to all later runs. If not, this is tried only once among the runs that pass and once among the others.
    """

    backoff: float = 0.0
    waited_in_vain: frozenset[bool] = frozenset()


@dataclass(slots=True)
class Experiment:
    """`given` are the keys of `--key`, and `keys` all columns to compare. `outcome` updates the last three fields."""

    observe: Callable[[Conditions], Observation]
    conditions: Conditions
    clean: Observation
    given: Keys
    keys: Keys
    longest_backoff: float
    patience: Patience
    notes: list[str] = field(default_factory=list)
    no_failover: str = ""

    def outcome(self, schedule: Schedule) -> Outcome:
        """Try each order of rows that can change the result, or that shows whether the order is the cause."""
        seen, judgement = self._with_lag(schedule)
        if judgement.passed and len(schedule) == 1 and _restarts_after_a_read(seen):
            reordered, in_reverse = self._with_order(seen, Reversal.BEFORE_FAULT)
            if in_reverse.verdict.exit_code == 1:
                return reordered, replace(in_reverse, is_due_to_order=True)
        if judgement.verdict.exit_code != 1 or judgement.is_due_to_lag or not seen.history.reordered():
            return seen, judgement
        ordered, in_order = self._with_order(seen, Reversal.NONE)
        if in_order.verdict.exit_code == 1:
            return ordered, in_order
        return seen, replace(judgement, is_due_to_order=True)

    def _with_order(self, seen: Observation, reversal: Reversal) -> Outcome:
        again = self.observe(replace(seen.conditions, reversal=reversal))
        return again, judge_fault(again, self.clean, self._compared_columns(again))

    def _with_lag(self, schedule: Schedule) -> Outcome:
        """Try each degree of lag that can change the result. Lag can cause a failure, but it can also hide one."""
        has_lag = any(each.is_lag for each in schedule)
        seen, judgement = self._run(schedule, Staleness.ALL_WRITES if has_lag else Staleness.LAST_WRITE)
        if judgement.passed and not has_lag and _may_read_older_writes(seen):
            seen, judgement = self._run(schedule, Staleness.ALL_WRITES)
        if not seen.history.may_be_stale() or (judgement.passed and not (seen.hits or seen.history.exits)):
            return seen, judgement
        fresh, without_lag = self._run(schedule, Staleness.NONE)
        if without_lag.verdict.severity >= max(1, judgement.verdict.severity):
            return fresh, without_lag
        return seen, replace(judgement, is_due_to_lag=not (judgement.passed and fresh.history.exits))

    def _run(self, schedule: Schedule, staleness: Staleness) -> Outcome:
        usual = self.patience
        seen = self.observe(replace(self.conditions, schedule=schedule, staleness=staleness, backoff=usual.backoff))
        self.no_failover = self.no_failover or seen.history.no_failover
        judgement = judge_fault(seen, self.clean, self._compared_columns(seen))
        passed = judgement.passed
        if usual.backoff or passed in usual.waited_in_vain or not _may_be_backing_off(seen):
            return seen, judgement
        self.patience = replace(usual, backoff=self.longest_backoff)
        seen, judgement = self._run(schedule, staleness)
        if _may_be_backing_off(seen) and judgement.passed == passed:
            self.notes.append(f"The daemon did not repeat a failed statement within {self.longest_backoff:.0f} s.")
            self.patience = replace(usual, waited_in_vain=usual.waited_in_vain | {passed})
        return seen, judgement

    def _compared_columns(self, seen: Observation) -> Keys:
        """Return the columns to compare in this run, and note those that are left out."""
        compared = dict(self.keys)
        for table, column in attempt_columns(self.given, self.keys, self.clean, seen):
            compared[table] = tuple(name for name in compared[table] if name != column)
            self.notes.append(
                f"`{column}` of {table} got new values after a fault and was not compared in those runs. "
                "If it must not change, add it to --key."
            )
        return compared


def _restarts_after_a_read(seen: Observation) -> bool:
    """Return True if the program may have resumed from a position in a result."""
    earlier = seen.history.statements[: seen.hits[0].statement.number - 1] if seen.hits else []
    return seen.exit.restarts > 0 and any(statement.is_read and statement.reads for statement in earlier)


def _may_read_older_writes(seen: Observation) -> bool:
    """Return True if a statement read a table after the fault, so that more lag could change the result."""
    statements = seen.history.statements
    first = seen.hits[0].statement.number if seen.hits else len(statements)
    return sum(not each.is_read for each in statements[:first]) > 1 and any(each.reads for each in statements[first:])


def _may_be_backing_off(seen: Observation) -> bool:
    is_open = (ended < seen.exit.stopped_at and retry is None for ended, retry in retries(seen.history.statements))
    return not seen.exit.never_reached and any(is_open)
