"""Run another copy of the program beside the first. It has the same variables, and is watched in the same way."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

import psutil

from clickhouse_sim.verify.program.processes.start import CHECK_SECONDS, Start


class SecondCopy:
    """`spawn` starts its first process. `status` is None until a start has ended, and after a timeout."""

    def __init__(self, spawn: Callable[[], Start]) -> None:
        self._spawn = spawn
        self._start: Start | None = None
        self._waiter: threading.Thread | None = None
        self._used_seconds = 0.0
        self.status: int | None = None

    @property
    def has_begun(self) -> bool:
        return self._start is not None

    def begin(self) -> None:
        """Any thread may call this."""
        self._start = start = self._spawn()

        def wait() -> None:
            self.status = start.wait().status
            start.kill()

        self._waiter = threading.Thread(target=wait, name="chsim second copy", daemon=True)
        self._waiter.start()

    def wait(self, check: Callable[[], None]) -> None:
        """`check` may raise, to end the run."""
        while self._waiter and self._waiter.is_alive():
            self._waiter.join(CHECK_SECONDS)
            check()

    def close(self) -> None:
        if self._start:
            self._start.kill()
            self._start.reap()

    def is_running(self) -> bool:
        return bool(self._waiter and self._waiter.is_alive())

    def processes(self) -> list[psutil.Process]:
        return self._start.running() if self._start and self.is_running() else []

    def has_worked(self) -> bool:
        """Return True if its processes have used a core since the last call."""
        before = self._used_seconds
        with suppress(psutil.Error):
            self._used_seconds = sum(sum(process.cpu_times()[:4]) for process in self.processes())
        return self._used_seconds != before

    def has_address(self, address: object) -> bool:
        """Return True if one of its connections has this local address."""
        for process in self.processes():
            with suppress(psutil.Error):
                if any(connection.laddr == address for connection in process.net_connections("tcp")):
                    return True
        return False
