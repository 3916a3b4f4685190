"""Run the tasks of a verification in the order of their priority, and confirm what shortcuts have found.

A task moves through these states:

    waiting -> running -> accepted
       ^        |   \\-> unconfirmed -> runs again alone and cold -> accepted, or Disturbed
       \\- cancelled

A long outage runs once for each error. Among other jobs, those tasks are *spare*: no stage waits for them to start.
They begin as soon as the program is seen to back off, since each then waits for up to a minute. Otherwise they are
short or keep a core busy, and come last.

A task is cancelled to make way for the first finding, or because the `Throttle` has noticed a stall. A long fault
then becomes spare too, so that it cannot take the few remaining jobs from the stages.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import count, filterfalse
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.schedule import long_outage_seconds
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.judge.judgement import PASSED
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.observe import Work
from clickhouse_sim.verify.report import Run
from clickhouse_sim.verify.search.plan.duration import Durations
from clickhouse_sim.verify.search.plan.order import priority
from clickhouse_sim.verify.search.plan.stages import Purpose, Stage, Stages
from clickhouse_sim.verify.search.plan.sweeps import Decision
from clickhouse_sim.verify.search.scheduling.estimate import Estimate
from clickhouse_sim.verify.search.scheduling.ports import Disturbed, Notice, Ports, Pulse
from clickhouse_sim.verify.search.scheduling.throttle import Throttle
from clickhouse_sim.verify.search.tasks import Result, Task, run_entry
from clickhouse_sim.verify.search.time_limit import TimeLimit
from clickhouse_sim.verify.search.variants.knowledge import Patience

_SHARE_OF_WAITING = 0.25  # the load of a task that mostly waits
_ATTEMPT_SECONDS = 0.01  # what a failed attempt needs of a core
_JOBS_FOR_STAGES = 5  # no spare task takes these while the stages have work
_CANCEL_SECONDS = 30.0
_PROGRESS_SECONDS = 1.0
_MOST_VANISHED_FINDINGS = 2  # with --isolated


class Workload(NamedTuple):
    """What the runs without faults have shown, and how the others are executed."""

    clean: History
    durations: Durations
    patience: Patience
    work: Work  # the scheduler adds that of each task
    jobs: int  # the most that run at once
    cores: float
    has_shortcuts: bool  # with concurrent runs or warm starts, a finding needs a confirmation
    source_wait: float = 0.0  # any run may wait so long for missing rows, which is no sign of a stall


class _Unconfirmed(NamedTuple):
    task: Task
    result: Result
    running: int  # the throttled tasks at its end, with itself


@dataclass
class Scheduler:
    """Runs one plan. `on_progress` takes what is being done, and `on_finding` the first run with each cause."""

    options: Options
    stages: Stages
    workload: Workload
    ports: Ports
    limit: TimeLimit
    on_progress: Callable[[str], None]
    on_finding: Callable[[Run], None]

    def __post_init__(self) -> None:
        workload, ports = self.workload, self.ports
        self.runs = 0  # those that have ended, also in tasks that have not
        self._durations, self._patience = workload.durations, workload.patience
        self._throttle = Throttle(workload.jobs, workload.cores, ports.clock, ports.load)
        self._estimate = Estimate(workload.durations, ports.clock)
        self._shown_at = -math.inf

        # Each task is in at most one of `_waiting`, `_spare`, `_running` and `_unconfirmed`.
        self._numbers = count()
        self._waiting: list[Task] = []
        self._spare: list[Task] = []
        self._running: dict[Task, float] = {}  # the oldest first, with the time at which its latest run began
        self._cancelled: dict[Task, float] = {}  # the running ones that should end, and since when
        self._unconfirmed: list[_Unconfirmed] = []
        self._reported: set[int] = set()  # the numbers of the tasks that have sent their reactions ahead

        # Kinds of causes.
        self._confirmed: set[str] = set()  # seen in a run alone and cold
        self._known: frozenset[str] = frozenset()  # those to which a combination has been reduced
        self._announced: set[str] = set()

        self._vanished: list[str] = []  # the tasks whose wrong rows did not occur alone

        self._hanging: dict[str, Decision] = {}  # by fault; each of its other tasks would also wait for the timeout

    def results(self) -> Generator[tuple[Task, Result]]:
        """Yield the results as they become certain. Raises Disturbed."""
        self.limit.has_finding = False
        with closing(self.ports.jobs):
            for stage in self.stages:
                for task in self._tasks(stage):
                    (self._spare if self._is_spare(task) else self._waiting).append(task)
                if stage.awaits_all:
                    self._release_spare()
                while not self._needs_next(stage):
                    yield from self._step(stage)
                if self._is_over():
                    break
            while self._spare or self._waiting or self._unfinished():
                self._release_spare()
                yield from self._step(Stage([]))
            self.ports.sharing.check(is_thorough=True)
            self._check_vanished(allowed=0)

    def seconds_needed(self) -> float:
        """Estimate the time for the rest of the plan."""
        waiting = [*self._waiting, *(entry.task for entry in self._unconfirmed[:1])]
        waiting += (task for task in self._spare if not self._durations.mostly_waits(task.cells))
        later = [*(task.cells for task in waiting), *self.stages.expected]
        running = [task.cells for task in self._running if not self._waits_beside(task)]
        seconds, now = self._estimate.seconds(running, later), self.ports.clock()
        for task in filter(self._waits_beside, self._running):
            seconds = max(seconds, self._running[task] + self._durations.seconds(task.cells) - now)
        return seconds

    def _waits_beside(self, task: Task) -> bool:
        """Return True for a long fault among other jobs. It needs no core, and no stage waits for it."""
        return task.group.is_long and self.workload.jobs > 1

    def _is_spare(self, task: Task) -> bool:
        return self._waits_beside(task) and bool(task.cells[0].fault.signal)

    def _release_spare(self) -> None:
        self._waiting += self._spare
        self._spare = []

    def _due_spare(self) -> Task | None:
        """Return a spare task that should start now. No brief fault shows how a program waits for its source."""
        if self.limit.has_finding or self._unconfirmed or self._is_over():
            return None
        beside = sum(map(self._waits_beside, self._running))
        if not self._durations.is_measured or beside >= self._throttle.limit - _JOBS_FOR_STAGES:
            return None
        due = (task for task in self._spare if task.cells[0].turn or self._durations.mostly_waits(task.cells))
        return next(due, None)

    # --- stages -----------------------------------------------------------------------------------------------------

    def _tasks(self, stage: Stage) -> list[Task]:
        groups, workload = stage.groups, self.workload
        if workload.jobs > 1:
            # If the program reads, variants repeat each delay, and a whole sweep would outlast the later stages.
            reads = any(statement.sees_data for statement in workload.clean.statements)
            later = 0 if reads else len(self.stages.expected)
            groups = self._durations.divided(groups, workload.jobs, workload.cores, later)
        return sorted((Task(next(self._numbers), *group) for group in groups), key=self._urgency)

    def _urgency(self, task: Task) -> tuple[int, ...]:
        """Jobs begin early with what mostly waits for the program's backoff. Delays are urgent for no finding."""
        is_early = self.workload.jobs > 1 and self._durations.mostly_waits(task.cells) and not task.group.is_delay
        if self._is_spare(task):
            return (2,)
        if self._waits_beside(task):
            return (-1,)
        if task.purpose is not Purpose.CELLS:
            return not is_early, task.purpose
        return not is_early, task.purpose, *priority(task.cells, self.workload.clean)

    def _unfinished(self) -> list[Task]:
        return [*self._running, *(entry.task for entry in self._unconfirmed)]

    def _needs_next(self, stage: Stage) -> bool:
        """Return True if it is time to plan this stage.

        The later a stage is planned, the more it knows. With one job, it knows all earlier results.
        """
        if self._waiting:
            return False
        if stage.awaits_all or self._throttle.limit == 1:
            return all(map(self._waits_beside, self._unfinished()))
        awaited = (task for task in self._unfinished() if task.number not in self._reported)
        return not any(stage.awaits(task.group) for task in awaited)

    def _is_over(self) -> bool:
        """Return True if the time limit ends the plan.

        After the budget, the plan continues, so that each remaining cell gets that gap.
        """
        return not (self.limit.seconds_left() or self.limit.is_budget)

    # --- one step ---------------------------------------------------------------------------------------------------

    def _step(self, stage: Stage) -> Iterator[tuple[Task, Result]]:
        """Do the most urgent thing: confirm, decide without a run, start a task, or wait."""
        self._throttle.tick()
        first = self._first_finding(stage)
        if self._unconfirmed and not self._running:
            yield from self._confirm(first or self._unconfirmed[0])
        elif first:
            self._cancel(self._running)
            yield from self._wait()
        elif self._waiting and self._is_over():
            self._waiting.clear()
        elif self._waiting and (foregone := self._foregone(self._waiting[0])):
            yield self._accepted(self._waiting.pop(0), foregone)
        elif (spare := self._due_spare()) and self._has_room(spare):
            self._spare.remove(spare)
            self._start(spare)
        elif self._waiting and self._has_room(self._waiting[0]):
            self._start(self._waiting.pop(0))
        else:
            self._shed_load()
            yield from self._wait()

    def _first_finding(self, stage: Stage) -> _Unconfirmed | None:
        """Return the wrong result to confirm now, or None.

        Other tasks make way for the first wrong rows. Later findings wait until the jobs are idle.
        """
        if self.limit.has_finding:
            return None
        wrong = [entry for entry in self._unconfirmed if entry.result.is_wrong]
        due = [entry for entry in wrong if not self._may_get_better(entry.task, stage)]
        return min(due, key=lambda entry: (_is_slow(entry.task), self._may_be_race(entry.task)), default=None)

    def _may_get_better(self, task: Task, stage: Stage) -> bool:
        """Return True if the task's finding should wait for a running task that would show it better.

        A delay or a long fault waits for the faults that began with it, which explain the same cause more simply.
        """
        if _is_slow(task):
            return any(stage.awaits(other.group) for other in self._running)
        return self._may_be_race(task) and any(map(_kills_after_hang, self._running))

    def _may_be_race(self, task: Task) -> bool:
        """Return True if the task's finding may depend on a race between its kill and a commit timer.

        A Kafka client can commit offsets on a timer. A plain kill loses rows only if that timer has happened to fire
        between the read and the kill, so the finding may not repeat, and each attempt to confirm it waits for the
        dead consumer's session to expire. A kill after a hang gives the timer time to fire, and so is preferred.
        """
        return bool(self.workload.source_wait) and task.cells[0].fault.ends_program and not _kills_after_hang(task)

    def _foregone(self, task: Task) -> Result | None:
        """Return the result of a task that needs no run."""
        if not self.limit.seconds_left():
            return Result(is_cut=True)
        if task.purpose is Purpose.CELLS and (hung := self._hanging.get(task.cells[0].fault.name)):
            return Result([replace(hung, cells=task.cells, run=None)])
        return None

    def _has_room(self, task: Task) -> bool:
        """Return True if this task may start beside the running ones.

        A gap may be the first sign of an overload, so nothing starts until it is confirmed.
        """
        if any(self._is_new_gap(entry.result) for entry in self._unconfirmed):
            return False
        if len(self._running) >= self.workload.jobs:
            return False
        if self._throttle.admits(len(self._running), sum(map(self._cores_for, self._running))):
            return True
        # Long faults may fill a halved limit. A brief task may then use the cores that they are seen to leave idle.
        return not self._waits_beside(task) and self._throttle.admits(self._throttled(), busy=math.inf)

    def _throttled(self) -> int:
        """Count the running tasks without those that only wait out a long fault, and would leave the cores idle."""
        return sum(self._cores_for(task) >= _SHARE_OF_WAITING for task in self._running)

    def _cores_for(self, task: Task) -> float:
        if self._is_spare(task) and not task.cells[0].turn:
            return _ATTEMPT_SECONDS / max(_ATTEMPT_SECONDS, self._durations.backoff)
        if self._waits_beside(task):
            return 0.0
        return _SHARE_OF_WAITING if self._durations.mostly_waits(task.cells) else 1.0

    def _start(self, task: Task) -> None:
        task = replace(task, patience=self._patience, known=self._known, has_finding=self.limit.has_finding)
        self._running[task] = self.ports.clock()
        self._throttle.on_start()
        self._show(self._name(task))
        self.ports.jobs.submit(task)

    def _shed_load(self) -> None:
        """Cancel the newer half of the tasks in a stall."""
        runs = self._sheddable()
        self._cancel(list(runs)[self._throttle.shed(list(runs.values())) :])

    def _sheddable(self) -> dict[Task, tuple[float, float]]:
        """Return the usual and the elapsed seconds of each task that may be cancelled. Those to keep come first.

        A long fault would have to wait again, so it normally counts only after its wait. But long faults can sustain
        a stall by themselves. So at a limit of 1, they all take the times of the one brief task that is left.
        """
        now, wait = self.ports.clock() - self.workload.source_wait, long_outage_seconds(self.options)
        ages = {task: now - started for task, started in self._running.items() if task not in self._cancelled}
        brief = {}
        for task in filterfalse(self._waits_beside, ages):
            brief[task] = self._durations.seconds(task.cells), ages[task]
        if self._throttle.limit == len(brief) == 1:
            (times,) = brief.values()
            return dict.fromkeys([*brief, *ages], times)
        long = {task: (0.0, age - wait) for task, age in ages.items() if task not in brief and age > wait}
        is_halved = self._throttle.limit < self.workload.jobs
        if len(long) <= self.workload.cores + 1 and not is_halved:  # too few to fill the cores
            return brief
        return long | brief

    def _cancel(self, tasks: Iterable[Task]) -> None:
        for task in tasks:
            if task not in self._cancelled:
                self._cancelled[task] = self.ports.clock()
                self.ports.jobs.cancel(task)

    def _wait(self) -> Iterator[tuple[Task, Result]]:
        for task, result in self.ports.jobs.finished(self._notify):
            del self._running[task]
            self._cancelled.pop(task, None)
            if result is None and self._waits_beside(task):
                self._spare.append(task)
            elif result is None:
                self._waiting.insert(0, task)
            else:
                self._throttle.on_task_ended()
                self._estimate.tasks += 1
                yield from self._received(task, result)
        if self._running:
            self._notify(next(iter(self._running)), Pulse.RUNNING)
        if any(self.ports.clock() - since > _CANCEL_SECONDS for since in self._cancelled.values()):
            raise Disturbed(f"a run did not end within {_CANCEL_SECONDS:g} s after it was cancelled")

    # --- what tasks report ------------------------------------------------------------------------------------------

    def _notify(self, task: Task, notice: Notice) -> None:
        if isinstance(notice, Decision):
            self._announce(notice)
        elif isinstance(notice, Result):
            self.ports.sharing.check(is_thorough=self._estimate.tasks == 0)
            self._durations.add(notice.timings)
            self._learn(task, notice)
            self._reported.add(task.number)
        elif notice is Pulse.RUN_ENDED:
            self.runs += 1
            if not self._waits_beside(task):
                self._estimate.add_run(task.cells)
            if task in self._running:  # a confirmation is not
                self._running[task] = self.ports.clock()
        if self.ports.clock() - self._shown_at >= _PROGRESS_SECONDS:
            self._show(self._name(next(iter(self._running), task)))

    def _received(self, task: Task, result: Result) -> Iterator[tuple[Task, Result]]:
        self.ports.sharing.check(is_thorough=self._estimate.tasks == 1)
        self._durations.add(result.timings)
        self.workload.work.add(result.work)
        if self._needs_confirmation(result):
            self._learn_patience(result)  # neither the confirmation nor another task repeats a wait that was in vain
            self._unconfirmed.append(_Unconfirmed(task, result, self._throttled() + 1))
        else:
            yield self._accepted(task, result)

    def _show(self, activity: str) -> None:
        self._shown_at = self.ports.clock()
        self.on_progress(activity)

    def _name(self, task: Task) -> str:
        name = "a run with several kinds of errors"
        if task.purpose is not Purpose.PROBES:
            name = run_entry(self.options, task.cells, PASSED, None, is_combination=task.is_combination).name
        return f"confirming the result of {name}" if task.is_confirmation else name

    def _announce(self, decision: Decision) -> None:
        is_wrong = decision.verdict.exit_code == 1
        if not (is_wrong or (self.options.script and decision.gap not in ("", *self.options.accept))):
            return
        self.limit.has_finding |= is_wrong
        if (run := decision.run) and run.cause and run.cause.kind not in self._announced:
            self._announced.add(run.cause.kind)
            self.on_finding(run)

    def _learn_patience(self, result: Result) -> None:
        self._patience = self._patience.merged(result.patience)
        self.ports.jobs.inform(self._patience)

    def _learn(self, task: Task, result: Result) -> None:
        self._learn_patience(result)
        self.stages.add(task.purpose, result.decisions, result.reactions, result.entangled)

    def _accepted(self, task: Task, result: Result) -> tuple[Task, Result]:
        self._learn(task, result)
        for decision in result.decisions:
            self._announce(decision)
            if decision.run and decision.run.schedule and decision.run.cause:
                self._known |= {decision.run.cause.kind}
            if decision.gap == "timeout" and decision.gap not in self.options.accept and not task.is_combination:
                self._hanging[task.cells[0].fault.name] = decision
        return task, result

    # --- what shortcuts could have caused or hidden -----------------------------------------------------------------

    def _needs_confirmation(self, result: Result) -> bool:
        may_be_hidden = result.may_share_state and not result.findings and self.ports.sharing.is_possible()
        return self.workload.has_shortcuts and bool(result.findings - self._confirmed or may_be_hidden)

    def _is_new_gap(self, result: Result) -> bool:
        return bool(result.findings - self._confirmed) and not result.is_wrong

    def _confirm(self, entry: _Unconfirmed) -> Iterator[tuple[Task, Result]]:
        self._unconfirmed.remove(entry)
        if not (self.limit.has_finding and self.options.fail_fast):
            yield self._accepted(entry.task, self._confirmation(*entry))

    def _confirmation(self, task: Task, result: Result, running: int) -> Result:
        """Return a result whose findings also occur alone and after cold starts. Raises Disturbed."""
        if not self._needs_confirmation(result):
            return result
        name = self._name(task)
        task = replace(task, patience=self._patience, is_confirmation=True, is_limited=not result.is_wrong)
        self._show(self._name(task))
        self._confirm_by_own_cells(task, result)
        if not self._needs_confirmation(result):
            return result
        alone = self._run_alone(task)
        if result.is_wrong and not alone.is_wrong:
            self._vanished.append(name)
            self._check_vanished(allowed=_MOST_VANISHED_FINDINGS if self.options.isolated else 0)
        if alone.findings and not (result.findings or result.is_cut):
            raise Disturbed(f"{name} was right, but not when it ran alone")
        if result.findings and not (alone.findings or alone.is_cut):
            self._throttle.halve(running)  # the machine was too busy for the program's timeouts
        if alone.findings:
            alone.notes += result.notes
        return alone

    def _confirm_by_own_cells(self, task: Task, result: Result) -> None:
        """Run only the cells of each new finding, which usually show it without the rest of their sweep."""
        for decision in result.decisions:
            kind = decision.run.cause.kind if decision.run and decision.run.cause else ""
            if kind and kind not in self._confirmed and decision.cells and decision.cells != task.cells:
                self._run_alone(replace(task, cells=decision.cells, purpose=Purpose.CELLS))

    def _check_vanished(self, allowed: int) -> None:
        """Raise Disturbed if more findings have vanished, and none has been confirmed.

        If runs share nothing, the likely reason is a race, as with a timer that commits offsets just before a kill.
        Another fault then usually shows the same bug reliably, and much sooner than a start over would.
        """
        if len(self._vanished) > allowed and not self.limit.has_finding:
            raise Disturbed(f"{self._vanished[0]} left wrong rows, but not when it ran alone after cold starts")

    def _run_alone(self, task: Task) -> Result:
        result = self.ports.jobs.run_alone(task, self._notify)
        self.workload.work.add(result.work)
        self.ports.sharing.check(is_thorough=False)
        self._confirmed |= result.findings
        return result


def _is_slow(task: Task) -> bool:
    return task.group.is_delay or task.group.is_long


def _kills_after_hang(task: Task) -> bool:
    return task.cells[0].fault.effect is Effect.KILL_AFTER_WAIT
