"""Run the tasks of a verification in the order of their priority, on one backend or several."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from dataclasses import dataclass, field, replace
from itertools import count

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.oracle.judgement import PASSED
from clickhouse_sim.verify.plan.order import priority
from clickhouse_sim.verify.plan.stages import Purpose, Stages
from clickhouse_sim.verify.plan.sweeps import Decision
from clickhouse_sim.verify.report import Run
from clickhouse_sim.verify.run.baseline import Baseline
from clickhouse_sim.verify.run.jobs import Jobs
from clickhouse_sim.verify.run.shared_files import SharedFiles
from clickhouse_sim.verify.run.tasks import Result, Task, Worker, run_entry
from clickhouse_sim.verify.run.time_limit import Estimate, TimeLimit
from clickhouse_sim.verify.run.variants import Patience

Progress = Callable[[str, int, int], None]
"""Takes the name of the next task, the number of finished tasks and their total, which is 0 while it is unknown."""


class Watcher:
    """Is informed while a verification runs, on its thread."""

    def found(self, run: Run) -> None:
        """Take the first run with each cause of wrong rows."""

    def estimated(self, seconds: float) -> None:
        """Take the time that is probably left."""


class Disturbed(Exception):
    """Jobs may have disturbed each other. The message says how that showed."""


@dataclass
class Scheduler:
    options: Options
    baseline: Baseline
    backend: Backend
    new_backend: Callable[[], Backend]
    limit: TimeLimit
    files: SharedFiles
    progress: Progress
    watcher: Watcher
    _announced: set[str] = field(default_factory=set)
    _confirmed: set[str] = field(default_factory=set)

    def results(self, stages: Stages, jobs: int) -> Generator[tuple[Task, Result]]:
        """Yield the results in the same order, whichever job ends first. Raises Disturbed."""
        options, traits = self.options, self.baseline.traits
        # A reaction shows whether a retry takes a new timestamp only if the fault has waited.
        records_clock = traits.sends_vary and not options.runs_every_cell
        patience = Patience(always_waits=records_clock or not traits.only_appends)
        known, expected, done = frozenset[str](), None, 0
        estimate = Estimate(self.baseline.clean.exit.seconds, options.delay / jobs)
        hanging: dict[str, Decision] = {}  # by fault; each of its other tasks would also wait for the timeout
        self.limit.has_finding = False

        def work(backend: Backend, cancelled: threading.Event, task: Task) -> Result:
            trusts = not options.runs_every_cell and task.purpose in (Purpose.PROBES, Purpose.CELLS)
            experiment = self.baseline.experiment(backend, cancelled, task.patience, trusts_record=trusts)
            experiment.limit = self.limit if task.is_limited else None
            return Worker(options, experiment, task).run(self._announce if jobs == 1 else lambda decision: None)

        with closing(Jobs(jobs, self.backend, self.new_backend, work)) as pool:
            for waiting in self._queues(stages):
                if expected != (patience, known, waiting[-1].number):
                    expected = patience, known, waiting[-1].number
                    waiting[:] = [replace(task, patience=patience, known=known) for task in waiting]
                    pool.expect(sorted(waiting, key=lambda task: task.cells[0].fault.effect is not Effect.DELAY))
                left = [*(task.cells for task in waiting), *stages.expected()]
                self.watcher.estimated(min(self.limit.seconds_left(), estimate.seconds(left)))
                task, started = waiting[0], time.monotonic()
                first = run_entry(options, task.cells, PASSED, None, is_combination=task.is_combination)
                name = "probes" if task.purpose is Purpose.PROBES else first.name
                self.progress(name, done, done + len(left))
                if first.fault in hanging and task.purpose is Purpose.CELLS:
                    result = Result([replace(hanging[first.fault], cells=task.cells, run=None)], patience=patience)
                elif jobs > 1:
                    result, expected = self._checked(pool, task, name, done == 0), None
                else:
                    result = pool.alone(task)
                estimate.add(task.cells, time.monotonic() - started)
                patience, done = result.patience, done + 1
                stages.add(task.purpose, result.decisions, result.reactions, result.entangled)
                for decision in result.decisions:
                    self._announce(decision)
                    if decision.run and decision.run.schedule and decision.run.cause:
                        known |= {decision.run.cause.kind}
                    if decision.gap == "timeout" and decision.gap not in options.accept:
                        hanging[first.fault] = decision
                yield task, result
        if jobs > 1:
            self._check_files()

    def _queues(self, stages: Stages) -> Iterator[list[Task]]:
        """Yield the waiting tasks of the current stage, each time without the first."""
        numbers = count()
        for groups in stages:
            waiting = sorted((Task(next(numbers), *group) for group in groups), key=self._urgency)
            while waiting:
                # After the budget, a task ends at once, unless a job has its result already.
                if not (self.limit.seconds_left() or self.limit.is_budget):
                    return
                yield waiting
                del waiting[0]

    def _urgency(self, task: Task) -> tuple[int, ...]:
        if task.purpose is not Purpose.CELLS:
            return (task.purpose,)
        return task.purpose, *priority(task.cells, self.baseline.clean.history)

    def _announce(self, decision: Decision) -> None:
        if decision.verdict.exit_code != 1:
            return
        self.limit.has_finding = True
        if (run := decision.run) and run.cause and run.cause.kind not in self._announced:
            self._announced.add(run.cause.kind)
            self.watcher.found(run)

    def _checked(self, pool: Jobs[Task, Result], task: Task, name: str, is_first: bool) -> Result:
        """Return a job's result. Repeat alone the first task with each cause, and any with a shared checkpoint."""
        try:
            crowded = pool.result(task)
        except BadOptions:
            raise Disturbed(f"{name} could not start") from None
        if is_first:
            self._check_files()
        if not (crowded.findings - self._confirmed or (crowded.may_share_state and not crowded.findings)):
            return crowded
        is_wrong = any(decision.verdict.exit_code == 1 for decision in crowded.decisions)
        alone = pool.alone(replace(task, is_limited=not is_wrong))
        lacks = crowded.findings - alone.findings and not alone.is_cut
        if lacks or (alone.findings - crowded.findings and not crowded.is_cut):
            raise Disturbed(f"{name} had another result than alone")
        self._confirmed |= alone.findings
        return alone

    def _check_files(self) -> None:
        if path := self.files.changed():
            raise Disturbed(f"{os.path.abspath(path)} changed")
