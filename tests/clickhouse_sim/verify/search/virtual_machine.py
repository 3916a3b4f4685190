"""The scheduler's ports on virtual time, with cores that the runs compete for.

The runs are constructed, and the plan, the search and the scheduler are real. Each task has a thread, but only one
thread runs at a time, and time passes only while the scheduler waits.
"""

import threading
from concurrent.futures import CancelledError
from dataclasses import dataclass, field, replace
from functools import partial
from types import SimpleNamespace

from clickhouse_sim.faults.catalog import FAULTS, Effect
from clickhouse_sim.verify.history.observation import Exit
from clickhouse_sim.verify.search import time_limit
from clickhouse_sim.verify.search.baseline import Baseline
from clickhouse_sim.verify.search.execution.execution import Execution
from clickhouse_sim.verify.search.execution.jobs import Link
from clickhouse_sim.verify.search.execution.machine import Capacity
from clickhouse_sim.verify.search.execution.shortcuts import Mode, Shortcuts
from clickhouse_sim.verify.search.experiment import Superseded
from clickhouse_sim.verify.search.scheduling.ports import Ports, Pulse
from clickhouse_sim.verify.search.time_limit import OutOfTime
from clickhouse_sim.verify.search.variants.knowledge import Patience
from tests.clickhouse_sim.verify.constructed import verified

STEP_SECONDS = 0.1
RUN_TIMEOUT_SECONDS = 120
LONG_OUTAGE_SECONDS = 60
LONGEST_SECONDS = 20_000


class NoVerdict(Exception):
    pass


@dataclass(frozen=True)
class Costs:
    """The times of a program, in seconds. `request` is what a statement needs of a core."""

    request: float = 0.1
    backoff: float = 0.015  # what a client without one shows
    delay: float = 1.5
    client_timeout: float = float("inf")


@dataclass
class _Run:
    """`phases` are the remaining seconds of work and of sleep, in turns."""

    phases: list
    has_timed_out: bool = False  # and the client sends its request again, beside the one that it gave up on
    overloaded_seconds: float = 0.0

    @property
    def demand(self):
        if not self.phases or self.phases[0][0] == "sleep":
            return 0
        return 2 if self.has_timed_out else 1

    @property
    def has_ended(self):
        return not self.phases or self.overloaded_seconds >= RUN_TIMEOUT_SECONDS

    def advance(self, speed, costs):
        self.has_timed_out = bool(self.demand) and costs.request / speed > costs.client_timeout
        if self.has_timed_out:
            self.overloaded_seconds += STEP_SECONDS
            return
        left = STEP_SECONDS
        while self.phases and left > 0:
            kind, seconds = self.phases.pop(0)
            rate = speed if kind == "work" else 1
            if seconds > left * rate:
                self.phases.insert(0, (kind, seconds - left * rate))
            left -= seconds / rate


@dataclass
class _Job:
    task: object
    turn: threading.Semaphore = field(default_factory=lambda: threading.Semaphore(0))
    run: _Run | None = None
    is_cancelled: bool = False
    has_ended: bool = False
    outcome: object = None
    check: object = None  # as a running program's

    def must_stop(self):
        try:
            self.check()
        except (CancelledError, OutOfTime, Superseded):
            return True
        return False


class VirtualMachine:
    """`other_work` gives the cores that other programs want at a time. `ignores_cancel` makes the tasks deaf."""

    def __init__(self, costs, cores=2, jobs=32, other_work=lambda now: 0):
        self.costs, self.cores, self.jobs, self.other_work = costs, cores, jobs, other_work
        self.now, self.most_running, self.longest_silence, self.ignores_cancel = 0.0, 0, 0.0, False
        self._jobs, self._notices, self._patience = [], [], Patience()
        self._scheduler_turn, self._current = threading.Semaphore(0), None
        self._idle_seconds = self._sampled_at = self._run_ended_at = 0.0

    def verify(self, monkeypatch, program, **options):
        """Return the report."""
        observe = Baseline._observe
        mode = Mode(self.costs.request * 5, capacity=Capacity(self.jobs, self.cores), cores=self.cores)

        def timed_observe(baseline, backend, launcher, conditions, check):
            seen = observe(baseline, backend, launcher, conditions, check)
            return self._take_time(seen, check) if self._current else seen

        def ports(execution, backends):
            self._run_task = partial(execution.run_task, None)
            sharing = SimpleNamespace(is_possible=lambda: False, check=lambda is_thorough: None)
            return Ports(lambda: self.now, self, self, sharing)

        with monkeypatch.context() as patch:
            patch.setattr(Baseline, "_observe", timed_observe)
            patch.setattr(Execution, "ports", ports)
            patch.setattr(Shortcuts, "choose", lambda *_: mode)
            patch.setattr(time_limit, "time", SimpleNamespace(monotonic=lambda: self.now))
            return verified(patch, program, **options)[0]

    # --- on the scheduler's thread ---

    def idle_cores(self):
        idle = self._idle_seconds / max(self.now - self._sampled_at, STEP_SECONDS)
        self._idle_seconds, self._sampled_at = 0.0, self.now
        return idle

    def submit(self, task):
        self._jobs.append(job := _Job(task))
        self.most_running = max(self.most_running, len(self._jobs))
        threading.Thread(target=self._work, args=[job], daemon=True).start()
        self._resume(job)

    def cancel(self, task):
        (job,) = (job for job in self._jobs if job.task == task)
        job.is_cancelled = not self.ignores_cancel

    def inform(self, patience):
        self._patience = patience

    def finished(self, notify):
        self._advance()
        notices, self._notices = self._notices, []
        for task, notice in notices:
            notify(task, notice)
        ended = [job for job in self._jobs if job.has_ended]
        self._jobs = [job for job in self._jobs if not job.has_ended]
        for job in ended:
            if isinstance(job.outcome, Exception):
                raise job.outcome
        return [(job.task, job.outcome) for job in ended]

    def run_alone(self, task, notify):
        assert self._jobs == []
        self.submit(task)
        while not (ended := self.finished(notify)):
            notify(task, Pulse.RUNNING)
        return ended[0][1]

    def close(self):
        for job in self._jobs:
            job.is_cancelled = True
            while not job.has_ended:
                self._resume(job)
        self._jobs, self._notices = [], []

    def _advance(self):
        self.now += STEP_SECONDS
        if self.now > LONGEST_SECONDS:
            raise NoVerdict
        self.longest_silence = max(self.longest_silence, self.now - self._run_ended_at)
        running = [job for job in self._jobs if not job.has_ended]
        demand = self.other_work(self.now) + sum(job.run.demand for job in running)
        self._idle_seconds += max(0, self.cores - demand) * STEP_SECONDS
        for job in running:
            job.run.advance(self.cores / max(demand, self.cores), self.costs)
            if job.run.has_ended or job.must_stop():
                self._resume(job)

    def _resume(self, job):
        self._current = job
        job.turn.release()
        self._scheduler_turn.acquire()
        self._current = None

    # --- on a task's thread ---

    def _work(self, job):
        def check():
            if job.is_cancelled:
                raise CancelledError

        job.turn.acquire()
        try:
            link = Link(check, lambda notice: self._notices.append((job.task, notice)), lambda: self._patience)
            job.outcome = self._run_task(link, job.task)
        except CancelledError:
            pass
        except Exception as error:
            job.outcome = error
        job.has_ended = True
        self._scheduler_turn.release()

    def _take_time(self, seen, check):
        """Let the run pass on the cores. If its client keeps timing out, it ends without a result."""
        job, costs, phases, elapsed = self._current, self.costs, [], 0.0
        for statement in seen.history.statements:
            if statement.error and seen.conditions.is_long and elapsed > LONG_OUTAGE_SECONDS:
                statement.started = statement.ended = elapsed  # a constructed outage counts only attempts
                continue
            delay = costs.delay if statement.fault and FAULTS[statement.fault].effect is Effect.DELAY else 0
            backoff = costs.backoff if statement.error else 0
            phases += [("sleep", delay), ("work", costs.request), ("sleep", backoff)]
            statement.started, statement.ended = elapsed, elapsed + delay + costs.request
            elapsed = statement.ended + backoff
        job.run, job.check = _Run([phase for phase in phases if phase[1]]), check
        self._scheduler_turn.release()
        job.turn.acquire()
        check()
        self._run_ended_at = self.now
        return replace(seen, exit=Exit(None)) if job.run.phases else seen
