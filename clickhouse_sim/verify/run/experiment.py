"""Judge one schedule. The program runs again where the order of rows, its server, lag or patience can matter."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import (
    MOST_MUTATED_PARTS,
    Conditions,
    Injection,
    Place,
    Reversal,
    Schedule,
    Staleness,
)
from clickhouse_sim.verify.history.statements import NO_RESPONSE, Statement
from clickhouse_sim.verify.oracle.comparison import Keys
from clickhouse_sim.verify.oracle.judgement import Judgement, inconclusive, judge_fault
from clickhouse_sim.verify.oracle.keys import attempt_columns
from clickhouse_sim.verify.oracle.limits import ended_lag
from clickhouse_sim.verify.plan.equivalence import Evidence, Shortcuts
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.run.daemon import retries
from clickhouse_sim.verify.run.time_limit import TimeLimit

Outcome = tuple[Observation, Judgement]

_FIRST_WRITE_PHASE = 0.2  # the timestamp is taken shortly before, and must be in the same second
# One for each state that a recovery can find. To wait at all faults would add a second to every cell.
_RECOVERY_FAULTS = (
    "lost-request",
    "lost-response",
    "late-request",
    "session-lost-after-commit",
    "kill-program-before-insert",
)
_HIDDEN_BY_TIMEOUT = (
    "The program times out in less than a second, so its retries may all have come within one. If they use the "
    "time, as in a query id, raise the client's timeout to two seconds."
)
_SHORT_TIMEOUT = inconclusive(
    "short-timeout",
    "The program's writes vary between runs, and it times out in less than a second. Its retry came too soon to show "
    "whether it takes a new timestamp.",
    "Raise the client's timeout to two seconds for the verification.",
)


@dataclass(frozen=True, slots=True)
class Patience:
    """What earlier runs have shown about the waits that the program needs.

    A daemon that was stopped before a retry gets more time in a second run. If it uses that time, `backoff` gives it
    to all later runs. If not, this is tried once for each shape, in a run that passes and in one that does not.

    Likewise, a daemon may resume after its retry. `lingered` has the kinds of runs that were repeated to see that.
    If it did resume, it `lingers` in all later runs.

    A fault `always_waits` for the next second, unless the program only appends rows and only retries after an error.
    """

    backoff: float = 0.0
    waited_in_vain: frozenset[tuple[bool, str]] = frozenset()
    always_waits: bool = False
    lingers: bool = False
    lingered: frozenset[tuple[bool, bool, bool, str]] = frozenset()


@dataclass(slots=True)
class Experiment:
    """`given` are the keys of `--key`, and `keys` all columns to compare. `outcome` updates the last fields.

    It raises OutOfTime at the `limit`, but not while wrong rows are `under_examination`: they must be reported.
    `is_resent` says whether all runs of the last outcome were right, and as `Evidence.is_resent` requires.
    """

    observe: Callable[[Conditions, TimeLimit | None], Observation]
    conditions: Conditions
    clean: Observation
    given: Keys
    keys: Keys
    longest_backoff: float
    evidence: Evidence
    shortcuts: Shortcuts
    patience: Patience
    limit: TimeLimit | None = None
    under_examination: bool = False
    is_resent: bool = False
    notes: list[str] = field(default_factory=list)
    no_failover: str = ""
    ended_lag: Cause | None = None

    def outcome(self, schedule: Schedule) -> Outcome:
        """A query that fails only in the form that verify gave it is a gap, and not the program's mistake."""
        self.is_resent = True
        seen, judgement = self._in_each_order(schedule)
        for repeat in (self._within_one_second, self._in_next_second):
            if judgement.passed and (other := repeat(seen)) and _ends_worse(other, seen):
                return other[0], replace(other[1], is_due_to_clock=True)
        if not (refused := seen.history.refused_rewrite()):
            return seen, judgement
        others = tuple(cell for cell in schedule if not cell.fault.changes_result)
        plain, as_written = self._judge(replace(seen.conditions, schedule=others, reversal=Reversal.NONE))
        if any(statement.error == refused.error for statement in plain.history.statements):
            return seen, judgement
        if as_written.verdict.exit_code == 1:
            return plain, as_written
        why = f"verify could not reorder or shorten the result of {refused.label}: that gave {refused.error}."
        return seen, inconclusive("not-fired", why, "Simplify the query, or check it by hand and accept the gap.")

    def _within_one_second(self, seen: Observation) -> Outcome | None:
        """Repeat a right run without waits, if its retry may need a new timestamp."""
        if not self.conditions.next_second:
            return None
        history = seen.history
        first_write = next((statement for statement in history.statements if not statement.is_read), None)
        if first_write is None or all(hit.injection.fault.effect is Effect.DELAY for hit in seen.hits):
            return None
        is_harmless = self.evidence.only_appends or all(hit.is_without_effect for hit in seen.hits)
        if is_harmless and self.evidence.only_retries(seen):
            return None
        startup = first_write.started - history.started
        if startup > 1 and seen.exit.restarts >= len(seen.hits):
            return None
        start_phase = (_FIRST_WRITE_PHASE - startup) % 1
        return self._run(replace(seen.conditions, next_second=False, start_phase=start_phase))

    def _in_next_second(self, seen: Observation) -> Outcome | None:
        """Repeat a right run with all waits. A recovery can read the clock even if no write shows that."""
        has_waited = seen.conditions.next_second and not seen.history.has_skipped_wait
        if has_waited or not any(hit.injection.fault.name in _RECOVERY_FAULTS for hit in seen.hits):
            return None
        schedule = seen.conditions.schedule
        if self.evidence.only_retries(seen):
            schedule = _first_and_last(schedule)
        later, judgement = self._run(replace(seen.conditions, schedule=schedule, next_second=True, always_waits=True))
        if later.history.has_left_early and judgement.verdict.exit_code != 1:
            self.notes.append(_HIDDEN_BY_TIMEOUT)
            return None
        return later, judgement

    def _in_each_order(self, schedule: Schedule) -> Outcome:
        """Try each order of rows that can change the result, or that shows whether the order is the cause."""
        seen, judgement = self._with_abandoned_requests(replace(self.conditions, schedule=schedule))
        if judgement.passed and len(schedule) == 1 and _restarts_after_a_read(seen):
            reordered, in_reverse = self._judge(replace(seen.conditions, reversal=Reversal.BEFORE_FAULT))
            if in_reverse.verdict.exit_code == 1 or reordered.history.refused_rewrite():
                return reordered, replace(in_reverse, is_due_to_order=True)
        if judgement.verdict.exit_code != 1 or judgement.is_due_to_lag or not seen.history.reordered():
            return seen, judgement
        ordered, in_order = self._judge(replace(seen.conditions, reversal=Reversal.NONE))
        if in_order.verdict.exit_code == 1:
            return ordered, in_order
        return seen, replace(judgement, is_due_to_order=True)

    def _with_abandoned_requests(self, conditions: Conditions) -> Outcome:
        """Vary what follows if the program gives up on a running request, and return the worst run.

        The program continues on that server, which alone has the query id and the session, or on the next one. A late
        request is executed after its retry, or right after the last other statement before that. See also
        `_other_ends`.
        """
        if all(cell.is_lag for cell in conditions.schedule):
            return _worst(self._with_each_lag(conditions))
        seen, _ = worst = self._with_lag(conditions)
        if self.is_resent and self.shortcuts.same_server:
            return worst
        other_ends = list(_other_ends(seen, conditions))
        running = {hit.injection for hit in seen.hits if hit.injection.fault.outlasts_client}
        if (
            worst[1].verdict.exit_code != 1
            and seen.history.could_fail_over
            and running.difference(seen.history.outwaited)
        ):
            conditions = replace(conditions, leaves_requests=True)
            seen, _ = moved = self._with_lag(conditions)
            worst = max(worst, moved, key=_rank)
        conditions = replace(
            conditions, kills_requests=any(statement.facts.kills for statement in seen.history.statements)
        )
        for varied in [replace(conditions, ends_after=ends) for ends in _earlier_ends(seen)] + other_ends:
            if worst[1].verdict.exit_code != 1:
                worst = max(worst, self._with_lag(varied), key=_rank)
        seen, judgement = worst
        if judgement.passed:  # further runs start from its conditions, and need a late request that is executed
            seen = replace(seen, conditions=replace(seen.conditions, drops_requests=False))
        return seen, judgement

    def _with_each_lag(self, conditions: Conditions) -> Iterator[Outcome]:
        """Yield the runs of the fault `lag`: all writes late in each placement, then each write alone.

        Placements in which the same reads miss a write share its run.
        """
        partial: dict[object, Conditions] = {}
        for seen, judgement in self._in_each_placement(conditions):
            yield seen, judgement
            placement = seen.conditions
            placed = replace(conditions, isolated=placement.isolated, isolates_later=placement.isolates_later)
            for number in seen.history.late_writes():
                partial.setdefault((number, _reads_without(number, seen)), replace(placed, late_write=number))
        yield from map(self._with_lag, partial.values())

    def _in_each_placement(self, conditions: Conditions) -> Iterator[Outcome]:
        """On Cloud, also give each reader a server that earlier connections have not brought up to date.

        If it reads stale rows there, let later connections follow it: they may be what corrects its result.
        """
        yield self._with_lag(conditions)
        history = self.clean.history
        if not conditions.fails_over or len({statement.connection for statement in history.statements}) < 2:
            return
        for connection in history.reading_connections():
            before = tuple(statement.shape for statement in history.statements[: connection - 1])
            seen, judgement = self._with_lag(replace(conditions, isolated=before))
            yield seen, judgement
            statements = seen.history.statements
            if any(read.stale for read in statements) and any(later.connection > connection for later in statements):
                yield self._with_lag(replace(conditions, isolated=before, isolates_later=True))

    def _with_lag(self, conditions: Conditions) -> Outcome:
        """Try each degree of lag that can change the result. Lag can cause a failure, but it can also hide one."""
        has_lag = any(cell.is_lag for cell in conditions.schedule)
        seen, judgement = self._with_linger(conditions, Staleness.ALL_WRITES if has_lag else Staleness.LAST_WRITE)
        if judgement.passed and not has_lag and _may_read_older_writes(seen):
            seen, judgement = self._with_linger(conditions, Staleness.ALL_WRITES)
        if judgement.passed and seen.history.meets_unfinished_mutation():
            seen, judgement = self._with_half_done_mutations((seen, judgement))
        if judgement.passed and seen.history.has_remote_change:  # executing it may have ended that replica's lag
            local = self._with_lag(replace(conditions, initiator_executes=True))
            if not local[1].passed:
                return local
        if not seen.history.may_be_stale() or (judgement.passed and not (seen.hits or seen.history.exits)):
            return seen, judgement
        fresh, without_lag = self._with_linger(conditions, Staleness.NONE)
        if without_lag.verdict.severity >= max(1, judgement.verdict.severity):
            return fresh, without_lag
        if judgement.gap == "added-rows":  # a record of the fault would also be there without lag
            judgement = replace(judgement, verdict=Verdict.WRONG, gap="")
        return seen, replace(judgement, is_due_to_lag=not (judgement.passed and fresh.history.exits))

    def _with_half_done_mutations(self, worst: Outcome) -> Outcome:
        """Let each part be the first that the unfinished mutations change, and the last."""
        conditions = worst[0].conditions
        seen, _ = first = self._judge(replace(conditions, mutated_part=1))
        worst = max(worst, first, key=_rank)
        parts = min(MOST_MUTATED_PARTS, max((write.mutated_parts for write in seen.history.statements), default=0))
        lasts = range(-parts, 0) if parts > 2 else ()
        for number in (*range(2, parts + 1), *lasts):
            if worst[1].passed:
                worst = max(worst, self._judge(replace(conditions, mutated_part=number)), key=_rank)
        return worst

    def _with_linger(self, conditions: Conditions, staleness: Staleness) -> Outcome:
        """Check that a daemon had finished when it was stopped, once for each shape and kind of failure."""
        seen, judgement = self._with_backoff(replace(conditions, staleness=staleness, lingers=self.patience.lingers))
        if not (seen.exit.stopped_at and seen.hits) or seen.exit.timed_out_at or judgement.gap:
            return seen, judgement
        kinds = {
            (judgement.passed, bool(seen.exit.restarts), hit.statement.error == NO_RESPONSE, hit.statement.shape)
            for hit in seen.hits
        }
        if self.patience.lingers or kinds <= self.patience.lingered:
            return seen, judgement
        self.patience = replace(self.patience, lingered=self.patience.lingered | kinds)
        longer, later = self._judge(replace(seen.conditions, backoff=self.patience.backoff, lingers=True))
        if later.verdict is judgement.verdict and _data_inserts(longer) <= _data_inserts(seen):
            return seen, judgement
        self.patience = replace(self.patience, lingers=True)
        return longer, later

    def _with_backoff(self, conditions: Conditions) -> Outcome:
        usual = self.patience
        seen, judgement = self._judge(replace(conditions, backoff=usual.backoff))
        passed = judgement.passed
        if usual.backoff or {(passed, failed.shape) for failed in _not_retried(seen)} <= usual.waited_in_vain:
            return seen, judgement
        self.patience = replace(usual, backoff=self.longest_backoff)
        longer, later = self._with_backoff(conditions)
        abandoned = _not_retried(longer)
        if len(abandoned) >= len(_not_retried(seen)) and later.passed == passed:
            self.notes.append(f"The daemon did not retry within {self.longest_backoff:.0f} s: {abandoned[0].text}")
            in_vain = {(passed, failed.shape) for failed in abandoned}
            self.patience = replace(usual, waited_in_vain=usual.waited_in_vain | in_vain)
        return longer, later

    def _judge(self, conditions: Conditions) -> Outcome:
        """Do not wait for the next second as long as the runs show that it cannot matter."""
        if self.shortcuts.same_second and conditions.next_second:
            seen, judgement = self._run(replace(conditions, next_second=False))
            if self.is_resent:
                return replace(seen, conditions=conditions), judgement
            self.shortcuts = replace(self.shortcuts, same_second=False)
            if judgement.verdict.exit_code == 1:
                return seen, judgement
        seen, judgement = self._run(replace(conditions, always_waits=self.patience.always_waits))
        if judgement.passed and seen.history.has_skipped_wait and not self.evidence.only_retries(seen):
            self.patience = replace(self.patience, always_waits=True)
            seen, judgement = self._run(replace(conditions, always_waits=True))
        if judgement.passed and seen.history.has_left_early:  # a timeout of one second is rarely too short
            seen, judgement = self._run(seen.conditions)
        return self._without_wait(seen, judgement) if seen.history.has_left_early else (seen, judgement)

    def _without_wait(self, seen: Observation, judgement: Judgement) -> Outcome:
        """Let the fault reach a program that timed out during its wait. The retry may be equal only by chance."""
        hurried, at_once = self._run(replace(seen.conditions, next_second=False))
        if at_once.passed and not self.evidence.has_fixed_ids(hurried):
            at_once = _SHORT_TIMEOUT
        if 1 in (judgement.verdict.exit_code, at_once.verdict.exit_code):
            self.notes.append(
                "The program timed out while a fault waited for the next second. If a finding does not repeat, "
                "raise the client's timeout to two seconds."
            )
        self.is_resent = False
        return max((replace(hurried, conditions=seen.conditions), at_once), (seen, judgement), key=_rank)

    def _run(self, conditions: Conditions, repeats: int = 2) -> Outcome:
        seen = self.observe(conditions, None if self.under_examination else self.limit)
        self.no_failover = self.no_failover or seen.history.no_failover
        self.ended_lag = self.ended_lag or ended_lag(seen)
        judgement = judge_fault(seen, self.clean, self._compared_columns(seen))
        if seen.history.unseen and judgement.verdict.exit_code != 1:
            if repeats:  # the machine may have been busy
                return self._run(conditions, repeats - 1)
            why = f"The program timed out before the fault at {seen.history.unseen.place} could reach it."
            judgement = inconclusive("short-timeout", why, "Raise the client's timeout, or use a less busy machine.")
        self.under_examination |= judgement.verdict.exit_code == 1
        self.is_resent = self.is_resent and judgement.passed and self.evidence.is_resent(seen)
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


def _first_and_last(schedule: Schedule) -> Schedule:
    """Keep the first and the last cell of each fault and shape."""
    ends: set[Injection] = set()
    for cells in (schedule, schedule[::-1]):
        ends.update({(cell.fault, cell.shape, cell.table): cell for cell in cells}.values())
    return tuple(cell for cell in schedule if cell in ends)


def _ends_worse(outcome: Outcome, right: Observation) -> bool:
    seen, judgement = outcome
    return not judgement.passed or set(seen.history.exits) > set(right.history.exits)


def _other_ends(seen: Observation, conditions: Conditions) -> Iterator[Conditions]:
    """Let a late request commit although the program kills it, and fail although the program saw it running."""
    late = [hit.statement for hit in seen.hits if hit.injection.fault.is_late]
    if late and any(sent.facts.kills and not sent.facts.kills_without_waiting for sent in seen.history.statements):
        yield replace(conditions, kills_requests=True)
    if any(statement.is_noticed for statement in late):
        yield replace(conditions, drops_requests=True)


def _earlier_ends(seen: Observation) -> list[dict[Place, int]]:
    """End each late request after its last overtaker and, if the program loops, after the first round."""
    overtaken = {hit.injection.place: hit.statement.overtakers for hit in seen.hits if hit.statement.overtakers}
    last = {place: len(shapes) for place, shapes in overtaken.items()}
    first_round = {place: max(map(shapes.index, shapes)) + 1 for place, shapes in overtaken.items()}
    if first_round != last:
        return [last, first_round]
    return [last] if last else []


def _worst(outcomes: Iterator[Outcome]) -> Outcome:
    """Stop at the first failure."""
    worst = next(outcomes)
    while worst[1].verdict.exit_code != 1 and (outcome := next(outcomes, None)):
        worst = max(worst, outcome, key=_rank)
    return worst


def _reads_without(write_number: int, seen: Observation) -> frozenset[tuple[str, bool]]:
    """Return the shape of each read that missed a write, and whether it ran on that write's server."""
    return frozenset(
        (read.shape, read.replica == write.replica)
        for read in seen.history.statements
        for writes in read.stale.values()
        for write in writes
        if write_number in write.write_numbers.values()
    )


def _rank(outcome: Outcome) -> tuple[int, int, int]:
    """Of two right runs, that with more restarts and repetitions decides fewer cells."""
    seen, judgement = outcome
    return judgement.verdict.severity, len(seen.history.exits), len(seen.history.repeated)


def _restarts_after_a_read(seen: Observation) -> bool:
    """Return True if the program may have resumed from a position in a result."""
    earlier = seen.history.statements[: seen.hits[0].statement.number - 1] if seen.hits else []
    return seen.exit.restarts > 0 and any(statement.is_read and statement.reads for statement in earlier)


def _may_read_older_writes(seen: Observation) -> bool:
    """Return True if a statement read a table after the fault, so that more lag could change the result."""
    if seen.history.uses_one_server() and all(
        hit.injection.fault.effect is not Effect.LOSE_DISK for hit in seen.hits
    ):
        return False
    statements = seen.history.statements
    first = seen.hits[0].statement.number if seen.hits else len(statements)
    return sum(not each.is_read for each in statements[:first]) > 1 and any(each.reads for each in statements[first:])


def _data_inserts(seen: Observation) -> int:
    """Count the inserts into compared tables. One that was deduplicated here may not be after another fault."""
    return sum(not seen.tables_written([attempt]).isdisjoint(seen.tables.contents) for attempt in seen.attempts)


def _not_retried(seen: Observation) -> list[Statement]:
    """Return the failed statements for which a daemon may have been backing off when it was stopped."""
    if seen.exit.timed_out_at or not seen.exit.stopped_at:
        return []
    unretried = (failed for failed, retry in retries(seen.history.statements) if retry is None)
    return [failed for failed in unretried if failed.ended and failed.ended < seen.exit.stopped_at]
