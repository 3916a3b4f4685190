"""The ways in which a run is repeated. Each has a fact that calls for it, and a change of conditions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import (
    MOST_MUTATED_PARTS,
    Conditions,
    Injection,
    Reversal,
    Schedule,
    Staleness,
)
from clickhouse_sim.verify.history.statements import NO_RESPONSE, Statement
from clickhouse_sim.verify.oracle.judgement import Judgement, inconclusive
from clickhouse_sim.verify.plan.order import LEADING
from clickhouse_sim.verify.plan.traits import Traits
from clickhouse_sim.verify.run.daemon import LATER_STOP_SECONDS, retries

Outcome = tuple[Observation, Judgement]

_FIRST_WRITE_PHASE = 0.2  # the timestamp is taken shortly before, and must be in the same second
_COLD_RESTARTS = 6  # a set of two strings has one order in these and both parents once in 128 verifications
_COLD_FAULTS = 4
# One for each state that a recovery can find. To wait at all faults would add a second to every cell.
_RECOVERY_FAULTS = (
    "lost-request",
    "lost-response",
    "late-request",
    "session-lost-after-commit",
    "kill-program-before-insert",
)


@dataclass(frozen=True, slots=True)
class Patience:
    """The waits that all later runs get, because an earlier one needed them. See `Conditions`.

    `waited_in_vain` and `lingered` are the kinds of runs in which a daemon did not use more time.
    `cold_restarts` identifies those of the variant `cold-start`.
    """

    always_waits: bool = False
    backoff: float = 0.0
    lingers: bool = False
    waited_in_vain: frozenset[object] = frozenset()
    lingered: frozenset[object] = frozenset()
    cold_restarts: frozenset[tuple[Schedule, int]] = frozenset()

    def merged(self, other: Patience) -> Patience:
        return Patience(
            self.always_waits or other.always_waits,
            max(self.backoff, other.backoff),
            self.lingers or other.lingers,
            self.waited_in_vain | other.waited_in_vain,
            self.lingered | other.lingered,
            self.cold_restarts | other.cold_restarts,
        )


@dataclass(frozen=True, slots=True)
class Lesson:
    """What a variant adds to the `Knowledge` of a program."""

    patience: Patience = field(default_factory=Patience)  # merged with the one so far
    ends_backoff: bool = False  # the longer wait for a retry was in vain, so later runs do not get it
    note: str = ""  # for the report


@dataclass(slots=True)
class Knowledge:
    """What one task knows of the program. Only `Experiment` changes it, and variants get a `Search` instead."""

    clean: Observation
    traits: Traits
    longest_backoff: float
    patience: Patience
    notes: list[str] = field(default_factory=list)
    of_others: Callable[[], Patience] = Patience  # of all tasks that have ended, also since this one began
    is_superseded: Callable[[], bool] | None = None  # the current run is abandoned once this returns True

    def learn(self, lesson: Lesson) -> None:
        """Add a lesson. This is the only place where `patience` and `notes` change."""
        self.patience = self.patience.merged(lesson.patience)
        if lesson.ends_backoff:
            self.patience = replace(self.patience, backoff=0.0)
        if lesson.note:
            self.notes.append(lesson.note)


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
        return replace(self.seen.conditions, drops_requests=False) if self.passed else self.seen.conditions


def _worse(search: Search, other: Outcome) -> Outcome:
    """Of two right runs, that with more restarts and repetitions decides fewer cells."""

    def rank(outcome: Outcome) -> tuple[int, int, int]:
        seen, judgement = outcome
        return judgement.verdict.severity, len(seen.history.exits), len(seen.history.repeated)

    return max(search.outcome, other, key=rank)


def _instead(search: Search, other: Outcome) -> Outcome:
    return other


def _no_patience(search: Search) -> Patience:
    return Patience()


def _no_lesson(search: Search, other: Outcome) -> Lesson:
    return Lesson()


@dataclass(frozen=True, slots=True)
class Variant:
    """One way to repeat a run. Its functions only read their arguments, and `Experiment` acts on their results."""

    name: str
    description: str
    # Yields the conditions that a search calls for. The search has the outcome of each run before the next is taken.
    trigger: Callable[[Search], Iterable[Conditions]]
    within: str = ""  # each of its runs gets the variants up to this one
    decides: Callable[[Search, Outcome], Outcome] = _worse  # the outcome that counts after such a run
    needs: Callable[[Search], Patience] = _no_patience  # added before such a run, and kept for later ones
    learns: Callable[[Search, Outcome], Lesson] = _no_lesson  # added after it
    # Given the patience of the other tasks, returns True if they have shown what the run would.
    is_superseded: Callable[[Search, Patience], bool] | None = None
    explains: bool = False  # it also runs once rows are wrong
    is_recheck: bool = False  # the next stage does not wait for it


# --- the clock -----------------------------------------------------------------------------------------------------


def _busy_machine(search: Search) -> Iterator[Conditions]:
    for _ in range(2):
        if search.seen.history.unseen:
            yield search.conditions


def _all_waits(search: Search) -> Iterator[Conditions]:
    """A fault may skip the wait if the block ids are fixed, or if it had no effect and the program only retried."""
    traits, skipped = search.traits, search.seen.history.skipped_waits
    if not (search.passed and skipped) or traits.has_fixed_ids(search.seen, skipped):
        return
    if not (traits.only_retries(search.seen) and all(hit.is_without_effect for hit in skipped)):
        yield search.conditions


def _patience_for_all_waits(search: Search) -> Patience:
    return Patience(always_waits=True)


def _second_chance(search: Search) -> Iterator[Conditions]:
    if search.passed and search.seen.history.has_left_early:  # a timeout of one second is rarely too short
        yield search.conditions


def _no_wait(search: Search) -> Iterator[Conditions]:
    if search.seen.history.has_left_early:
        yield replace(search.conditions, next_second=False)


def _after_no_wait(search: Search, other: Outcome) -> Outcome:
    """The retry may be equal only by chance."""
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


def _lesson_of_no_wait(search: Search, other: Outcome) -> Lesson:
    if not (other[1].is_wrong or search.judgement.is_wrong):
        return Lesson()
    return Lesson(
        note="The program timed out while a fault waited for the next second. If a finding does not repeat, "
        "raise the client's timeout to two seconds."
    )


def _same_second(search: Search) -> Iterator[Conditions]:
    """A retry may need a new timestamp."""
    seen, traits, history = search.seen, search.traits, search.seen.history
    faults = {hit.injection.fault for hit in seen.hits if hit.injection.fault.effect is not Effect.DELAY}
    if not (search.passed and search.conditions.next_second and faults):
        return
    if traits.only_resends(seen) and not (seen.exit.restarts and traits.sends_vary):
        return
    if traits.only_retries(seen) and (traits.only_appends or all(hit.is_without_effect for hit in seen.hits)):
        return
    adds_recovery = any(
        fault.name in LEADING or (fault.effect is Effect.FAIL and not fault.lasts) for fault in faults
    )
    if search.conditions.trusts_record and not (adds_recovery or traits.sends_vary):
        return  # the other faults lead to the same recoveries, and only the server reads the clock
    writes = [statement for statement in history.statements if not statement.is_read]
    slow = {hit.injection for hit in seen.hits if _seconds_to_recover(hit.statement, writes, seen) > 1}
    if writes and len(slow) < len(seen.hits):
        schedule = tuple(cell for cell in search.basis.schedule if cell not in slow)
        phase = (_FIRST_WRITE_PHASE - (writes[0].started - history.started)) % 1
        yield replace(search.basis, schedule=schedule, next_second=False, start_phase=phase)


def _seconds_to_recover(failed: Statement, writes: list[Statement], seen: Observation) -> float:
    """Return the time that it would have taken with cold starts."""
    for write in writes:
        if write.number > failed.number and not write.error:
            return write.started - (failed.ended or 0.0) + (write.start - failed.start) * seen.exit.saved_seconds
    return 0.0


def _next_second(search: Search) -> Iterator[Conditions]:
    """A recovery can read the clock even if no write shows that."""
    seen, schedule = search.seen, search.seen.conditions.schedule
    has_waited = seen.conditions.next_second and not any(hit.is_without_effect for hit in seen.history.skipped_waits)
    if has_waited or not search.passed or search.judgement.is_due_to_clock:
        return
    if seen.exit.restarts >= len(seen.hits) and search.is_resent:
        return  # a new process without a checkpoint does not know when the error came
    if any(hit.injection.fault.name in _RECOVERY_FAULTS for hit in seen.hits):
        if search.traits.only_retries(seen):
            schedule = _first_and_last(schedule)
        yield replace(search.basis, schedule=schedule, next_second=True, always_waits=True)


def _after_other_second(search: Search, other: Outcome) -> Outcome:
    seen, judgement = other
    if _could_not_wait(other):
        return search.outcome
    if not judgement.passed or set(seen.history.exits) > set(search.seen.history.exits):
        return seen, replace(judgement, is_due_to_clock=True)
    return search.outcome


def _lesson_of_other_second(search: Search, other: Outcome) -> Lesson:
    if not _could_not_wait(other):
        return Lesson()
    return Lesson(
        note="The program times out in less than a second, so its retries may all have come within one. If they use "
        "the time, as in a query id, raise the client's timeout to two seconds."
    )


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


# --- daemons -------------------------------------------------------------------------------------------------------


def _long_backoff(search: Search) -> Iterator[Conditions]:
    kinds = {(search.passed, failed.shape) for failed in _not_retried(search.seen)}
    if not (search.patience.backoff or kinds <= search.patience.waited_in_vain):
        yield search.conditions


def _patience_for_long_backoff(search: Search) -> Patience:
    return Patience(backoff=search.longest_backoff)


def _lesson_of_long_backoff(search: Search, other: Outcome) -> Lesson:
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
    if seen.exit.timed_out_at or not seen.exit.stopped_at:
        return []
    unretried = (failed for failed, retry in retries(seen.history.statements) if retry is None)
    return [failed for failed in unretried if failed.ended and failed.ended < seen.exit.stopped_at]


def _later_stop(search: Search) -> Iterator[Conditions]:
    """This is tried once for each shape and kind of failure."""
    seen, patience = search.seen, search.patience
    if patience.lingers or not seen.exit.stopped_at or seen.exit.timed_out_at or search.judgement.gap:
        return
    if seen.conditions.backoff >= LATER_STOP_SECONDS and _not_retried(seen):
        return  # it has just waited as long
    if not _has_lingered(search, search.patience_of_others):
        yield replace(search.conditions, lingers=True)


def _has_lingered(search: Search, others: Patience) -> bool:
    """Return True if a later stop was tried for each of the run's failures. Other tasks count until one needs it."""
    tried = search.patience.lingered
    if not others.lingers:
        tried |= others.lingered
    return _kinds_of_failures(search) <= tried


def _kinds_of_failures(search: Search) -> frozenset[object]:
    seen = search.seen
    unnoticed = set(seen.history.outwaited if search.conditions.trusts_record else ())  # errors cover their kind
    return frozenset(
        (search.passed, hit.statement.shape, "restart" if seen.exit.restarts else hit.statement.error == NO_RESPONSE)
        for hit in seen.hits
        if hit.injection not in unnoticed
    )


def _patience_for_later_stop(search: Search) -> Patience:
    return Patience(lingered=_kinds_of_failures(search))


def _after_later_stop(search: Search, other: Outcome) -> Outcome:
    return other if _has_used_the_time(search, other) else search.outcome


def _lesson_of_later_stop(search: Search, other: Outcome) -> Lesson:
    return Lesson(Patience(lingers=_has_used_the_time(search, other)))


def _has_used_the_time(search: Search, other: Outcome) -> bool:
    """Return True if the later stop has changed the verdict, or let the daemon insert more."""
    seen, judgement = other
    return judgement.verdict is not search.judgement.verdict or _data_inserts(seen) > _data_inserts(search.seen)


def _data_inserts(seen: Observation) -> int:
    """Count the inserts into compared tables. One that was deduplicated here may not be after another fault."""
    return sum(not seen.tables_written([attempt]).isdisjoint(seen.tables.contents) for attempt in seen.attempts)


# --- lag -----------------------------------------------------------------------------------------------------------


def _more_lag(search: Search) -> Iterator[Conditions]:
    seen, statements = search.seen, search.seen.history.statements
    if not (search.passed and seen.hits) or search.conditions.staleness is Staleness.ALL_WRITES:
        return
    loses_disk = any(hit.injection.fault.effect is Effect.LOSE_DISK for hit in seen.hits)
    first = seen.hits[0].statement.number
    has_older_writes = sum(not statement.is_read for statement in statements[:first]) > 1
    is_read_later = any(statement.reads for statement in statements[first:])
    if has_older_writes and is_read_later and (loses_disk or not seen.history.uses_one_server()):
        yield replace(search.conditions, staleness=Staleness.ALL_WRITES)


def _half_done_mutation(search: Search) -> Iterator[Conditions]:
    """Let each part be the first that the unfinished mutations change, and the last."""
    conditions = search.seen.conditions
    if not (search.passed and search.seen.history.meets_unfinished_mutation()):
        return
    yield replace(conditions, mutated_part=1)
    parts = max((write.mutated_parts for write in search.runs[-1].history.statements), default=0)
    parts = min(parts, MOST_MUTATED_PARTS)
    lasts = range(-parts, 0) if parts > 2 else ()
    for number in (*range(2, parts + 1), *lasts):
        if search.passed:
            yield replace(conditions, mutated_part=number)


def _no_lag(search: Search) -> Iterator[Conditions]:
    """Lag can cause a failure, but it can also hide one."""
    seen = search.seen
    if seen.history.may_be_stale() and (seen.hits or seen.history.exits or not search.passed):
        yield replace(search.conditions, staleness=Staleness.NONE)


def _after_no_lag(search: Search, other: Outcome) -> Outcome:
    (fresh, without_lag), judgement = other, search.judgement
    if without_lag.verdict.severity >= max(1, judgement.verdict.severity):
        return other
    if judgement.gap == "added-rows":  # a record of the fault would also be there without lag
        judgement = replace(judgement, verdict=Verdict.WRONG, gap="")
    return search.seen, replace(judgement, is_due_to_lag=not (judgement.passed and fresh.history.exits))


def _initiator_executes(search: Search) -> Iterator[Conditions]:
    if search.passed and search.seen.history.has_remote_change:  # executing it may have ended that replica's lag
        yield replace(search.conditions, initiator_executes=True)


def _if_not_right(search: Search, other: Outcome) -> Outcome:
    return search.outcome if other[1].passed else other


def _isolated_reader(search: Search) -> Iterator[Conditions]:
    """If it reads stale rows there, let later connections follow it: they may be what corrects its result."""
    conditions, clean = search.conditions, search.clean.history
    has_several = len({statement.connection for statement in clean.statements}) > 1
    if not (conditions.is_only_lag and conditions.fails_over and has_several):
        return
    for connection in clean.reading_connections():
        before = tuple(statement.shape for statement in clean.statements[: connection - 1])
        yield replace(conditions, isolated=before)
        statements = search.runs[-1].history.statements
        if any(read.stale for read in statements) and any(later.connection > connection for later in statements):
            yield replace(conditions, isolated=before, isolates_later=True)


def _one_late_write(search: Search) -> Iterable[Conditions]:
    """Placements in which the same reads miss a write share its run."""
    if not search.conditions.is_only_lag:
        return ()
    found: dict[object, Conditions] = {}
    for seen in search.runs:
        isolated, isolates_later = seen.conditions.isolated, seen.conditions.isolates_later
        placed = replace(search.conditions, isolated=isolated, isolates_later=isolates_later)
        for number in seen.history.late_writes():
            found.setdefault((number, _reads_without(number, seen)), replace(placed, late_write=number))
    return found.values()


def _reads_without(write_number: int, seen: Observation) -> frozenset[tuple[str, bool]]:
    """Return the shape of each read that missed a write, and whether it ran on that write's server."""
    return frozenset(
        (read.shape, read.replica == write.replica)
        for read in seen.history.statements
        for writes in read.stale.values()
        for write in writes
        if write_number in write.write_numbers.values()
    )


# --- requests that the program has given up on ---------------------------------------------------------------------


def _failover(search: Search) -> Iterator[Conditions]:
    """Only the first server has the request's query id and session."""
    seen = search.seen
    running = {hit.injection for hit in seen.hits if hit.injection.fault.outlasts_client}
    is_abandoned = seen.history.could_fail_over and running.difference(seen.history.outwaited)
    if is_abandoned and (seen.history.last_refusal() or not search.is_resent):
        yield replace(search.conditions, leaves_requests=True)


def _earlier_end(search: Search) -> Iterator[Conditions]:
    """End each late request after its last overtaker and, if the program loops, after the first round."""
    seen = search.runs[-1] if search.runs[-1].conditions.leaves_requests else search.seen
    overtaken = {hit.injection.place: hit.statement.overtakers for hit in seen.hits if hit.statement.overtakers}
    last = {place: len(shapes) for place, shapes in overtaken.items()}
    first_round = {place: max(map(shapes.index, shapes)) + 1 for place, shapes in overtaken.items()}
    kills = any(statement.facts.kills for statement in seen.history.statements)
    conditions = replace(search.conditions, leaves_requests=seen.conditions.leaves_requests, kills_requests=kills)
    if last and not search.is_resent:
        yield replace(conditions, ends_after=last)
        if first_round != last:
            yield replace(conditions, ends_after=first_round)


def _late_kill(search: Search) -> Iterator[Conditions]:
    sent = (statement.facts for seen in search.runs for statement in seen.history.statements)
    if _late_requests(search) and any(facts.kills and not facts.kills_without_waiting for facts in sent):
        yield replace(search.conditions, kills_requests=True)


def _failed_request(search: Search) -> Iterator[Conditions]:
    noticed = [request for request in _late_requests(search) if request.is_noticed]
    is_stored = any(attempt.stored() for request in noticed for attempt in request.attempts)
    if noticed and (is_stored or not search.is_resent):
        yield replace(search.conditions, drops_requests=True)


def _late_requests(search: Search) -> list[Statement]:
    return [hit.statement for seen in search.runs for hit in seen.hits if hit.injection.fault.is_late]


# --- the order of rows ---------------------------------------------------------------------------------------------


def _reversed_order(search: Search) -> Iterator[Conditions]:
    """A restart may resume from a position in an earlier result."""
    seen = search.seen
    if search.passed and len(search.conditions.schedule) == 1 and seen.hits and seen.history.has_resumed():
        earlier = seen.history.statements[: seen.hits[0].statement.number - 1]
        if any(statement.is_read and statement.reads for statement in earlier):
            yield replace(search.basis, reversal=Reversal.BEFORE_FAULT)


def _after_reversed_order(search: Search, other: Outcome) -> Outcome:
    seen, judgement = other
    if judgement.is_wrong or seen.history.refused_rewrite():
        return seen, replace(judgement, is_due_to_order=True)
    return search.outcome


def _usual_order(search: Search) -> Iterator[Conditions]:
    judgement = search.judgement
    is_explained = judgement.is_due_to_lag or judgement.is_due_to_order
    if judgement.is_wrong and not is_explained and search.seen.history.reordered():
        yield replace(search.basis, reversal=Reversal.NONE)


def _after_usual_order(search: Search, other: Outcome) -> Outcome:
    return other if other[1].is_wrong else (search.seen, replace(search.judgement, is_due_to_order=True))


def _as_written(search: Search) -> Iterator[Conditions]:
    if search.seen.history.refused_rewrite():
        others = tuple(cell for cell in search.conditions.schedule if not cell.fault.changes_result)
        yield replace(search.basis, schedule=others, reversal=Reversal.NONE)


def _after_as_written(search: Search, other: Outcome) -> Outcome:
    """A query that fails only in the form that verify gave it is a gap, and not the program's mistake."""
    refused = search.seen.history.refused_rewrite()
    if not refused or any(statement.error == refused.error for statement in other[0].history.statements):
        return search.outcome
    if other[1].is_wrong:
        return other
    why = f"verify could not reorder or shorten the result of {refused.label}: that gave {refused.error}."
    return search.seen, inconclusive("not-fired", why, "Simplify the query, or check it by hand and accept the gap.")


# --- warm starts ---------------------------------------------------------------------------------------------------


def _cold_start(search: Search) -> Iterator[Conditions]:
    """The parents of warm starts have two hash seeds, under which a small set has the same order by chance."""
    seen, conditions = search.seen, search.conditions
    if not (search.passed and seen.exit.saved_seconds) or conditions.is_probe or conditions.variant:
        return
    if len(search.patience.cold_restarts | search.patience_of_others.cold_restarts) >= _COLD_RESTARTS:
        return
    writes = [write for write in seen.history.statements if not write.is_read and write.start < seen.exit.restarts]
    ineffective = {hit.statement for hit in seen.hits if hit.is_without_effect}
    if any(write not in ineffective and (write.fault or not write.error) for write in writes):
        yield replace(conditions, schedule=conditions.schedule[-_COLD_FAULTS:], is_cold=True)


def _lesson_of_cold_start(search: Search, other: Outcome) -> Lesson:
    """Count the cold restarts, unless they gave wrong rows."""
    seen, judgement = other
    if judgement.is_wrong:
        return Lesson()
    restarts = frozenset((search.conditions.schedule, number) for number in range(seen.exit.restarts))
    return Lesson(Patience(cold_restarts=restarts))


# The last variant of each group, for `within`.
BUSY, WAITS, DAEMON, LAG = "busy-machine", "no-wait", "later-stop", "initiator-executes"

VARIANTS = (
    Variant(BUSY, "Again, if a fault came too late", _busy_machine, "", _instead),
    Variant(
        "all-waits", "With every fault in a new second", _all_waits, BUSY, _instead, needs=_patience_for_all_waits
    ),
    Variant("second-chance", "Again, after a timeout in that wait", _second_chance, BUSY, _instead),
    Variant(
        WAITS,
        "Without waits for a new second",
        _no_wait,
        BUSY,
        _after_no_wait,
        learns=_lesson_of_no_wait,
        explains=True,
    ),
    Variant(
        "long-backoff",
        "With longer for a retry",
        _long_backoff,
        WAITS,
        _instead,
        needs=_patience_for_long_backoff,
        learns=_lesson_of_long_backoff,
        explains=True,
    ),
    Variant(
        "cold-start",
        "With cold starts",
        _cold_start,
        "long-backoff",
        _if_not_right,
        learns=_lesson_of_cold_start,
        is_recheck=True,
    ),
    Variant(
        DAEMON,
        "With a later stop of the daemon",
        _later_stop,
        WAITS,
        _after_later_stop,
        needs=_patience_for_later_stop,
        learns=_lesson_of_later_stop,
        is_superseded=_has_lingered,
        explains=True,
        is_recheck=True,
    ),
    Variant("more-lag", "With all writes missing on other replicas", _more_lag, DAEMON, _instead),
    Variant("half-done-mutation", "With a mutation in only some parts", _half_done_mutation, WAITS),
    Variant("no-lag", "Without lag", _no_lag, DAEMON, _after_no_lag, explains=True),
    Variant(LAG, "With ON CLUSTER on the program's server", _initiator_executes, "no-lag", _if_not_right),
    Variant("isolated-reader", "With a server for one connection alone", _isolated_reader, LAG),
    Variant("one-late-write", "With one write missing on other replicas", _one_late_write, LAG),
    Variant("failover", "With a failover while a request still runs", _failover, LAG),
    Variant("earlier-end", "With a late request that ends before its retry", _earlier_end, LAG),
    Variant("late-kill", "With a late request that commits despite KILL QUERY", _late_kill, LAG),
    Variant("failed-request", "With a late request that fails", _failed_request, LAG),
    Variant("reversed-order", "With reversed rows before a restart", _reversed_order, WAITS, _after_reversed_order),
    Variant("usual-order", "With rows in their usual order", _usual_order, WAITS, _after_usual_order, explains=True),
    Variant(
        "same-second",
        "With retries in the same second",
        _same_second,
        BUSY,
        _after_other_second,
        learns=_lesson_of_other_second,
    ),
    Variant(
        "next-second",
        "With retries in a later second",
        _next_second,
        BUSY,
        _after_other_second,
        learns=_lesson_of_other_second,
    ),
    Variant("as-written", "With all queries as they were sent", _as_written, WAITS, _after_as_written, explains=True),
)


def up_to(name: str) -> tuple[Variant, ...]:
    """Return the variants up to and including this one, or none for an empty name."""
    return VARIANTS[: ["", *(variant.name for variant in VARIANTS)].index(name)]
