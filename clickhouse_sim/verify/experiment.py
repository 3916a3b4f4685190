"""Find the verdict for one schedule. Where one run cannot show the cause, the program is run again."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.judging.judgement import Judgement, judge_fault, loss_after_faults
from clickhouse_sim.verify.judging.keys import attempt_columns
from clickhouse_sim.verify.judging.statement_causes import may_be_stale, stale_cause
from clickhouse_sim.verify.report import Verdict
from clickhouse_sim.verify.run.daemon import retries
from clickhouse_sim.verify.run.observation import Observation
from clickhouse_sim.verify.run.schedule import Conditions, Schedule, Staleness
from clickhouse_sim.verify.tables.comparison import Keys
from replica.api.commands import Mutate, RowSource

Outcome = tuple[Observation, Judgement]

_CHANGED_RETRY = ("changed-token", "changed-value", "changed-order", "changed-columns", "random-sharding-key")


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
    routing: str
    longest_backoff: float
    patience: Patience
    notes: list[str] = field(default_factory=list)
    no_failover: str = ""

    def outcome(self, schedule: Schedule) -> Outcome:
        """Try each degree of lag that can change the result. Lag can cause a failure, but it can also hide one."""
        has_lag = any(each.is_lag for each in schedule)
        seen, judgement = self._run(schedule, Staleness.ALL_WRITES if has_lag else Staleness.LAST_WRITE)
        if judgement.passed and not has_lag and _may_read_older_writes(seen):
            seen, judgement = self._run(schedule, Staleness.ALL_WRITES)
        if not may_be_stale(seen.history) or (judgement.passed and not seen.trial.faults.hits):
            return seen, judgement
        fresh = self._run(schedule, Staleness.NONE)
        if not fresh[1].passed and _severity(fresh[1]) >= _severity(judgement):
            return fresh
        return seen, _due_to_lag(seen, judgement)

    def _run(self, schedule: Schedule, staleness: Staleness) -> Outcome:
        usual = self.patience
        seen = self.observe(
            replace(
                self.conditions, schedule=schedule, staleness=staleness, routing=self.routing, backoff=usual.backoff
            )
        )
        self.no_failover = self.no_failover or seen.trial.faults.no_failover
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
        if self.given:
            for table, column in attempt_columns(self.given, self.keys, self.clean, seen, self._may_be_wrong(seen)):
                compared[table] = tuple(name for name in compared[table] if name != column)
                self.notes.append(
                    f"`{column}` of {table} got new values after a fault and was not compared in those runs. "
                    "If it must not change, add it to --key."
                )
        return compared

    def _may_be_wrong(self, seen: Observation) -> bool:
        """Return True if a new value may be the fault's damage, and not the number of an attempt."""
        hits = seen.trial.faults.hits
        if may_be_stale(seen.history) or any(isinstance(c, Mutate) for hit in hits for c in hit.statement.commands):
            return True
        statements = seen.history.statements
        last_insert = max((each.statement for each in seen.attempts), default=0)
        if any(
            (each.reads or each.local_reads) and (each.is_read or each.attempts) for each in statements[:last_insert]
        ):
            return True  # the value may be computed from what the program read
        is_failed = any(hit.injection.fault.effect is not Effect.DELAY for hit in hits)
        return is_failed and loss_after_faults(seen, self.clean) is not None


def _severity(judgement: Judgement) -> int:
    return 0 if judgement.passed else 1 if judgement.is_unfinished else 2 + (judgement.verdict.exit_code == 1)


def _due_to_lag(seen: Observation, judgement: Judgement) -> Judgement:
    if judgement.is_unfinished:
        return replace(judgement, is_due_to_lag=True)
    has_data = any(hit.attempt and hit.attempt.options.row_source is RowSource.DATA for hit in seen.trial.faults.hits)
    if has_data and judgement.kind in _CHANGED_RETRY:
        return judgement  # a retry that is deduplicated needs no fresh read
    verdict = {"changed-rows": Verdict.LOST}.get(judgement.kind, judgement.verdict)
    return replace(judgement, verdict=verdict, cause=stale_cause(seen)) if verdict.exit_code == 1 else judgement


def _may_read_older_writes(seen: Observation) -> bool:
    """Return True if a statement read a table after the fault, so that more lag could change the result."""
    statements = seen.history.statements
    first = seen.trial.faults.hits[0].statement.number if seen.trial.faults.hits else len(statements)
    return sum(not each.is_read for each in statements[:first]) > 1 and any(each.reads for each in statements[first:])


def _may_be_backing_off(seen: Observation) -> bool:
    is_open = (ended < seen.exit.stopped_at and retry is None for ended, retry in retries(seen.history.statements))
    return not seen.exit.never_reached and any(is_open)
