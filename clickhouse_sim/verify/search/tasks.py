"""Decide the cells of one task, and reduce its runs to entries of the report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from itertools import combinations, pairwise

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.coverage import NO_RESTART, Verdict
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.reactions import PRESUMED, Reaction, reactions
from clickhouse_sim.verify.history.schedule import Injection, Schedule
from clickhouse_sim.verify.judge.causes.findings import cause_of, renumbered
from clickhouse_sim.verify.judge.causes.sources import LONG_LEASE_SECONDS
from clickhouse_sim.verify.judge.judgement import NOT_FIRED, Judgement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.script import Script
from clickhouse_sim.verify.program.observe import Work
from clickhouse_sim.verify.report import SEVERAL, Cause, Run
from clickhouse_sim.verify.search.confirmation import confirming_servers
from clickhouse_sim.verify.search.experiment import Experiment
from clickhouse_sim.verify.search.plan.duration import Timing
from clickhouse_sim.verify.search.plan.stages import Group, Purpose
from clickhouse_sim.verify.search.plan.sweeps import Decision, Tried, cover, culprit, unmasked
from clickhouse_sim.verify.search.time_limit import OutOfTime
from clickhouse_sim.verify.search.variants.knowledge import Patience

_UNFINISHED = ("gave-up", "restart-failed", "timeout", "not-fired", "driver-failed")


@dataclass(frozen=True, slots=True)
class Task:
    """A `Group` of the plan, which can run on any backend.

    `known` are the causes to which a combination has already been reduced. The time limit needs `is_limited`,
    and `has_finding` changes it. A confirmation has only cold starts.
    """

    number: int
    cells: Schedule
    purpose: Purpose = Purpose.CELLS
    patience: Patience = field(default_factory=Patience)
    known: frozenset[str] = frozenset()
    is_limited: bool = True
    has_finding: bool = False
    is_confirmation: bool = False

    @property
    def group(self) -> Group:
        return Group(self.cells, self.purpose)

    @property
    def is_combination(self) -> bool:
        return self.purpose is Purpose.COMBINATION


@dataclass(slots=True)
class Result:
    """`gaps` concern the whole program, and no single cell. `scratch` are tables that a run left behind.

    See `Experiment` for `no_failover`, `ended_lag` and `patience`.
    With `may_share_state`, the program was restarted and kept any checkpoint outside its own folder. With
    `is_cut`, the time limit left cells undecided. `reactions` and `entangled` are for `Stages`. An
    interim result has no decisions, and its task is still running.
    """

    decisions: list[Decision] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    gaps: list[Cause] = field(default_factory=list)
    scratch: list[str] = field(default_factory=list)
    may_share_state: bool = False
    is_cut: bool = False
    reactions: dict[Injection, Reaction] = field(default_factory=dict)
    entangled: set[Injection] = field(default_factory=set)
    no_failover: str = ""
    ended_lag: Cause | None = None
    patience: Patience = field(default_factory=Patience)
    timings: list[Timing] = field(default_factory=list)
    work: Work = field(default_factory=Work)
    services: dict[str, str] = field(default_factory=dict)  # as in `Traffic`
    faulted_services: set[str] = field(default_factory=set)
    answering_services: set[str] = field(default_factory=set)  # those that have answered with an error status

    @classmethod
    def interim(cls, seen: Observation, patience: Patience) -> Result:
        patience = replace(patience, lingered=frozenset())  # the run that shows this has not ended
        timings = [timing] if (timing := Timing.of(seen)) else []
        return cls(reactions=reactions(seen), patience=patience, timings=timings)

    @property
    def is_wrong(self) -> bool:
        return any(decision.verdict.exit_code == 1 for decision in self.decisions)

    @property
    def findings(self) -> frozenset[str]:
        """The kinds of causes. One of them may lose rows in one run and duplicate them in the next."""
        return frozenset(d.run.cause.kind for d in self.decisions if d.run and d.run.cause)


class Worker:
    """Runs one task."""

    def __init__(self, options: Options, experiment: Experiment, task: Task) -> None:
        self._options = options
        self._task = task
        self._experiment = experiment
        self._is_exact = bool(options.schedule or (options.faults and options.statements))
        self._result = Result()

    def run(self, on_decision: Callable[[Decision], None]) -> Result:
        task, result, experiment = self._task, self._result, self._experiment
        try:
            for decision in self._decisions(task):
                experiment.under_examination = False
                result.decisions.append(decision)
                on_decision(decision)
        except OutOfTime:
            result.is_cut = True
        result.notes += experiment.known.notes
        result.gaps += experiment.known.gaps
        result.patience = experiment.known.patience
        return replace(result, no_failover=experiment.no_failover, ended_lag=experiment.ended_lag)

    def _decisions(self, task: Task) -> Iterator[Decision]:
        if task.is_combination:
            yield from self._combination(task)
        elif task.purpose is not Purpose.PROBES:
            yield from cover(task.cells, self._run_cells)
        elif (tried := self._run_cells(task.cells, is_probe=True)).verdict.exit_code == 1:
            counts = Counter(self._result.reactions.values())
            examples = {reaction: cell for cell, reaction in self._result.reactions.items()}
            rarest_first = tuple(examples[reaction] for reaction in sorted(examples, key=counts.__getitem__))
            yield culprit(tried, rarest_first, self._run_cells)
        elif shown := tuple(cell for cell in tried.shown if cell not in tried.gave_up):
            yield Decision(shown, tried.verdict, run=tried.entry(shown, tried.verdict, ""))

    def _combination(self, task: Task) -> Iterator[Decision]:
        """Reduce the first random schedule with each cause of wrong rows to the fewest faults that still fail."""
        tried = self._run_cells(task.cells)
        cells = task.cells if self._options.schedule else tried.fired or task.cells
        verdict, gap = (Verdict.GAVE_UP, "gave-up") if tried.gave_up else (tried.verdict, tried.gap)
        if verdict is Verdict.EXACTLY_ONCE and len(tried.fired) < len(cells) and self._options.schedule:
            verdict, gap = NOT_FIRED.verdict, NOT_FIRED.gap
        run = tried.entry(cells, verdict, gap)
        if verdict.exit_code == 1 and run.cause and run.cause.kind not in task.known and not self._options.schedule:
            for part in dict.fromkeys(part for size in range(1, len(cells)) for part in combinations(cells, size)):
                if (smaller := self._run_cells(part)).verdict.exit_code == 1:
                    run = smaller.entry(part, smaller.verdict, "")
                    break
        yield Decision((), run.verdict, run.gap, run)

    def _run_cells(self, cells: Schedule, *, is_probe: bool = False) -> Tried:
        """Run the cells together, with their variants, and return what that shows about each."""
        seen, judgement = self._experiment.outcome(cells, is_probe=is_probe)
        self._note(seen, judgement)
        if not self._options.runs_every_cell:
            self._record(seen, judgement)
        reached = tuple(hit.injection for hit in seen.hits if hit.injection in cells)  # a variant may add a fault
        lag = tuple(cell for cell in cells if cell.is_lag)
        fired = (*lag, *reached)

        def entry(chosen: Schedule, verdict: Verdict, gap: str) -> Run:
            reason = NOT_FIRED.reason if gap == NOT_FIRED.gap else judgement.reason
            found = replace(judgement, verdict=verdict, gap=gap, reason=reason)
            cause = cause_of(seen, self._experiment.known.clean, found, self._options)
            return run_entry(self._options, chosen, found, cause, seen, is_combination=self._task.is_combination)

        if judgement.gap == NOT_FIRED.gap and _may_be_absent(cells, seen) and not self._is_exact:
            return Tried(cells, (), Verdict.EXACTLY_ONCE, "", entry, equivalent=cells)
        if judgement.passed and all(cell.fault.adds_client for cell in cells):
            return Tried(cells, fired, judgement.verdict, "", entry, fired)
        if judgement.passed:
            gave_up, doubtful = self._exits(seen, judgement, fired)
            survived = [cell for cell in self._survived(seen, is_probe=is_probe) if cell not in doubtful]
            outwaited = tuple(cell for cell in seen.history.outwaited if cell not in reached)
            return Tried(cells, fired, judgement.verdict, "", entry, (*lag, *survived), outwaited, gave_up, doubtful)
        gap, is_finished = judgement.gap, judgement.gap not in _UNFINISHED
        is_left_unfinished = self._options.restart is False and not is_finished
        if is_left_unfinished and not self._must_finish((fired or cells)[-1], judgement):
            gap = NO_RESTART
        return Tried(cells, fired, judgement.verdict, gap, entry, is_finished=is_finished)

    def _survived(self, seen: Observation, *, is_probe: bool) -> list[Injection]:
        """Return the cells that a right run shows to be right: those whose damage no later fault can have repaired.

        Suppose that a fault at insert 1 loses its rows, and one at insert 3 makes the program start over. The rows
        are then right, but only the cell at insert 3 counts. The other one needs another run.
        """
        traits, history = self._experiment.known.traits, seen.history
        repeated = history.repeated
        if seen.conditions.firing.trusts_record and traits.has_nothing_to_repair(seen):
            repeated = []
        elif is_probe and not traits.only_resends(seen):
            return []  # its variants have not run
        reached = tuple(hit.injection for hit in seen.hits)
        applied = [cell for cell in reached if cell not in history.missed]
        kept = {*unmasked(reached, repeated), *applied[-1:]}
        if is_probe and traits.is_concurrent:  # another thread's probe may have brought a batch back
            attributed = {cell for cell, reaction in reactions(seen).items() if PRESUMED not in reaction}
            kept = {cell for cell in kept if cell in attributed or not cell.position}
        return [cell for cell in applied if cell in kept]

    def _record(self, seen: Observation, judgement: Judgement) -> None:
        """Record the program's reactions in a run, and whether its faults may have affected each other.

        A run with a gap records no reactions: the gap may come from any of its signals, so each must get runs of its
        own.
        """
        history, result = seen.history, self._result
        if judgement.gap in ("", "gave-up"):
            result.reactions = reactions(seen) | result.reactions
        resumes_from_read = history.has_resumed() and any(statement.sees_data for statement in history.statements)
        cells = {hit.injection for hit in seen.hits}
        if len(cells) == 1:
            result.entangled -= cells
        elif not seen.conditions.firing.is_probe and (history.can_notice_lag() or resumes_from_read):
            result.entangled |= cells

    def _exits(self, seen: Observation, judgement: Judgement, fired: Schedule) -> tuple[Schedule, Schedule]:
        """Return the cells at which the program gave up after one fault, and those at which it did after several."""
        if self._options.restart is not None or self._options.migration:
            return (), ()
        is_doubtful: dict[Injection, bool] = {}
        for earlier, hits in pairwise([0, *seen.history.exits]):
            cell = seen.hits[hits - 1].injection if hits else fired[0]
            if self._must_finish(cell, judgement):
                is_doubtful.setdefault(cell, hits - earlier > 1 and not self._task.is_combination)
        doubtful = tuple(filter(is_doubtful.get, is_doubtful))
        return tuple(cell for cell in is_doubtful if cell not in doubtful), doubtful

    def _must_finish(self, cell: Injection, judgement: Judgement) -> bool:
        """Return True if an exit at this cell is a gap unless the user has stated that the program is restarted."""
        if cell.fault.changes_result or cell.fault.adds_client:
            return False  # an exit is the right response to a short result, or to a lock
        if cell.fault.effect_on_request is Effect.CUT_SOURCE_REPLY:
            return False  # likewise to a part of a reply, some of which the program may have used already
        if self._is_exact:
            return True
        if self._task.is_combination or (judgement.is_due_to_lag and not cell.is_lag):
            return False
        return bool(cell.position) if cell.fault.needs_retry else cell.fault.name in self._options.faults

    def _note(self, seen: Observation, judgement: Judgement) -> None:
        """Add what a run has shown besides its verdict to the task's result: services, notes, gaps and timings."""
        result, traffic = self._result, seen.history.traffic
        result.services |= traffic.services
        result.faulted_services.update(hit.service for hit in traffic.hits)
        result.answering_services.update(hit.service for hit in traffic.hits if hit.injection.fault.status)
        is_up_to_source = seen.conditions.source.usual_rows and seen.exit.restarts  # the cause names --redelivery
        if seen.exit.stopped_at and judgement.verdict is Verdict.LOST and not is_up_to_source:
            result.notes.append(
                "Rows count as lost if they are missing when verify stops the daemon. If it was only pausing, set "
                "--linger above its longest interval plus any pause after an error."
            )
        if judgement.is_wrong and seen.conditions.statements.is_concurrent:
            result.notes.append(
                "The program sends statements concurrently, so a Repeat command can pass by chance. Check a fix "
                "with a whole verification."
            )
        for table in judgement.error_logs:
            result.notes.append(f"{table} gets rows only after a fault, as an error log does, and was not compared.")
        for table in judgement.start_logs:
            result.notes.append(
                f"{table} gets rows in each start, as a job log does, so those of a restart are no duplicates."
            )
        kept = {*judgement.error_logs, *(difference.table for difference in judgement.differences)}
        result.scratch += [name for name in seen.leftovers.contents if name not in kept]
        result.may_share_state |= bool(seen.exit.restarts) and not seen.exit.has_used_state
        if judgement.passed and not self._options.script and (clock_values := self._experiment.known.clock_values):
            result.gaps += clock_values.gaps_in(seen)
        if judgement.passed and (timing := Timing.of(seen)):
            result.timings.append(timing)


def _may_be_absent(cells: Schedule, seen: Observation) -> bool:
    """Return True if none of these places exists in every run, and verify would have seen any that did."""
    is_followed = all(cell.turn.service in seen.history.traffic.services for cell in cells if cell.turn)
    return is_followed and all(cell.is_by_chance for cell in cells)


def run_entry(
    options: Options,
    cells: Schedule,
    judgement: Judgement,
    cause: Cause | None,
    seen: Observation | None = None,
    *,
    is_combination: bool = False,
) -> Run:
    """Describe a run as that of these cells. Wrong rows that need several cells are repeated with `--schedule`."""
    fault, position, statement = (cells[0].fault.name, cells[0].position, cells[0].statement) if cells else ("", 0, 0)
    schedule = ",".join(map(str, cells)) if is_combination or (cells[1:] and judgement.verdict.exit_code == 1) else ""
    if len(cells) > 1:
        is_mixed = is_combination or any(cell.fault.name != fault for cell in cells)
        fault, position, statement = SEVERAL if is_mixed else fault, 0, 0
    # An insert or a statement has several turns, and a long outage several errors. Only a schedule can name one.
    exact = str(cells[0]) if len(cells) == 1 and (cells[0].turn or cells[0].fault.signal) else schedule
    repeat = options.repeat_command(fault, position, statement, exact)
    run = Run(fault, position, judgement.verdict, repeat, cause, tuple(judgement.differences), statement=statement)
    run = replace(run, schedule=schedule, places=len(cells), gap=judgement.gap)
    if options.script and cause:
        run = replace(run, location=_location(options.script, cause.statement or _suspect(cells, seen)))
    if cells and cells[0].fault.adds_client:
        run = replace(run, moment="during" if seen and seen.conditions.others.in_flight else "after")
    elif cells and cells[0].turn and not cells[0].turn.after:
        run = replace(run, moment="before")
    if seen is None:
        return run
    exit, history = seen.exit, seen.history
    run = replace(run, exit_status=exit.status, program_seconds=round(exit.seconds, 3), restarts=exit.restarts)
    if judgement.passed:
        return run
    if schedule or len(cells) == 1:
        run = replace(run, renumbered=renumbered(cells, seen))
    if judgement.verdict.exit_code == 1 and (urls := confirming_servers(options, cells, judgement, seen)):
        run = replace(run, confirm=options.on_servers(urls).repeat_command(fault, position, statement, exact))
    if cause and cause.may_be_lease:
        patient = replace(options, redelivery=LONG_LEASE_SECONDS)
        run = replace(run, settle=patient.repeat_command(fault, position, statement, exact))
    statements = tuple(statement.summary() for statement in history.statements)
    run = replace(run, requests=tuple(exchange.summary() for exchange in history.traffic.exchanges))
    return replace(run, output=redacted(exit.output), steps=tuple(history.steps), statements=statements)


def _suspect(cells: Schedule, seen: Observation | None) -> int:
    """Return the number of the statement that a restart was refused at, that a fault hit, or that read stale rows."""
    sent = [each for each in seen.history.statements if each.place] if seen else []
    if seen and seen.exit.status and sent:
        return sent[-1].step + 1
    if hit := next((cell.statement for cell in cells if cell.statement), 0):
        return hit
    return next((each.step + 1 for each in sent if each.stale), 1)


def _location(script: Script, number: int) -> str:
    return script.steps[min(number, len(script.steps)) - 1].location
