"""Decide from the runs without faults whether runs can be concurrent, and starts warm."""

from __future__ import annotations

from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field

from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Conditions
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.oracle.clean_runs import judge_clean, judge_repetition
from clickhouse_sim.verify.run.baseline import Baseline
from clickhouse_sim.verify.run.machine import Capacity, Machine
from clickhouse_sim.verify.run.process.launcher import PLAIN, Launcher
from clickhouse_sim.verify.run.process.sharing import SharingMonitor
from clickhouse_sim.verify.run.process.warm.starts import PARENTS, WarmStarts

_FEWEST_CELLS = 20  # a smaller plan is done before processes and parents are ready
_LEAST_SAVED_SECONDS = 0.03
_CLUSTER_BYTES = 15 * 2**20
_COPIES_OF_ROWS = 20  # in replicas, histories and compared tables
_ONE = Capacity(1, 1)
_IF_HARMLESS = "If copies can run at once, add --jobs 8."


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


@dataclass
class Shortcuts:
    """`hint` says why runs are not concurrent, unless the user has asked for that. `notes` are for the report."""

    options: Options
    hint: str = ""
    notes: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        options = self.options
        self._resources = ExitStack()
        self._monitor: SharingMonitor | None = None
        self._warm: WarmStarts | None = None
        self._is_small = bool(options.schedule or options.positions or options.statements)
        is_serial = options.jobs == 1 or (options.jobs is None and (self._is_small or _fixed_address(options)))
        if not is_serial:
            with suppress(OSError):
                self._monitor = self._resources.enter_context(closing(SharingMonitor()))
        if not (options.cold or self._is_small):
            self._warm = self._resources.enter_context(closing(WarmStarts()))

    def close(self) -> None:
        self._resources.close()

    def launcher(self, *, is_first: bool = False) -> Launcher:
        """Return the one for runs without faults."""
        if is_first and self._warm:
            return Launcher(self._monitor, [self._warm.recording()])
        return Launcher(self._monitor)

    def give_up(self) -> bool:
        """Call if the first run has failed. Return True if it was observed in a way that may have caused that."""
        was_observed = bool(self._monitor or self._warm)
        self._monitor = self._warm = None
        return was_observed

    def changed_file(self) -> str:
        return self._monitor.changed_file() if self._monitor else ""

    def prepare(self, backend: Backend) -> None:
        """Call after the first run. The parents then import while the second one runs."""
        if self._warm and not self.options.faults:
            self._warm.prepare(backend.environment())

    def choose(self, baseline: Baseline, backend: Backend, cells: int) -> Mode:
        is_worthwhile = cells >= _FEWEST_CELLS and not self._is_small
        launcher, seconds = self.launcher(), baseline.run_seconds
        if is_worthwhile and (warm := self._warm_launcher(baseline, backend)):
            launcher, seconds = warm, max(0.0, seconds - warm.saved_seconds)
        machine, clean = Machine.detect(), baseline.again
        rows = sum(attempt.block.nbytes for attempt in clean.attempts)
        parents = PARENTS * clean.exit.memory_bytes if launcher.saved_seconds else 0
        capacity = machine.capacity(clean.exit.memory_bytes + _CLUSTER_BYTES + _COPIES_OF_ROWS * rows, parents)
        if jobs := self.options.jobs:
            capacity = Capacity(jobs, min(jobs, capacity.processes))
        elif not is_worthwhile:
            capacity = _ONE
        elif obstacle := self._obstacle(capacity):
            self.hint, capacity = f"Runs go one at a time, because {obstacle}", _ONE
        if capacity.jobs == 1:
            launcher = Launcher(None, launcher.variables, launcher.saved_seconds)
        return Mode(seconds, launcher, capacity, machine.cores)

    def _obstacle(self, capacity: Capacity) -> str:
        if obstacle := _fixed_address(self.options):
            return obstacle
        if self._monitor and (path := self._monitor.shared_file()):
            return f"the program changes {path}. Keep its checkpoints and logs in CHSIM_STATE_DIR."
        if self.options.setup:
            return f"--setup may fill a source that they share. {_IF_HARMLESS}"
        if self._monitor is None:
            return f"verify cannot see here what copies of the program share. {_IF_HARMLESS}"
        if shared := self._monitor.shared():
            return f"the program {shared}. {_IF_HARMLESS}"
        return "there is memory for only one." if capacity.jobs == 1 else ""

    def _warm_launcher(self, baseline: Baseline, backend: Backend) -> Launcher | None:
        """Return it only if a warm run does the same as a cold one, and sooner."""
        if not (self._warm and self._warm.prepare(backend.environment())):
            return None
        problem = "the program's libraries could not be imported ahead of it"
        if variables := self._warm.variables(self.options.timeout):
            seen = baseline.observe(backend, Launcher(self._monitor, variables), Conditions())
            if not (problem := _difference(baseline, seen)):
                saved = min(map(_startup_seconds, (baseline.clean, baseline.again))) - _startup_seconds(seen)
                return Launcher(self._monitor, variables, saved) if saved > _LEAST_SAVED_SECONDS else None
        self.notes.append(f"All starts were cold, which is slower, because {problem}.")
        return None


def _fixed_address(options: Options) -> str:
    if options.against:
        return "they share the servers of --against. Parts of --split can run at once, each with a --database."
    if options.port or options.native_port:
        return "they share a fixed port. If the program can use CLICKHOUSE_URL, omit --port and --native-port."
    return ""


def _difference(baseline: Baseline, warm: Observation) -> str:
    if not judge_clean(warm).passed:
        return "a warm run failed"
    if _shapes(warm) not in (_shapes(baseline.clean), _shapes(baseline.again)):
        return "a warm run sent other statements"
    return "" if judge_repetition(baseline.clean, warm, baseline.keys).passed else "a warm run left other rows"


def _shapes(seen: Observation) -> set[str]:
    return {statement.shape for statement in seen.history.statements}


def _startup_seconds(seen: Observation) -> float:
    history = seen.history
    return history.statements[0].started - history.started if history.statements else 0.0
