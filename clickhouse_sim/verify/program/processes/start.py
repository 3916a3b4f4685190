"""Wait for one start of a command, or stop it."""

from __future__ import annotations

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import IO, Protocol

import psutil

from clickhouse_sim.verify.history.observation import Exit
from clickhouse_sim.verify.program.processes.processes import ProcessFinder
from clickhouse_sim.verify.program.processes.shutdown import Shutdown

CHECK_SECONDS = 0.1

_OUTPUT_BYTES = 16_000  # a Java exception's message precedes a long stack trace
_POLL_SECONDS = 0.02
_TERMINATED = (0, -signal.SIGTERM, 128 + signal.SIGTERM)


class StopCondition(Protocol):
    """Decides when a daemon has finished. With `has_goal`, a daemon is also stopped and judged at the timeout."""

    has_goal: bool

    def __call__(self, started: float, /) -> bool:
        """`started` is the time.monotonic() of the daemon's latest start."""

    def extended(self, deadline: float, /) -> float:
        """Return the time at which the condition's own waits end, if they began before the deadline."""


@dataclass(slots=True)
class Start:
    """One start of a command: its first process and all that it starts."""

    process: subprocess.Popen[bytes]
    finder: ProcessFinder
    timeout: float
    check: Callable[[], None]
    on_poll: Callable[[], None] = lambda: None
    poll_seconds: float = CHECK_SECONDS  # while it waits for the first process
    deadline: float = 0.0
    is_terminated: bool = False
    is_interrupted: bool = False  # by a fault
    is_killed: bool = False  # likewise
    _shutdown: Shutdown | None = None

    def wait(self) -> Exit:
        self.deadline = time.monotonic() + self.timeout
        # Popen.wait polls if it has a timeout, and each wake-up takes the GIL from a cluster.
        waiter = threading.Thread(target=self.process.wait, name="chsim exit", daemon=True)
        waiter.start()
        while (status := self.process.poll()) is None:
            if time.monotonic() > self.deadline:
                return Exit(None)
            self._poll()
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
        """Begin the shutdown, unless it has begun."""
        if not self.is_terminated:
            self.is_terminated = True
            shutdown = Shutdown(self.finder, self.process.pid, self.timeout, is_fault=self.is_interrupted)
            shutdown.begin()
            self._shutdown = shutdown  # only now, since another thread may be polling

    def _poll(self) -> None:
        self.on_poll()
        if self._shutdown:
            self._shutdown.advance()

    def _sleep(self, seconds: float) -> None:
        self._poll()
        time.sleep(seconds)
        self.check()

    def kill(self) -> None:
        self.finder.kill(self.process.pid)

    def reap(self) -> None:
        """Call after `kill`. Return when all processes have ended."""
        self.process.wait()
        self.finder.await_killed()


def output_tail(output: IO[bytes]) -> str:
    start = output.seek(max(0, output.seek(0, os.SEEK_END) - _OUTPUT_BYTES))
    text = output.read().decode(errors="replace").strip()
    return text.split("\n", 1)[-1] if start else text  # a credential in a cut line would not be recognized


def _names(processes: Sequence[psutil.Process]) -> tuple[str, ...]:
    names = set()
    for each in processes:
        with suppress(psutil.Error):
            names.add(each.name())
    return tuple(sorted(names))
