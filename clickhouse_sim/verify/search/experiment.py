"""Judge one schedule: run it, and then the variants that its runs call for."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.conditions import Conditions, Staleness
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection, Schedule
from clickhouse_sim.verify.judge.gaps.limits import ended_lag
from clickhouse_sim.verify.judge.judgement import NOT_FIRED, Judgement, inconclusive, judge_fault
from clickhouse_sim.verify.judge.releases import EarlierReleases, unusable
from clickhouse_sim.verify.judge.tables.comparison import Keys
from clickhouse_sim.verify.judge.tables.keys import attempt_columns
from clickhouse_sim.verify.options.errors import BadOptions, Refused
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.search.time_limit import TimeLimit
from clickhouse_sim.verify.search.variants import redelivery
from clickhouse_sim.verify.search.variants.knowledge import Knowledge, Lesson, Outcome, Patience, Search
from clickhouse_sim.verify.search.variants.variants import BUSY, DAEMON, OTHERS, VARIANTS, Variant, up_to

_RUNS_BY_COUNT = 4  # some faults need luck, such as a batch with two partitions
_NOT_TESTED = (
    NOT_FIRED.gap,
    "short-timeout",
)  # a fault in an asynchronous flush has no place in a synchronous insert


class Superseded(Exception):
    """Another job has shown what the run of a variant would."""


@dataclass(slots=True)
class Experiment:
    """`given` are the keys of `--key`, and `keys` all columns to compare. `outcome` updates the last fields.

    It raises OutOfTime at the `limit`, but not while wrong rows are `under_examination`: they must be reported.
    `on_recheck` takes a right run before a variant that takes long and rarely changes its reactions. `judge_serially`
    judges a run in which the client of that cell acts too.
    """

    observe: Callable[[Conditions, TimeLimit | None], Observation]
    conditions: Conditions
    known: Knowledge
    given: Keys
    keys: Keys
    limit: TimeLimit | None = None
    on_recheck: Callable[[Observation], None] = lambda seen: None
    judge_serially: Callable[[Observation, Injection], Judgement] = lambda seen, cell: NOT_FIRED
    under_examination: bool = False
    no_failover: str = ""
    ended_lag: Cause | None = None
    _right_runs: list[Observation] = field(default_factory=list, init=False)  # of the current schedule

    def outcome(self, schedule: Schedule, *, is_probe: bool = False) -> Outcome:
        """Run a schedule with its variants, and return the run that decides, with its judgement.

        A probe gets only the variants that let the program finish its reaction.
        """
        self._right_runs = []
        seen, judgement = self._outcome(schedule, is_probe=is_probe)
        has_finding = self.limit and self.limit.has_finding  # then no release can pass
        if judgement.passed and self.known.releases and not has_finding:
            for right in self._right_runs:
                self._try_oldest_release(self.known.releases, right, seen)
        return seen, judgement

    def _try_oldest_release(self, releases: EarlierReleases, right: Observation, deciding: Observation) -> None:
        """Repeat a right run with the oldest defaults if it has relied on a later one, and learn how that ends."""
        known = self.known
        patience = known.patience.merged(known.of_others())
        if patience.release_gap or not (reliances := releases.untested(right, patience.reliances)):
            return
        self.on_recheck(deciding)
        # Nothing else that those runs show is true of the current release, so a copy makes them.
        earlier = replace(self, known=replace(known, notes=[], gaps=[]), on_recheck=lambda seen: None)
        try:
            seen, judgement = earlier._search(releases.conditions(right, reliances), up_to("long-backoff"))
        except Refused:
            raise
        except BadOptions as problem:
            known.learn(Lesson(Patience(release_gap=unusable(problem))))
            return
        if judgement.gap in _NOT_TESTED:  # another run with that reliance decides
            return
        gap = releases.gap(right, seen, judgement)
        known.learn(Lesson(Patience(reliances=frozenset(reliances), release_gap=gap)))

    def _outcome(self, schedule: Schedule, *, is_probe: bool) -> Outcome:
        staleness = Staleness.ALL_WRITES if any(cell.is_lag for cell in schedule) else Staleness.LAST_WRITE
        conditions = replace(
            self.conditions, schedule=schedule, lag=replace(self.conditions.lag, staleness=staleness)
        )
        # A lost response shows once what the clock does to a retry. A restart or a timeout is not a plain retry.
        faults = {cell.fault for cell in schedule}
        if any(
            fault.name == "lost-response" or fault.ends_program or fault.effect is Effect.DELAY for fault in faults
        ):
            conditions = replace(conditions, clock=replace(conditions.clock, fixed_tokens=frozenset()))
        if conditions.is_long:  # it is too long to repeat for lack of a wait
            conditions = replace(
                conditions,
                clock=replace(conditions.clock, always_waits=True),
                process=replace(conditions.process, backoff=self.known.longest_backoff),
            )
        if all(fault.adds_client for fault in faults):  # nothing fails, so the other variants have no reason
            return self._search(conditions, up_to(OTHERS))
        if not is_probe:
            return self._search_until_fired(conditions)
        firing = replace(conditions.firing, is_probe=True)
        clock = replace(conditions.clock, next_second=self.known.traits.sends_vary)
        return self._search(replace(conditions, firing=firing, clock=clock), up_to(DAEMON))

    def _search_until_fired(self, conditions: Conditions) -> Outcome:
        """Search, and if the batch of the first fault has not occurred, let it hit the insert with the same number.

        A consumer of several partitions forms other batches in each run, although the two runs without faults may
        agree by chance. If they sent [1, 2] and [3, 4], a run that sends [3, 4] and [2, 1] has no insert 1.
        """
        outcome = self._search(conditions, VARIANTS)
        for _ in range(_RUNS_BY_COUNT):
            seen, judgement = outcome
            if judgement.gap != NOT_FIRED.gap or not _lacks_batch(seen, conditions.schedule[0]):
                break
            firing = replace(conditions.firing, counts_inserts=True)
            counted = self._search(replace(conditions, firing=firing), VARIANTS)
            if counted[1].is_wrong or _has_hit_same_loop(counted[0]):
                outcome = counted
        return outcome

    def _search(self, conditions: Conditions, variants: Sequence[Variant]) -> Outcome:
        """Run with the conditions, and then with each variant that the runs so far call for."""
        known = self.known
        seen, judgement = self._run(conditions)
        search = Search(known.clean, known.traits, known.longest_backoff, conditions, seen, judgement, [seen])
        for variant in variants:
            if search.judgement.is_wrong and not variant.explains:
                continue
            if conditions.is_long and search.passed and variant.name != BUSY:
                continue  # the short faults of its kind get the variants
            search.patience, search.patience_of_others = known.patience, known.of_others()
            for varied in variant.trigger(search):
                self._run_variant(search, variant, varied)
                if search.judgement.is_wrong:
                    break
        return search.outcome

    def _run_variant(self, search: Search, variant: Variant, conditions: Conditions) -> None:
        """Make one run of a variant, and apply all its effects on the search and on what is known."""
        known = self.known
        known.learn(Lesson(variant.needs(search)))
        if is_superseded := variant.is_superseded:
            known.is_superseded = lambda: is_superseded(search, known.of_others())  # `_run` clears it
        if variant.is_recheck and search.passed and not search.conditions.variant:
            self.on_recheck(search.seen)
        try:
            other = self._search(replace(conditions, variant=variant.name), up_to(variant.within))
        except Superseded:
            return
        known.learn(variant.learns(search, other))
        search.seen, search.judgement = variant.decides(search, other)
        search.runs.append(other[0])

    def _run(self, conditions: Conditions) -> Outcome:
        patience = self.known.patience
        conditions = replace(
            conditions,
            clock=replace(conditions.clock, always_waits=conditions.clock.always_waits or patience.always_waits),
            process=replace(
                conditions.process,
                lingers=conditions.process.lingers or patience.lingers,
                backoff=max(conditions.process.backoff, patience.backoff),
            ),
        )
        conditions = redelivery.with_wait(conditions, patience.merged(self.known.of_others()))
        try:
            seen = self.observe(conditions, None if self.under_examination else self.limit)
        finally:
            self.known.is_superseded = None
        self.no_failover = self.no_failover or seen.history.no_failover
        self.ended_lag = self.ended_lag or ended_lag(seen)
        if (cell := conditions.other_client) and any(hit.injection == cell for hit in seen.hits):
            judgement = self.judge_serially(seen, cell)
        else:
            judgement = judge_fault(seen, self.known.clean, self._compared_columns(seen))
        if seen.history.unseen and not judgement.is_wrong:
            why = f"The program timed out before the fault at {seen.history.unseen.place} could reach it."
            judgement = inconclusive("short-timeout", why, "Raise the client's timeout, or use a less busy machine.")
        self.under_examination |= judgement.is_wrong
        if judgement.passed:
            self._right_runs.append(seen)
        self.known.learn(redelivery.lesson_of_run((seen, judgement)))
        return seen, judgement

    def _compared_columns(self, seen: Observation) -> Keys:
        """Return the columns to compare in this run, and note those that are left out."""
        compared = dict(self.keys)
        for table, column in attempt_columns(self.given, self.keys, self.known.clean, seen):
            compared[table] = tuple(name for name in compared[table] if name != column)
            note = (
                f"`{column}` of {table} got new values after a fault and was not compared in those runs. "
                "If it must not change, add it to --key."
            )
            self.known.learn(Lesson(note=note))
        return compared


def _lacks_batch(seen: Observation, cell: Injection) -> bool:
    """Return True if the cell is at an insert whose rows the run has not sent together."""
    return bool(cell.position) and all(sent.usual_number != cell.statement for sent in seen.history.statements)


def _has_hit_same_loop(seen: Observation) -> bool:
    """Return True if the first fault has fired at an insert with the shape and table of its cell."""
    if not (seen.hits and (attempt := seen.hits[0].attempt)):
        return False
    hit = seen.hits[0]
    return (hit.statement.shape, attempt.table) == (hit.injection.shape, hit.injection.table)
