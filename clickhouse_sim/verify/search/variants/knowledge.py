"""The facts on which variants decide, and what a task learns from their runs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Schedule
from clickhouse_sim.verify.judge.gaps.clock_values import ClockValues
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.judge.releases import EarlierReleases, Reliance
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.search.plan.traits import Traits

Outcome = tuple[Observation, Judgement]


@dataclass(frozen=True, slots=True)
class Patience:
    """The waits that all later runs get, because an earlier one needed them. See `Conditions`.

    `waited_in_vain` and `lingered` are the kinds of runs in which a daemon did not use more time.
    `cold_restarts` identifies those of the variant `cold-start`. `late_rows` is the longest time after
    which a source has delivered rows to a daemon that seemed to have finished.

    `reliances` have been tested with the oldest release's defaults, and `release_gap` is the first that did not hold.
    The two travel together, so that a task that is cancelled or confirmed cannot keep one and lose the other.
    """

    always_waits: bool = False
    backoff: float = 0.0
    lingers: bool = False
    waited_in_vain: frozenset[object] = frozenset()
    lingered: frozenset[object] = frozenset()
    cold_restarts: frozenset[tuple[Schedule, int]] = frozenset()
    late_rows: float = 0.0
    reliances: frozenset[Reliance] = frozenset()
    release_gap: Cause | None = None

    def merged(self, other: Patience) -> Patience:
        return Patience(
            self.always_waits or other.always_waits,
            max(self.backoff, other.backoff),
            self.lingers or other.lingers,
            self.waited_in_vain | other.waited_in_vain,
            self.lingered | other.lingered,
            self.cold_restarts | other.cold_restarts,
            max(self.late_rows, other.late_rows),
            self.reliances | other.reliances,
            self.release_gap or other.release_gap,
        )


@dataclass(frozen=True, slots=True)
class Lesson:
    """What a variant adds to the `Knowledge` of a program."""

    patience: Patience = field(default_factory=Patience)  # merged with the one so far
    ends_backoff: bool = False  # the longer wait for a retry was in vain, so later runs do not get it
    note: str = ""  # a fact for the report
    gap: Cause | None = None  # a doubt about the whole program


@dataclass(slots=True)
class Knowledge:
    """What one task knows of the program. Only `Experiment` changes it, and variants get a `Search` instead."""

    clean: Observation
    traits: Traits
    longest_backoff: float
    patience: Patience
    notes: list[str] = field(default_factory=list)
    gaps: list[Cause] = field(default_factory=list)
    clock_values: ClockValues | None = None
    releases: EarlierReleases | None = None  # None if the options or the servers decide the release
    of_others: Callable[[], Patience] = Patience  # of all tasks that have ended, also since this one began
    is_superseded: Callable[[], bool] | None = None  # the current run is abandoned once this returns True

    def learn(self, lesson: Lesson) -> None:
        """Add a lesson. This is the only place where `patience`, `notes` and `gaps` change."""
        self.patience = self.patience.merged(lesson.patience)
        if lesson.ends_backoff:
            self.patience = replace(self.patience, backoff=0.0)
        if lesson.note:
            self.notes.append(lesson.note)
        if lesson.gap:
            self.gaps.append(lesson.gap)


@dataclass(slots=True)
class Search:
    """The facts on which a variant decides. `Experiment` keeps them up to date, and variants only read them."""

    # The program, as in `Knowledge`.
    clean: Observation
    traits: Traits
    longest_backoff: float

    # The runs that began with `conditions`. Among them, `seen` and `judgement` are of the one that decides.
    conditions: Conditions
    seen: Observation
    judgement: Judgement
    runs: list[Observation]

    # What this task and the others had learned before the current variant.
    patience: Patience = field(default_factory=Patience)
    patience_of_others: Patience = field(default_factory=Patience)

    @property
    def outcome(self) -> Outcome:
        return self.seen, self.judgement

    @property
    def passed(self) -> bool:
        return self.judgement.passed

    @property
    def is_resent(self) -> bool:
        return self.traits.is_resent(self.seen)

    @property
    def basis(self) -> Conditions:
        """Those of the deciding run. A further one needs a late request that is executed."""
        conditions = self.seen.conditions
        if not self.passed:
            return conditions
        return replace(conditions, late=replace(conditions.late, drops_requests=False))
