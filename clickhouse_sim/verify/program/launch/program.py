"""Run the user's program, and leave none of its processes behind."""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from pathlib import Path
from typing import IO

import psutil

from clickhouse_sim.access.redaction import note_output
from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.verify.history.observation import Exit
from clickhouse_sim.verify.history.schedule import FileChange
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.confinement.routes import Route
from clickhouse_sim.verify.program.launch.commands import CommandRoute, Commands, Driver
from clickhouse_sim.verify.program.launch.launcher import PLAIN, Launcher
from clickhouse_sim.verify.program.launch.second_copy import SecondCopy
from clickhouse_sim.verify.program.launch.shared_files import SharedFiles
from clickhouse_sim.verify.program.processes.ports import PORT_VARIABLES, reserved_port
from clickhouse_sim.verify.program.processes.processes import (
    ROLE_VARIABLE,
    RUN_VARIABLE,
    SECOND_COPY,
    STATE_VARIABLE,
    ProcessFinder,
)
from clickhouse_sim.verify.program.processes.start import CHECK_SECONDS, Start, StopCondition, output_tail
from clickhouse_sim.verify.program.processes.watchdog import Watchdog, watchdog

if sys.platform == "linux":  # inotify_simple is installed only there, and merge-reports imports this module
    from clickhouse_sim.verify.program.launch.checkpoints import CheckpointWatch

_FILE_POLL_SECONDS = 0.005  # the program stands still at a change of a file until the next poll


@dataclass(eq=False, repr=False)
class Program:
    """One run of a command, which may include restarts. On success, it waits for its background processes.

    `timeout` applies separately to the setup, each start, and a daemon's shutdown. After each exit with an error,
    `should_restart` decides whether another start follows. After `stop_and_restart`, one follows unless
    `is_complete`. After a success, one follows if `should_continue`, and does not count as a restart. `folder` is the
    working directory. `check` is called while the program runs. If it raises, `run` kills the program.
    `second_copy` runs `second_command`, once it is begun. The run waits for it, and then calls `after_both`.
    """

    command: Sequence[str]
    environment: Mapping[str, str]
    timeout: float
    _: KW_ONLY
    should_restart: Callable[[], bool] = lambda: False
    is_complete: Callable[[], bool] = lambda: False
    watches_files: bool = False
    should_continue: Callable[[], bool] = lambda: False
    setup: str = ""
    teardown: str = ""
    driver_command: str = ""
    second_command: Sequence[str] = ()
    after_both: Callable[[], None] = lambda: None
    route: Route | None = None  # for the program's connections, if the launcher watches them
    command_route: CommandRoute | None = None  # for those of the other commands
    should_stop: StopCondition | None = None
    folder: Path | None = None
    check: Callable[[], None] = lambda: None
    launcher: Launcher = PLAIN
    start_variables: Callable[[], Mapping[str, str]] = dict  # further ones for the next start

    def __post_init__(self) -> None:
        self._starts = self._restarts = self._memory_bytes = 0
        self.driver: Driver | None = None
        self._watch: CheckpointWatch | None = None
        self._on_kill: Callable[[], None] = lambda: None
        self.last_changes: list[FileChange] = []  # those from the last call of `file_changes` to the exit
        self._changes_before_input: list[FileChange] | None = None
        self._current: Start | None = None
        self._killing = threading.RLock()  # a restarted program must not be found by the search for the killed one

    def run(self, on_start: Callable[[], None] = lambda: None, on_restart: Callable[[], None] = lambda: None) -> Exit:
        """Run the setup, `on_start`, the program and the teardown. Raises BadOptions if one of them cannot run.

        If the launcher watches them, their changes of the user's files are then undone.
        """
        with watchdog() as watcher, self.launcher.restoring(watcher.state) as endings:
            exit = self._run(watcher, on_start, on_restart)
        return replace(exit, has_used_state=exit.has_used_state or any(ending.has_state for ending in endings))

    def _run(self, watcher: Watchdog, on_start: Callable[[], None], on_restart: Callable[[], None]) -> Exit:
        with open(watcher.output, "a+b", opener=owner_only) as output, ExitStack() as stack:
            self._set_up(watcher, stack)
            on_start()
            with suppress(OSError):  # the setup may have removed it
                os.utime(watcher.state, (0, 0))
            if self.watches_files:
                with suppress(OSError):
                    self._watch = stack.enter_context(
                        closing(CheckpointWatch(watcher.state, self.launcher.checkpoints))
                    )
            started, state = time.monotonic(), SharedFiles(watcher.state)
            if self.driver_command:
                self.driver = stack.enter_context(self._commands.driver(self.driver_command))
            self.second_copy = stack.enter_context(closing(SecondCopy(partial(self._start_second, watcher, output))))
            exit = self._run_starts(watcher, output, on_restart)
            if exit.status is not None:
                exit = self._await_second(exit)
            with self._killing:
                self.last_changes = self.file_changes()
                exit = replace(exit, is_unwatched=self._watch is None or self._watch.is_incomplete)
                self._watch = None
            exit = replace(exit, has_used_state=not watcher.state.exists() or bool(state.changed()))
            exit = replace(exit, memory_bytes=self._memory_bytes, saved_seconds=self.launcher.saved_seconds)
            note_output(output)
            exit = replace(exit, driver_failure=self.driver.failure() if self.driver else "")
            return replace(
                exit, seconds=time.monotonic() - started, output=output_tail(output), restarts=self._restarts
            )

    def _set_up(self, watcher: Watchdog, stack: ExitStack) -> None:
        variables = {**self.environment, STATE_VARIABLE: str(watcher.state), RUN_VARIABLE: watcher.run_id}
        if self.driver_command:
            variables |= dict.fromkeys(PORT_VARIABLES, str(stack.enter_context(reserved_port())))
        self._variables = variables
        self._commands = Commands(
            variables, self.folder, self.timeout, watcher, self.check, self.launcher, self.command_route
        )
        if self.teardown:
            stack.enter_context(self._commands.teardown(self.teardown))
        if self.setup:
            self._commands.run("--setup", self.setup)
        if self.route:
            stack.enter_context(self.launcher.routed(variables, self.route))

    def _run_starts(self, watcher: Watchdog, output: IO[bytes], on_restart: Callable[[], None]) -> Exit:
        finder = ProcessFinder(watcher.state, watcher.output, psutil.pids())
        while True:
            with self._started(watcher, finder, output) as start:
                exit = start.wait() if self.should_stop is None else start.stop_when(self.should_stop)
            if self._starts_again(start, exit):
                self._restarts += 1
                on_restart()
            elif exit.status != 0 or exit.timed_out_at or not self.should_continue():
                return exit

    def _start_second(self, watcher: Watchdog, output: IO[bytes]) -> Start:
        finder = ProcessFinder(watcher.state, watcher.output, psutil.pids(), SECOND_COPY)
        variables = {**self._variables, ROLE_VARIABLE: SECOND_COPY}
        process = self.launcher.start(self.second_command, self._starts, variables, self.folder, output)
        return Start(process, finder, self.timeout, lambda: None)

    def _await_second(self, exit: Exit) -> Exit:
        """A timeout of either copy is one of the run."""
        copy = self.second_copy
        copy.wait(self.check)
        self.after_both()
        copy.wait(self.check)
        return Exit(None) if copy.has_begun and copy.status is None else replace(exit, second_status=copy.status)

    def add_input(self, command: str) -> None:
        """Run `--more-input`. Call on the thread of `run`. Raises BadOptions."""
        self._changes_before_input = self.file_changes()
        self._commands.run("--more-input", command)
        self.extend()

    def processes(self) -> list[psutil.Process]:
        """Any thread may call this."""
        with self._killing:
            return self._current.running() if self._current else []

    def all_processes(self) -> list[psutil.Process]:
        """As `processes`, with those of the second copy."""
        return [*self.processes(), *(self.second_copy.processes() if self._starts else ())]

    def _starts_again(self, start: Start, exit: Exit) -> bool:
        if start.is_interrupted:  # a job may ignore the signal and finish, but a daemon is always started again
            return not (start.process.returncode == 0 and self.should_stop is None and self.is_complete())
        return start.is_killed or bool(exit.status and self.should_restart())

    def extend(self, seconds: float = 0.0) -> None:
        """Let the timeout begin again after so many seconds. Any thread may call this."""
        if start := self._current:
            start.deadline = time.monotonic() + seconds + self.timeout

    def measure_memory(self) -> None:
        """Any thread may call this. The result has the largest measurement."""
        with self._killing, suppress(psutil.Error):
            used = sum(process.memory_info().rss for process in self.processes())
            self._memory_bytes = max(self._memory_bytes, used)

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

        def interrupt() -> None:
            on_stop()
            self.stop_and_restart()

        self.call_later(seconds, interrupt)

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        """Call it after that time, unless this start has ended or had SIGTERM by then."""
        start = self._current

        def call() -> None:
            with self._killing:
                if start is not None and start is self._current and not start.is_terminated:
                    action()

        timer = threading.Timer(seconds, call)
        timer.daemon = True
        timer.start()

    def file_changes(self) -> list[FileChange]:
        """See `CheckpointWatch.changes`. This and `kill_after` need `watches_files`."""
        with self._killing:
            changes = self._watch.changes() if self._watch else []
            if self._changes_before_input is not None:  # the later ones include those of that command
                changes, self._changes_before_input = self._changes_before_input, None
            return changes

    def kill_after(self, change: FileChange, on_kill: Callable[[], None]) -> None:
        """Kill and restart the program at that change from now, unless an earlier one is still awaited."""
        with self._killing, suppress(ProcessLookupError, psutil.Error):
            running = self.processes()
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
    def _started(self, watcher: Watchdog, finder: ProcessFinder, output: IO[bytes]) -> Iterator[Start]:
        command = self.command
        with self._killing:
            try:
                variables = {**self._variables, **self.start_variables()}
                process = self.launcher.start(command, self._starts, variables, self.folder, output)
            except OSError as problem:
                raise BadOptions(f"Cannot run {command[0]}: {problem.strerror}. Check the command after --") from None
            self._starts += 1
            interval = _FILE_POLL_SECONDS if self._watch else CHECK_SECONDS
            start = self._current = Start(process, finder, self.timeout, self.check, self._follow_files, interval)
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
            start.reap()
