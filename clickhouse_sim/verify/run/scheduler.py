"""Run the tasks of a verification in the order of their priority, and confirm what shortcuts have found."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from copy import copy
from dataclasses import dataclass, replace
from itertools import count

from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.oracle.judgement import PASSED
from clickhouse_sim.verify.plan.duration import Durations
from clickhouse_sim.verify.plan.order import priority
from clickhouse_sim.verify.plan.stages import Purpose, Stage, Stages
from clickhouse_sim.verify.plan.sweeps import Decision
from clickhouse_sim.verify.report import Run
from clickhouse_sim.verify.run.baseline import Baseline
from clickhouse_sim.verify.run.jobs import Backends, Disturbed, ForkedJobs, Jobs, Link, OneJob
from clickhouse_sim.verify.run.machine import Load
from clickhouse_sim.verify.run.observe import Work
from clickhouse_sim.verify.run.process.shared_files import SharedFiles
from clickhouse_sim.verify.run.search.knowledge import Patience
from clickhouse_sim.verify.run.search.tasks import Result, Task, Worker, run_entry
from clickhouse_sim.verify.run.shortcuts import Mode
from clickhouse_sim.verify.run.time_limit import Estimate, TimeLimit

Progress = Callable[[str, int, int], None]
"""Takes the name of the next task, the number of decided cells and their total, which is 0 while it is unknown."""

_LONG_WAIT_SECONDS = 2.0
_SHARE_OF_WAITING = 0.25  # the load of a task that mostly waits


class Watcher:
    """Is informed while a verification runs, on its thread."""

    def found(self, run: Run) -> None:
        """Take the first run with each cause of wrong rows."""

    def forecast(self, seconds: float, cells: int, advice: str) -> None:
        """Take, after the first runs, the time that the rest of the plan needs and what would shorten it."""

    def estimated(self, seconds: float, needed: float) -> None:
        """Take the time that is probably left, and what the whole plan would need without a time limit."""


@dataclass
class Scheduler:
    """Runs one plan. `on_start` takes the name of each task, and `on_finding` the first run with each cause."""

    options: Options
    baseline: Baseline
    stages: Stages
    mode: Mode
    backends: Backends
    limit: TimeLimit
    on_start: Callable[[str], None]
    on_finding: Callable[[Run], None]

    def __post_init__(self) -> None:
        traits = self.baseline.traits
        # A reaction shows whether a retry takes a new timestamp only if the fault has waited.
        records_clock = traits.sends_vary and not self.options.runs_every_cell
        self._patience = Patience(always_waits=records_clock or not traits.only_appends)
        self.durations = Durations(self.options, self.mode.run_seconds, self.baseline.waits_for_clock)
        self._estimate = Estimate()
        self._has_shortcuts = self.mode.is_concurrent or self.mode.is_warm
        self._files = SharedFiles(self.options.workdir) if self.mode.is_concurrent and self.options.jobs else None
        self._numbers = count()
        self._waiting: list[Task] = []
        self._running: dict[Task, float] = {}  # with the time.monotonic() of each start
        self._unconfirmed: list[tuple[Task, Result]] = []
        self._reported: set[int] = set()  # the numbers of the tasks that have sent their reactions ahead
        self._confirmed: set[str] = set()
        self._known: frozenset[str] = frozenset()
        self._announced: set[str] = set()
        self._hanging: dict[str, Decision] = {}  # by fault; each of its other tasks would also wait for the timeout
        self._alone = OneJob(self.backends, self._run_task)
        self._jobs: Jobs = self._alone
        self._most_jobs = self.mode.capacity.jobs
        self._load = Load(self.mode.cores)

    def results(self) -> Generator[tuple[Task, Result]]:
        """Yield the results as they become certain. Raises Disturbed."""
        self.limit.has_finding = False
        if self.mode.is_concurrent:
            self._jobs = ForkedJobs(self.backends, self._run_task, self.mode.capacity)
        with closing(self._jobs):
            for stage in self.stages:
                self._waiting += self._tasks(stage)
                while not self._needs_next(stage):
                    yield from self._step(stage)
                if self._is_over():
                    break
            while self._unfinished():
                yield from self._step(Stage([]))
            self._check_sharing(is_last=True)

    def seconds_needed(self) -> float:
        """Estimate the time for the rest of the plan."""
        seconds, now = self.durations.seconds, time.monotonic()
        running = [(seconds(task.cells), now - started) for task, started in self._running.items()]
        waiting = [*(task.cells for task in self._waiting), *self.stages.expected]
        alone = sum(seconds(task.cells) for task, _ in self._unconfirmed[:1])
        return alone + self._estimate.seconds(running, list(map(seconds, waiting)))

    def _tasks(self, stage: Stage) -> list[Task]:
        groups = stage.groups
        if self.mode.is_concurrent:
            groups = self.durations.divided(groups, self.mode.capacity.jobs)
        return sorted((Task(next(self._numbers), *group) for group in groups), key=self._urgency)

    def _urgency(self, task: Task) -> tuple[int, ...]:
        """Jobs begin early with what mostly waits for the program's backoff. Delays are urgent for no finding."""
        is_early = self.mode.is_concurrent and self._mostly_waits(task) and not task.group.is_delay
        if task.purpose is not Purpose.CELLS:
            return not is_early, task.purpose
        return not is_early, task.purpose, *priority(task.cells, self.baseline.clean.history)

    def _unfinished(self) -> list[Task]:
        return [*self._running, *(task for task, _ in self._unconfirmed)]

    def _needs_next(self, stage: Stage) -> bool:
        """The later a stage is planned, the more it knows. With one job, it knows all earlier results."""
        if self._waiting:
            return False
        if stage.awaits_all or self._most_jobs == 1:
            return not self._unfinished()
        awaited = (task for task in self._unfinished() if task.number not in self._reported)
        return not any(stage.awaits(task.group) for task in awaited)

    def _is_over(self) -> bool:
        """After the budget, the plan continues, so that each remaining cell gets that gap."""
        return not (self.limit.seconds_left() or self.limit.is_budget)

    def _step(self, stage: Stage) -> Iterator[tuple[Task, Result]]:
        first = self._first_finding(stage)
        if self._unconfirmed and (first or not self._running):
            self._waiting[:0] = self._jobs.cancel()
            self._running.clear()
            task, result = self._unconfirmed.pop(self._unconfirmed.index(first) if first else 0)
            if not (self.limit.has_finding and self.options.fail_fast):
                yield self._accepted(task, self._confirmation(task, result))
        elif self._waiting and self._is_over():
            self._waiting.clear()
        elif self._waiting and (foregone := self._foregone(self._waiting[0])):
            yield self._accepted(self._waiting.pop(0), foregone)
        elif self._waiting and self._has_room():
            task = self._informed(self._waiting.pop(0))
            self._running[task] = time.monotonic()
            self.on_start(self._name(task))
            self._jobs.submit(task)
        else:
            for task, result in self._jobs.finished():
                yield from self._received(task, result)

    def _first_finding(self, stage: Stage) -> tuple[Task, Result] | None:
        """Other tasks make way for the first wrong rows. Later findings wait until the jobs are idle.

        A delay waits for the faults that began with it, since they explain the same cause more simply.
        """
        is_early = any(stage.awaits(task.group) for task in self._running)
        for task, result in sorted(self._unconfirmed, key=lambda pair: pair[0].group.is_delay):
            if result.is_wrong and not self.limit.has_finding and not (is_early and task.group.is_delay):
                return task, result
        return None

    def _received(self, task: Task, result: Result) -> Iterator[tuple[Task, Result]]:
        self._check_sharing()
        self.durations.add(result.timings)
        if result.is_interim:
            self._learn(task, result)
            self._reported.add(task.number)
            return
        self.baseline.work.add(result.work)
        self._estimate.add(self.durations.seconds(task.cells), time.monotonic() - self._running.pop(task))
        if self._needs_confirmation(result):
            self._learn_patience(result)  # neither the confirmation nor another task repeats a wait that was in vain
            self._unconfirmed.append((task, result))
        else:
            yield self._accepted(task, result)

    def _has_room(self) -> bool:
        busy = sum(_SHARE_OF_WAITING if self._mostly_waits(task) else 1 for task in self._running)
        return len(self._running) < self._most_jobs and self._load.admits(busy)

    def _mostly_waits(self, task: Task) -> bool:
        return max(map(self.durations.wait, task.cells)) > max(_LONG_WAIT_SECONDS, self.mode.run_seconds)

    def _name(self, task: Task) -> str:
        if task.purpose is Purpose.PROBES:
            return "reactions to errors"
        return run_entry(self.options, task.cells, PASSED, None, is_combination=task.is_combination).name

    def _informed(self, task: Task) -> Task:
        return replace(task, patience=self._patience, known=self._known, has_finding=self.limit.has_finding)

    def _foregone(self, task: Task) -> Result | None:
        """Return the result of a task that needs no run."""
        if not self.limit.seconds_left():
            return Result(is_cut=True)
        if task.purpose is Purpose.CELLS and (hung := self._hanging.get(task.cells[0].fault.name)):
            return Result([replace(hung, cells=task.cells, run=None)])
        return None

    def _run_task(self, backend: Backend, link: Link, task: Task) -> Result:
        """With several jobs, this runs in a fork."""
        limit, work = copy(self.limit), Work()  # a finding ends no other task before it is confirmed
        limit.has_finding = task.has_finding

        def decided(decision: Decision) -> None:
            limit.has_finding |= decision.verdict.exit_code == 1
            if not self._has_shortcuts:
                self._announce(decision)

        trusts = not self.options.runs_every_cell and task.purpose in (Purpose.PROBES, Purpose.CELLS)
        launcher = self.mode.launcher.cold() if task.is_confirmation else self.mode.launcher
        experiment = self.baseline.experiment(
            backend, launcher, link.cancelled, work, task.patience, trusts_record=trusts
        )
        experiment.limit = limit if task.is_limited else None
        experiment.known.of_others = link.patience
        experiment.on_recheck = lambda seen: link.send_interim(Result.interim(seen, experiment.known.patience))
        return replace(Worker(self.options, experiment, task).run(decided), work=work)

    def _announce(self, decision: Decision) -> None:
        if decision.verdict.exit_code != 1:
            return
        self.limit.has_finding = True
        if (run := decision.run) and run.cause and run.cause.kind not in self._announced:
            self._announced.add(run.cause.kind)
            self.on_finding(run)

    def _learn_patience(self, result: Result) -> None:
        self._patience = self._patience.merged(result.patience)
        self._jobs.inform(self._patience)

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

    # --- what shortcuts could have caused or hidden ----------------------------------------------------------------

    def _needs_confirmation(self, result: Result) -> bool:
        may_be_hidden = result.may_share_state and not result.findings and self._may_share()
        return self._has_shortcuts and bool(result.findings - self._confirmed or may_be_hidden)

    def _may_share(self) -> bool:
        monitor = self.mode.launcher.monitor
        return self.mode.is_concurrent and (monitor is None or bool(monitor.shared()))

    def _check_sharing(self, *, is_last: bool = False) -> None:
        """With --jobs, the user vouches for everything outside the working directory."""
        monitor = self.mode.launcher.monitor
        if self.options.jobs is None and monitor and (shared := monitor.shared()):
            raise Disturbed(f"the program {shared}")
        is_due = is_last or self._estimate.tasks == 0
        if self._files and is_due and self._may_share() and (path := self._files.changed()):
            raise Disturbed(f"{os.path.abspath(path)} changed")

    def _confirmation(self, task: Task, result: Result) -> Result:
        """Return a result whose findings also occur alone and after cold starts. Raises Disturbed."""
        if not self._needs_confirmation(result):
            return result
        self.on_start(f"confirming the result of {self._name(task)}")
        task = replace(task, patience=self._patience, is_confirmation=True, is_limited=not result.is_wrong)
        # The cells of a finding usually show it without the rest of their sweep.
        for decision in result.decisions:
            kind = decision.run.cause.kind if decision.run and decision.run.cause else ""
            if kind and kind not in self._confirmed and decision.cells and decision.cells != task.cells:
                self._run_alone(replace(task, cells=decision.cells, purpose=Purpose.CELLS))
        if not self._needs_confirmation(result):
            return result
        alone = self._run_alone(task)
        if result.is_wrong and not (alone.is_wrong or self.limit.has_finding):
            raise Disturbed(f"{self._name(task)} left wrong rows, but not when it ran alone after cold starts")
        if alone.findings and not (result.findings or result.is_cut):
            raise Disturbed(f"{self._name(task)} was right, but not when it ran alone")
        if result.findings and not (alone.findings or alone.is_cut):
            self._most_jobs = max(1, self._most_jobs // 2)  # the machine was too busy for the program's timeouts
        if alone.findings:
            alone.notes += result.notes
        return alone

    def _run_alone(self, task: Task) -> Result:
        result = self._alone.run(task)
        self.baseline.work.add(result.work)
        self._check_sharing()
        self._confirmed |= result.findings
        return result
