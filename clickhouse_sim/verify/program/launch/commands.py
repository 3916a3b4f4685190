"""Run the shell commands that accompany the program: `--setup`, `--more-input`, `--driver` and `--teardown`.

They get the program's variables, but no fault reaches them: they have no relay, and a kill spares them.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO

import psutil

from clickhouse_sim.access.redaction import note_output, redacted
from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.confinement.routes import Route
from clickhouse_sim.verify.program.launch.launcher import Launcher, spawn
from clickhouse_sim.verify.program.processes.processes import ROLE_VARIABLE, ProcessFinder
from clickhouse_sim.verify.program.processes.start import Start, output_tail
from clickhouse_sim.verify.program.processes.watchdog import Watchdog

_OUTPUT_LINES = 20
_DRIVER_LINES = 3

CommandRoute = Callable[[str, Callable[[], list[psutil.Process]]], AbstractContextManager[Route]]
"""Takes an option, and a function that returns its processes. The block raises Refused if an address was refused."""


class Driver:
    """The command of `--driver`, which runs beside the program."""

    def __init__(self, start: Start, output: IO[bytes]) -> None:
        self._start = start
        self._output = output
        self._ended_at = math.inf

    def ended_at(self) -> float:
        """Return the time.monotonic() at which all its processes had ended, or infinity."""
        if self._ended_at == math.inf and self._start.process.poll() is not None and not self._start.running():
            self._ended_at = time.monotonic()
        return self._ended_at

    @property
    def has_failed(self) -> bool:
        return bool(self._start.process.poll())

    def failure(self) -> str:
        """Call at the end of the run. Return a sentence unless the driver has succeeded."""
        if self.has_failed:
            problem = f"--driver exited with status {self._start.process.returncode}."
        elif self.ended_at() == math.inf:
            problem = "--driver had not finished when the program ended."
        else:
            return ""
        return _with_output(problem, self._output, _DRIVER_LINES)


@dataclass(frozen=True, slots=True)
class Commands:
    """The fields are as in `Program`."""

    environment: Mapping[str, str]
    folder: Path | None
    timeout: float
    watcher: Watchdog
    check: Callable[[], None]
    launcher: Launcher
    route: CommandRoute | None

    def run(self, option: str, command: str) -> None:
        """Wait for the command and its background processes. Raises BadOptions unless it succeeds."""
        with self._started(option, command) as (start, output):
            status = start.wait().status
            if status == 0:
                return
            problem = f"{option} exited with status {status}."
            if status is None:
                problem = (
                    f"{option} or a process that it started was still running after {self.timeout:g} s. "
                    "Start servers before chsim verify, or raise --timeout."
                )
            raise BadOptions(_with_output(problem, output, _OUTPUT_LINES))

    @contextmanager
    def driver(self, command: str) -> Iterator[Driver]:
        with self._started("--driver", command) as (start, output):
            yield Driver(start, output)

    @contextmanager
    def teardown(self, command: str) -> Iterator[None]:
        """Run it after the block, even if the run was cancelled or its setup has failed."""
        uncancelled = replace(self, check=lambda: None)
        try:
            yield
        except BaseException:
            with suppress(BadOptions):  # it would hide the first error
                uncancelled.run("--teardown", command)
            raise
        uncancelled.run("--teardown", command)

    @contextmanager
    def _started(self, option: str, command: str) -> Iterator[tuple[Start, IO[bytes]]]:
        role = option.removeprefix("--")
        path = self.watcher.output.with_name(role)
        finder = ProcessFinder(self.watcher.state, path, psutil.pids(), role)
        with open(path, "a+b", opener=owner_only) as output, ExitStack() as stack:
            variables = {**os.environ, **self.environment, ROLE_VARIABLE: role}
            start: Start | None = None
            if self.route:
                route = self.route(option, lambda: start.running() if start else finder.running(None))
                stack.enter_context(self.launcher.routed(variables, stack.enter_context(route)))
            try:
                process = spawn(
                    ["/bin/sh", "-c", command], variables, self.folder, self.launcher.monitor, output=output
                )
            except OSError as problem:
                raise BadOptions(f"Cannot run {option}: {problem.strerror}. Check --workdir") from None
            start = Start(process, finder, self.timeout, self.check)
            try:
                yield start, output
            finally:
                start.kill()
                start.reap()
                note_output(output)


def _with_output(problem: str, output: IO[bytes], count: int) -> str:
    note_output(output)
    lines = redacted(output_tail(output)).splitlines()[-count:]
    return "\n".join([f"{problem} Its output ends with:", *lines]) if lines else problem
