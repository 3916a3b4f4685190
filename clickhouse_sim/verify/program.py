"""Run the user's program, and leave none of its processes behind."""

from __future__ import annotations

import os
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import IO

import psutil

from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.verify.options import BadOptions
from clickhouse_sim.verify.processes import STATE_VARIABLE, ProcessFinder
from clickhouse_sim.verify.watchdog import Watchdog, watchdog

_OUTPUT_BYTES = 2000
_POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class Exit:
    """`status` is None after a timeout. `output` is the end of stdout and stderr.

    `left_running` names the processes that outlived the first one until the timeout.
    """

    status: int | None
    seconds: float
    output: str
    left_running: tuple[str, ...] = ()


class Program:
    """One run of a command, which may include a restart. On success, it waits for its background processes."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], timeout: float) -> None:
        self._command = command
        self._environment = environment
        self._timeout = timeout
        self._process: subprocess.Popen[bytes] | None = None
        self._finder: ProcessFinder | None = None
        self._left_running: tuple[str, ...] = ()
        self._restarts = False
        self._killing = threading.Lock()

    def run(self) -> Exit:
        """Raises BadOptions if the command cannot start."""
        started = time.monotonic()
        with watchdog() as watcher, open(watcher.output, "w+b", opener=owner_only) as output:
            self._finder = ProcessFinder(watcher.state, watcher.output, psutil.pids())
            status = self._run_once(watcher, output)
            with self._killing:  # the restarted program must not be found by the search for the killed one
                restarts = self._restarts
            if restarts:
                status = self._run_once(watcher, output)
            output.seek(max(0, output.seek(0, os.SEEK_END) - _OUTPUT_BYTES))
            text = output.read().decode(errors="replace").strip()
            return Exit(status, time.monotonic() - started, text, self._left_running)

    def kill_and_restart(self) -> None:
        """Call from another thread while `run` waits."""
        with self._killing:
            self._restarts = True
            self._kill()

    def _run_once(self, watcher: Watchdog, output: IO[bytes]) -> int | None:
        try:
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**os.environ, **self._environment, STATE_VARIABLE: str(watcher.state)},
                start_new_session=True,
            )
            watcher.follow(self._process.pid)
            deadline = time.monotonic() + self._timeout
            status = self._process.wait(self._timeout)
            while status == 0 and (running := self._running()):
                if time.monotonic() > deadline:
                    self._left_running = _names(running)
                    return None
                time.sleep(_POLL_SECONDS)
            return status
        except OSError as problem:
            raise BadOptions(
                f"Cannot run {self._command[0]}: {problem.strerror}. Check the command after --"
            ) from None
        except subprocess.TimeoutExpired:
            return None
        finally:
            if self._process is not None:
                self._kill()
                self._process.wait()

    def _running(self) -> list[psutil.Process]:
        assert self._process is not None
        assert self._finder is not None
        return self._finder.running(self._process.pid)

    def _kill(self) -> None:
        assert self._process is not None
        assert self._finder is not None
        self._finder.kill(self._process.pid)


def _names(processes: Sequence[psutil.Process]) -> tuple[str, ...]:
    names = set()
    for each in processes:
        with suppress(psutil.Error):
            names.add(each.name())
    return tuple(sorted(names))
