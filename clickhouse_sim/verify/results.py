"""Run one schedule, and reduce what happened to an entry of the report."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.verify.experiment import Experiment, Patience
from clickhouse_sim.verify.judging.judgement import Judgement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.plan import smaller_schedules
from clickhouse_sim.verify.report import Run
from clickhouse_sim.verify.run.observation import Observation
from clickhouse_sim.verify.run.schedule import Injection, Schedule

SEVERAL = "several faults"


@dataclass(frozen=True, slots=True)
class Task:
    """A schedule, with all that its result depends on in earlier runs, so that it can run on any cluster.

    `known` are the kinds of failure to which a random schedule has already been reduced.
    """

    schedule: Schedule
    is_random: bool = False
    patience: Patience = field(default_factory=Patience)
    known: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Result:
    """With `is_noted`, the run is not judged. With `ends_fault`, its fault need not run at later inserts.

    `scratch` are tables that it left behind. With `may_share_state`, the program was restarted and had not used
    its own folder, so any checkpoint was somewhere else. See `Experiment` for the last two fields.
    """

    run: Run
    is_noted: bool = False
    notes: tuple[str, ...] = ()
    scratch: tuple[str, ...] = ()
    may_share_state: bool = False
    ends_fault: bool = False
    no_failover: str = ""
    patience: Patience = field(default_factory=Patience)

    def __str__(self) -> str:
        return f"{self.run.verdict} ({self.run.cause.kind})" if self.run.cause else self.run.verdict

    @property
    def finding(self) -> tuple[int, str, bool]:
        """One cause, such as a random sharding key, may lose rows in one run and duplicate them in the next."""
        return self.run.verdict.exit_code, self.run.cause.kind if self.run.cause else "", self.is_noted


def result_of(options: Options, experiment: Experiment, task: Task) -> Result:
    result = _explored(options, experiment, task) if task.is_random else _planned(options, experiment, task.schedule)
    notes = (*experiment.notes, *result.notes)
    return replace(result, notes=notes, no_failover=experiment.no_failover, patience=experiment.patience)


def _planned(options: Options, experiment: Experiment, schedule: Schedule) -> Result:
    seen, judgement = experiment.outcome(schedule)
    is_advisory = _is_advisory(options, schedule[0])
    if judgement.kind == "not-fired" and schedule[0].fault.needs_shards and not _is_exact(options):
        is_advisory = True  # a key that is new in every run has sent these rows to other shards
    result = judged(options, seen, judgement, schedule, is_advisory=is_advisory)
    if seen.exit.status is None and not (is_advisory or judgement.is_due_to_lag):  # the verdict is no pass
        return replace(result, ends_fault=True)
    if judgement.passed and seen.trial.faults.outwaited:
        note = (
            f"The program waited {options.delay:g} s for a response, so {schedule[0].fault.name} did not run at "
            "later statements. To test its timeout, raise --delay above it."
        )
        return replace(result, ends_fault=True, notes=(*result.notes, note))
    return result


def _is_exact(options: Options) -> bool:
    """Return True if the user chose the runs so precisely that every unfinished one counts."""
    return bool(options.schedule or (options.faults and options.statements))


def _is_advisory(options: Options, injection: Injection) -> bool:
    """A program need not finish under a fault that the user did not ask for, unless it is one of an insert."""
    if _is_exact(options):
        return False
    return not injection.position if injection.fault.needs_retry else injection.fault.name not in options.faults


def _explored(options: Options, experiment: Experiment, task: Task) -> Result:
    """Run a random schedule. Reduce the first failure of each kind to the fewest faults that still fail."""
    seen, judgement = experiment.outcome(task.schedule)
    fired = [hit.injection for hit in seen.trial.faults.hits]
    schedule = tuple(each for each in task.schedule if each.is_lag or each in fired) or task.schedule
    if not (judgement.passed or judgement.is_unfinished or judgement.kind in task.known):
        for smaller in smaller_schedules(schedule):
            run, result = experiment.outcome(smaller)
            if result.verdict.exit_code == judgement.verdict.exit_code and not result.is_unfinished:
                schedule, seen, judgement = smaller, run, result
                break
    return judged(options, seen, judgement, schedule, is_advisory=True, is_random=True)


def judged(
    options: Options,
    seen: Observation,
    judgement: Judgement,
    schedule: Schedule = (),
    *,
    is_advisory: bool = False,
    is_random: bool = False,
) -> Result:
    run = replace(
        run_entry(options, schedule, judgement, is_random=is_random),
        exit_status=seen.exit.status,
        program_seconds=round(seen.exit.seconds, 3),
        restarts=seen.exit.restarts,
    )
    if not judgement.passed:
        statements = tuple(each.summary() for each in seen.history.statements)
        run = replace(run, output=redacted(seen.exit.output), steps=tuple(seen.history.steps), statements=statements)
    is_noted = judgement.is_unfinished and (
        is_advisory or (judgement.is_due_to_lag and not (_is_exact(options) or schedule[0].is_lag))
    )
    notes = (
        f"{table} gets rows only after a fault, as an error log does, and was not compared."
        for table in judgement.error_logs
    )
    kept = {*judgement.error_logs, *(each.table for each in judgement.differences)}
    scratch = tuple(name for name in seen.leftovers.contents if name not in kept)
    return Result(run, is_noted, tuple(notes), scratch, bool(run.restarts) and not seen.exit.has_used_state)


def run_entry(options: Options, schedule: Schedule, judgement: Judgement, *, is_random: bool = False) -> Run:
    text = ",".join(map(str, schedule)) if is_random or options.schedule else ""
    fault, position, statement = SEVERAL if text else "", 0, 0
    if len(schedule) == 1:
        fault, position, statement = schedule[0].fault.name, schedule[0].position, schedule[0].statement
    repeat = options.repeat_command(fault, position, statement, text)
    found = tuple(judgement.differences)
    return Run(fault, position, judgement.verdict, repeat, judgement.cause, found, statement=statement, schedule=text)
