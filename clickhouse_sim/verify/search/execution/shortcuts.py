"""Decide from the runs without faults whether runs can be concurrent, and starts warm."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field

from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.judge.clean_runs import judge_clean, judge_repetition
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import PLAIN, Launcher
from clickhouse_sim.verify.program.sources.choice import check_apart
from clickhouse_sim.verify.program.sources.direct import NamedServices
from clickhouse_sim.verify.program.warm.starts import PARENTS, NothingToGain, OnlyCold, WarmStarts
from clickhouse_sim.verify.search.baseline import Baseline
from clickhouse_sim.verify.search.execution.machine import Capacity, Machine
from clickhouse_sim.verify.search.plan.stages import is_consumer

_FEWEST_CELLS = 20  # a smaller plan is done before processes and parents are ready
_LEAST_SAVED_SECONDS = 0.03
_CLUSTER_BYTES = 15 * 2**20
_COPIES_OF_ROWS = 20  # in replicas, histories and compared tables
_ONE = Capacity(1, 1)
_SMALL_PLAN = "the plan is small"
_NOT_FOLLOWED = "the connections of a warm run could not be followed"
_IF_HARMLESS = "If copies can run at once, add --jobs 8."
_IF_IN_STATE = "They can go at once if it keeps its checkpoints and logs in CHSIM_STATE_DIR."
_IF_PRIVATE = (
    "Add --isolated if the program only reads its source, or if each run has its own, named by $CHSIM_RUN_ID."
)


@dataclass(frozen=True, slots=True)
class Mode:
    """How the runs with faults are executed. `run_seconds` is the time of one without any."""

    run_seconds: float
    launcher: Launcher = PLAIN
    capacity: Capacity = _ONE
    cores: float = 1.0

    @property
    def is_concurrent(self) -> bool:
        return self.capacity.jobs > 1

    @property
    def is_warm(self) -> bool:
        return self.launcher.saved_seconds > 0

    @property
    def has_shortcuts(self) -> bool:
        return self.is_concurrent or self.is_warm


@dataclass
class Shortcuts:
    """Watches and records the runs without faults, and then chooses the `Mode`.

    `why_serial` and `why_cold` complete "because", and are empty if the shortcut is used. `hint` and `notes` repeat
    the reasons that a user would not expect. `why_unwatched` does so if the program is not watched.

    Raises BadOptions if verify cannot confine the program, unless the user has chosen that.
    """

    options: Options
    why_serial: str = ""
    why_cold: str = ""
    why_unwatched: str = ""
    hint: str = ""
    notes: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        options = self.options
        self._resources = ExitStack()
        self._monitor: SharingMonitor | None = None
        self._warm: WarmStarts | None = None
        self._is_small = bool(options.schedule or options.positions or options.statements)
        self._has_services = False
        check_apart(options.sources, options.against)
        if options.unwatched:
            self.why_unwatched = "--unwatched was given"
        elif not options.runs_only_runner:
            named = NamedServices(options.sources)
            try:
                monitor = SharingMonitor(options.workdir, named.allows, named.paths())
                self._monitor = self._resources.enter_context(closing(monitor))
            except OSError as error:
                raise BadOptions(
                    f"verify cannot watch a program on this system ({error.strerror}), so it could not keep it from "
                    "reaching other servers or changing your files. Use Linux 5.8 or later outside such a sandbox. "
                    "Or check every address that the program uses, work on a copy of its files, and add --unwatched"
                ) from None
        if options.cold:
            self.why_cold = "--cold was given"
        elif options.migration:
            self.why_cold = "the runner of --migration has nothing to preload"
        elif self._is_small:
            self.why_cold = _SMALL_PLAN
        else:
            self._warm = self._resources.enter_context(closing(WarmStarts()))

    def close(self) -> None:
        self._resources.close()

    def launcher(self, *, is_first: bool = False) -> Launcher:
        """Return the one for runs without faults."""
        if is_first and self._warm:
            return Launcher(self._monitor, [self._warm.recording()])
        return Launcher(self._monitor)

    @property
    def has_timer(self) -> bool:
        """True once the program has asked for a periodic signal, which can make a watched call fail."""
        return self._monitor is not None and self._monitor.has_timer

    def take_addresses(self) -> list[str]:
        """See `SharingMonitor`. There are none if the program is not watched."""
        return self._monitor.take_addresses() if self._monitor else []

    def unrestored(self) -> list[str]:
        """Describe the user's files that verify could not restore."""
        return self._monitor.files.notes if self._monitor else []

    def find_checkpoints(self, run: Callable[[], object]) -> bool:
        """See `FileGuard.find_checkpoints`."""
        return self._monitor is not None and self._monitor.files.find_checkpoints(run)

    def prepare(self, backend: Backend, first: Observation) -> None:
        """Call after the first run. The parents then import while the second one runs."""
        self._has_services = bool(first.history.traffic.services)
        if self._warm and not self.options.faults:
            with suppress(OnlyCold):  # `choose` reports it
                self._warm.prepare(backend.environment(), self._monitor)

    def choose(self, baseline: Baseline, backend: Backend, cells: int) -> Mode:
        """Decide whether the runs with faults start warm, and how many go at once.

        `why_cold` and `why_serial` record the first reason against each shortcut, for the report.
        """
        is_worthwhile = cells >= _FEWEST_CELLS and not self._is_small
        launcher, seconds = Launcher(self._monitor), baseline.run_seconds
        if self._warm and not is_worthwhile:
            self.why_cold = _SMALL_PLAN
        elif self._warm:
            try:
                launcher = self._warm_launcher(self._warm, baseline, backend)
                seconds = max(0.0, seconds - launcher.saved_seconds)
            except OnlyCold as reason:
                self.why_cold = str(reason)
                if not isinstance(reason, NothingToGain):
                    self.notes.append(f"All starts were cold, which is slower, because {reason}.")
        machine, clean = Machine.detect(), baseline.again
        rows = sum(attempt.block.nbytes for attempt in clean.attempts)
        parents = PARENTS * clean.exit.memory_bytes if launcher.saved_seconds else 0
        job_bytes = clean.exit.memory_bytes + _CLUSTER_BYTES + _COPIES_OF_ROWS * rows
        capacity = machine.capacity(job_bytes, parents, has_leases=is_consumer(self.options, clean.history))
        if self.options.jobs == 1:
            self.why_serial = "--jobs 1 was given"
        elif self.why_unwatched and (self.options.port or self.options.native_port):
            self.why_serial = f"they share a fixed port, and {self.why_unwatched}"
            self.hint = (
                f"Runs go one at a time, because {self.why_serial}. If the program can use CLICKHOUSE_URL, omit it."
            )
        elif self._monitor and (path := self._monitor.files.uses.shared) and (is_worthwhile or self.options.jobs):
            self.why_serial = f"the program changes {path}"
            self.hint = f"Runs go one at a time, because {self.why_serial}. {_IF_IN_STATE}"
        elif jobs := self.options.jobs:
            capacity = Capacity(jobs, min(jobs, capacity.processes))
        elif not is_worthwhile:
            self.why_serial = _SMALL_PLAN
        elif obstacle := self._obstacle(capacity):
            self.why_serial, self.hint = obstacle.removesuffix("."), f"Runs go one at a time, because {obstacle}"
        if self.why_serial:
            capacity = _ONE
        return Mode(seconds, launcher, capacity, machine.cores)

    def serial_launcher(self) -> Launcher:
        """Return the one for cold runs, one at a time."""
        return Launcher(self._monitor)

    def _obstacle(self, capacity: Capacity) -> str:
        options = self.options
        if options.against:
            return "they share the servers of --against. Parts of --split can run at once, each with a --database."
        if (options.setup or options.more_input) and not options.isolated:
            return (
                f"{'--setup' if options.setup else '--more-input'} may fill a source that they share. {_IF_PRIVATE}"
            )
        if self.why_unwatched and not options.isolated:
            return f"{self.why_unwatched}. {_IF_HARMLESS}"
        if self._monitor and (shared := self._monitor.shared(is_isolated=options.isolated)):
            is_own = self._monitor.shared(is_isolated=True) or not self._has_services
            return f"the program {shared}. {_IF_HARMLESS if is_own else _IF_PRIVATE}"
        return "there is memory for only one." if capacity.jobs == 1 else ""

    def _warm_launcher(self, warm: WarmStarts, baseline: Baseline, backend: Backend) -> Launcher:
        """Raises OnlyCold unless a warm run does the same as a cold one, and sooner."""
        monitor = self._monitor
        warm.prepare(backend.environment(), monitor)
        variables = warm.variables(self.options.timeout)
        seen = baseline.observe(backend, Launcher(monitor, variables), Conditions())
        if monitor and monitor.has_stray_process:
            monitor.has_stray_process = False
            raise OnlyCold(_NOT_FOLLOWED)
        if difference := _difference(baseline, seen):
            raise OnlyCold(difference)
        saved = min(map(_startup_seconds, (baseline.clean, baseline.again))) - _startup_seconds(seen)
        if saved <= _LEAST_SAVED_SECONDS:
            details = "".join(f"; importing {package}" for package in warm.left_out())
            raise NothingToGain(f"a warm start was no quicker{details}")
        return Launcher(monitor, variables, saved)


def _difference(baseline: Baseline, warm: Observation) -> str:
    if not judge_clean(warm).passed:
        return "a warm run failed"
    if _shapes(warm) not in (_shapes(baseline.clean), _shapes(baseline.again)):
        return "a warm run sent other statements"
    usual_services = baseline.clean.history.traffic.services.keys() & baseline.again.history.traffic.services.keys()
    if not usual_services.issubset(warm.history.traffic.services):
        return _NOT_FOLLOWED
    return "" if judge_repetition(baseline.clean, warm, baseline.keys).passed else "a warm run left other rows"


def _shapes(seen: Observation) -> set[str]:
    return {statement.shape for statement in seen.history.statements}


def _startup_seconds(seen: Observation) -> float:
    history = seen.history
    return history.statements[0].started - history.started if history.statements else 0.0
