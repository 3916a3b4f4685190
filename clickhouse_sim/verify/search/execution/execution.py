"""Connect the scheduler's ports to this machine, and execute one task."""

from __future__ import annotations

import os
import time
from copy import copy
from dataclasses import dataclass, replace

from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.launch.shared_files import SharedFiles
from clickhouse_sim.verify.program.observe import Work
from clickhouse_sim.verify.program.redelivery import USUAL_LEASE_SECONDS, WAIT_SECONDS
from clickhouse_sim.verify.search.baseline import Baseline
from clickhouse_sim.verify.search.execution.jobs import Backends, ForkedJobs, Link, OneJob
from clickhouse_sim.verify.search.execution.machine import MachineLoad
from clickhouse_sim.verify.search.execution.shortcuts import Mode
from clickhouse_sim.verify.search.plan.duration import Durations
from clickhouse_sim.verify.search.plan.stages import Purpose, is_consumer
from clickhouse_sim.verify.search.plan.sweeps import Decision
from clickhouse_sim.verify.search.scheduling.ports import Disturbed, Jobs, Ports, Pulse
from clickhouse_sim.verify.search.scheduling.scheduler import Workload
from clickhouse_sim.verify.search.tasks import Result, Task, Worker
from clickhouse_sim.verify.search.time_limit import TimeLimit
from clickhouse_sim.verify.search.variants.knowledge import Patience


@dataclass(frozen=True, slots=True)
class Execution:
    """How the tasks of one plan are executed."""

    options: Options
    baseline: Baseline
    mode: Mode
    limit: TimeLimit

    def workload(self) -> Workload:
        baseline, mode, traits = self.baseline, self.mode, self.baseline.traits
        # A reaction shows whether a retry takes a new timestamp only if the fault has waited.
        records_clock = traits.sends_vary and not self.options.runs_every_cell
        server_seconds = sum(sent.ended - sent.started for sent in baseline.again.history.statements if sent.ended)
        lease = source_wait = self.options.redelivery or 0.0
        if not lease and is_consumer(self.options, baseline.clean.history):
            lease, source_wait = USUAL_LEASE_SECONDS, WAIT_SECONDS
        return Workload(
            baseline.clean.history,
            Durations(self.options, mode.run_seconds, baseline.waits_for_clock, server_seconds, lease),
            Patience(always_waits=records_clock or not traits.only_appends),
            baseline.work,
            mode.capacity.jobs,
            mode.cores,
            mode.has_shortcuts,
            source_wait,
        )

    def ports(self, backends: Backends) -> Ports:
        """Return the scheduler's ports on this machine. The caller must close the jobs. Raises Disturbed."""
        load, sharing = MachineLoad(), _Sharing(self.options, self.mode)
        jobs: Jobs = OneJob(backends, self.run_task)
        if self.mode.is_concurrent:
            jobs = ForkedJobs(backends, self.run_task, self.mode.capacity)
        return Ports(time.monotonic, load, jobs, sharing)

    def run_task(self, backend: Backend, link: Link, task: Task) -> Result:
        """Decide the cells of one task, and report its progress through `link`.

        With several jobs, this runs in a fork.
        """
        limit, work = copy(self.limit), Work()  # a finding ends no other task before it is confirmed
        limit.has_finding = task.has_finding
        trusts = not self.options.runs_every_cell and task.purpose in (Purpose.PROBES, Purpose.CELLS)
        launcher = self.mode.launcher.cold() if task.is_confirmation else self.mode.launcher
        experiment = self.baseline.experiment(
            backend, launcher, link.check, work, task.patience, trusts_record=trusts
        )
        observe = experiment.observe

        def observe_and_report(conditions: Conditions, run_limit: TimeLimit | None) -> Observation:
            seen = observe(conditions, run_limit)
            link.notify(Pulse.RUN_ENDED)
            return seen

        def decided(decision: Decision) -> None:
            limit.has_finding |= decision.verdict.exit_code == 1
            if not self.mode.has_shortcuts:
                link.notify(decision)

        experiment.observe = observe_and_report
        experiment.limit = limit if task.is_limited else None
        experiment.known.of_others = link.patience
        if self.mode.is_concurrent and not task.is_confirmation:
            experiment.on_recheck = lambda seen: link.notify(Result.interim(seen, experiment.known.patience))
        return replace(Worker(self.options, experiment, task).run(decided), work=work)


class _Sharing:
    """With --jobs, the user vouches for everything but files. Without a watch, only the working directory shows."""

    def __init__(self, options: Options, mode: Mode) -> None:
        self._is_concurrent, self._monitor = mode.is_concurrent, mode.launcher.monitor
        self._is_isolated = options.isolated or options.runs_only_runner
        self._is_vouched = mode.is_concurrent and bool(options.jobs)
        self._files = SharedFiles(options.workdir) if self._is_vouched and self._monitor is None else None

    def is_possible(self) -> bool:
        if self._monitor is None:
            return self._is_concurrent and not self._is_isolated
        return self._is_concurrent and bool(self._monitor.shared(is_isolated=self._is_isolated))

    def check(self, *, is_thorough: bool) -> None:
        if self._monitor:
            self._monitor.check()
            shared = self._monitor.shared(is_isolated=self._is_isolated)
            if self._is_concurrent and shared and (self._monitor.files.uses.shared or not self._is_vouched):
                raise Disturbed(f"the program {shared}")
        elif self._files and is_thorough and self.is_possible() and (path := self._files.changed()):
            raise Disturbed(f"{os.path.abspath(path)} changed")
