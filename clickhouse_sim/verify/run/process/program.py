"""Run the user's program, and leave none of its processes behind."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, replace
from pathlib import Path
from typing import IO, Protocol

import psutil

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.verify.history.observation import Exit
from clickhouse_sim.verify.history.schedule import FileChange
from clickhouse_sim.verify.options import BadOptions
from clickhouse_sim.verify.run.process.checkpoints import CheckpointWatch
from clickhouse_sim.verify.run.process.launcher import PLAIN, Launcher
from clickhouse_sim.verify.run.process.processes import STATE_VARIABLE, ProcessFinder
from clickhouse_sim.verify.run.process.shared_files import SharedFiles
from clickhouse_sim.verify.run.process.watchdog import Watchdog, watchdog

_OUTPUT_BYTES = 16_000  # a Java exception's message precedes a long stack trace
_SETUP_LINES = 20
_POLL_SECONDS = 0.02
_CHECK_SECONDS = 0.1
_FILE_POLL_SECONDS = 0.005  # the program stands still at a change of a file until the next poll
_TERMINATED = (0, -signal.SIGTERM, 128 + signal.SIGTERM)


class StopCondition(Protocol):
    """Decides when a daemon has finished. With `has_goal`, a daemon is also stopped and judged at the timeout."""

    has_goal: bool

    def __call__(self, started: float, /) -> bool:
        """`started` is the time.monotonic() of the daemon's latest start."""

    def extended(self, deadline: float, /) -> float:
        """Return the time at which the condition's own waits end, if they began before the deadline."""


@dataclass(eq=False, repr=False)
class Program:
    """One run of a command, which may include restarts. On success, it waits for its background processes.

    `timeout` applies separately to the setup, each start, and a daemon's shutdown. After each exit with an error,
    `should_restart` decides whether another start follows. After `stop_and_restart`, one follows unless
    `is_complete`. `folder` is the working directory. `check` is called while the program runs. If it raises, `run`
    kills the program.
    """

    command: Sequence[str]
    environment: Mapping[str, str]
    timeout: float
    _: KW_ONLY
    should_restart: Callable[[], bool] = lambda: False
    is_complete: Callable[[], bool] = lambda: False
    watches_files: bool = False
    setup: str = ""
    should_stop: StopCondition | None = None
    folder: Path | None = None
    check: Callable[[], None] = lambda: None
    launcher: Launcher = PLAIN

    def __post_init__(self) -> None:
        self._restarts = self._memory_bytes = 0
        self._watch: CheckpointWatch | None = None
        self._on_kill: Callable[[], None] = lambda: None
        self.last_changes: list[FileChange] = []  # those from the last call of `file_changes` to the exit
        self._current: _Start | None = None
        self._killing = threading.RLock()  # a restarted program must not be found by the search for the killed one

    def run(self, on_start: Callable[[], None] = lambda: None, on_restart: Callable[[], None] = lambda: None) -> Exit:
        """Run the setup, `on_start` and the program. Raises BadOptions if the setup or the start fails."""
        with watchdog() as watcher, open(watcher.output, "a+b", opener=owner_only) as output, ExitStack() as stack:
            finder = ProcessFinder(watcher.state, watcher.output, psutil.pids())
            if self.setup:
                with self._started(PLAIN, ["/bin/sh", "-c", self.setup], watcher, finder, output) as start:
                    exit = start.wait()
                self._check_setup(exit, _tail(output))
                output.truncate(0)
            on_start()
            with suppress(OSError):  # the setup may have removed it
                os.utime(watcher.state, (0, 0))
            if self.watches_files:
                with suppress(OSError):
                    self._watch = stack.enter_context(closing(CheckpointWatch(watcher.state)))
            started, state = time.monotonic(), SharedFiles(watcher.state)
            while True:
                with self._started(self.launcher, self.command, watcher, finder, output) as start:
                    exit = start.wait() if self.should_stop is None else start.stop_when(self.should_stop)
                if not self._starts_again(start, exit):
                    break
                self._restarts += 1
                on_restart()
            with self._killing:
                self.last_changes = self.file_changes()
                exit = replace(exit, is_unwatched=self._watch is None or self._watch.is_incomplete)
                self._watch = None
            exit = replace(exit, has_used_state=not watcher.state.exists() or bool(state.changed()))
            exit = replace(exit, memory_bytes=self._memory_bytes, saved_seconds=self.launcher.saved_seconds)
            return replace(exit, seconds=time.monotonic() - started, output=_tail(output), restarts=self._restarts)

    def _starts_again(self, start: _Start, exit: Exit) -> bool:
        if start.is_interrupted:  # a job may ignore the signal and finish, but a daemon is always started again
            return not (start.process.returncode == 0 and self.should_stop is None and self.is_complete())
        return start.is_killed or bool(exit.status and self.should_restart())

    def extend(self) -> None:
        """Let the timeout begin again. Any thread may call this."""
        if start := self._current:
            start.deadline = time.monotonic() + self.timeout

    def measure_memory(self) -> None:
        """Any thread may call this. The result has the largest measurement."""
        with self._killing, suppress(psutil.Error):
            running = self._current.running() if self._current else []
            self._memory_bytes = max(self._memory_bytes, sum(process.memory_info().rss for process in running))

    def kill_and_restart(self) -> None:
        """Call from another thread while `run` waits. Does nothing if the program is not running."""
        with self._killing:
            if self._current is not None:
                self._current.is_killed = True
                self._current.kill()

    def stop_and_restart(self) -> None:
        """As `kill_and_restart`, with SIGTERM. A program that runs until the timeout is killed."""
        with self._killing:
            if self._current is not None:
                self._current.is_interrupted = True
                self._current.terminate()

    def stop_after(self, seconds: float, on_stop: Callable[[], None]) -> None:
        """Stop and restart the program after that time, unless this start has ended or had SIGTERM by then."""
        start = self._current

        def interrupt() -> None:
            with self._killing:
                if start is not None and start is self._current and not start.is_terminated:
                    on_stop()
                    self.stop_and_restart()

        timer = threading.Timer(seconds, interrupt)
        timer.daemon = True
        timer.start()

    def file_changes(self) -> list[FileChange]:
        """See `CheckpointWatch.changes`. This and `kill_after` need `watches_files`."""
        with self._killing:
            return self._watch.changes() if self._watch else []

    def kill_after(self, change: FileChange, on_kill: Callable[[], None]) -> None:
        """Kill and restart the program at that change from now, unless an earlier one is still awaited."""
        with self._killing, suppress(ProcessLookupError, psutil.Error):
            running = self._current.running() if self._current else []
            if running and self._watch and not self._watch.remaining:
                self._on_kill = on_kill
                # A wrapper may have started the loader in a process group of its own.
                youngest = max(running, key=lambda process: (process.create_time(), process.pid))
                self._watch.arm(change, os.getpgid(youngest.pid))

    def _follow_files(self) -> None:
        with self._killing:
            if self._current and self._watch and self._watch.remaining and self._watch.step(self._current.running()):
                self._on_kill()
                self.kill_and_restart()

    @contextmanager
    def _started(
        self, launcher: Launcher, command: Sequence[str], watcher: Watchdog, finder: ProcessFinder, output: IO[bytes]
    ) -> Iterator[_Start]:
        with self._killing:
            try:
                environment = {**self.environment, STATE_VARIABLE: str(watcher.state)}
                process = launcher.start(command, self._restarts, environment, self.folder, output)
            except OSError as problem:
                raise BadOptions(f"Cannot run {command[0]}: {problem.strerror}. Check the command after --") from None
            interval = _FILE_POLL_SECONDS if self._watch else _CHECK_SECONDS
            start = self._current = _Start(process, finder, self.timeout, self.check, self._follow_files, interval)
        try:
            watcher.follow(process.pid)
            yield start
        finally:
            with self._killing:
                self._follow_files()
                if self._watch:
                    self._watch.disarm()
                self._current = None
                start.kill()
            process.wait()

    def _check_setup(self, exit: Exit, output: str) -> None:
        if exit.status == 0:
            return
        problem = f"--setup exited with status {exit.status}."
        if exit.status is None:
            problem = (
                f"--setup or a process that it started was still running after {self.timeout:g} s. "
                "Start servers before chsim verify, or raise --timeout."
            )
        lines = redacted(output).splitlines()[-_SETUP_LINES:]
        raise BadOptions("\n".join([problem + " Its output ends with:" * bool(lines), *lines]))


@dataclass(slots=True)
class _Start:
    """One start of a command: its first process and all that it starts."""

    process: subprocess.Popen[bytes]
    finder: ProcessFinder
    timeout: float
    check: Callable[[], None]
    on_poll: Callable[[], None]
    poll_seconds: float  # while it waits for the first process
    deadline: float = 0.0
    is_terminated: bool = False
    is_interrupted: bool = False  # by a fault
    is_killed: bool = False  # likewise

    def wait(self) -> Exit:
        self.deadline = time.monotonic() + self.timeout
        # Popen.wait polls if it has a timeout, and each wake-up takes the GIL from a cluster.
        waiter = threading.Thread(target=self.process.wait, name="chsim exit", daemon=True)
        waiter.start()
        while (status := self.process.poll()) is None:
            if time.monotonic() > self.deadline:
                return Exit(None)
            self.on_poll()
            waiter.join(self.poll_seconds)
            self.check()
        if status not in (_TERMINATED if self.is_terminated else (0,)):
            return Exit(status)
        while running := self.running():
            if time.monotonic() > self.deadline:
                return Exit(None, left_running=_names(running))
            self._sleep(_POLL_SECONDS)
        return Exit(0)

    def stop_when(self, should_stop: StopCondition) -> Exit:
        started = time.monotonic()
        self.deadline = started + self.timeout
        while (status := self.process.poll()) is None or (status == 0 and self.running()):
            if self.is_interrupted:
                break
            is_met, now, deadline = should_stop(started), time.monotonic(), self.deadline
            if is_met or (now > deadline and now > should_stop.extended(deadline)):
                if not is_met and not should_stop.has_goal:
                    return Exit(None, timed_out_at=deadline)
                self.terminate()
                return replace(self.wait(), stopped_at=now, timed_out_at=0.0 if is_met else deadline)
            self._sleep(_POLL_SECONDS)
        return self.wait()

    def running(self) -> list[psutil.Process]:
        return self.finder.running(self.process.pid)

    def terminate(self) -> None:
        """Send SIGTERM only once, since a second one often aborts a shutdown."""
        if not self.is_terminated:
            self.is_terminated = True
            self.finder.terminate(self.process.pid)

    def _sleep(self, seconds: float) -> None:
        self.on_poll()
        time.sleep(seconds)
        self.check()

    def kill(self) -> None:
        self.finder.kill(self.process.pid)


def _tail(output: IO[bytes]) -> str:
    start = output.seek(max(0, output.seek(0, os.SEEK_END) - _OUTPUT_BYTES))
    text = output.read().decode(errors="replace").strip()
    return text.split("\n", 1)[-1] if start else text  # a credential in a cut line would not be recognized


def _names(processes: Sequence[psutil.Process]) -> tuple[str, ...]:
    names = set()
    for each in processes:
        with suppress(psutil.Error):
            names.add(each.name())
    return tuple(sorted(names))
