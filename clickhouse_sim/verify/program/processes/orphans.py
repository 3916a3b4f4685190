"""Adopt the processes whose parents exit, and reap them.

With Yama, as on Ubuntu, only an ancestor can read a process's memory. Without a subreaper, a background process
would go to init, and a user other than root could no longer watch it (prctl(2)).
"""

from __future__ import annotations

import ctypes
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import psutil

REAP_SECONDS = 0.05

_SET_CHILD_SUBREAPER, _GET_CHILD_SUBREAPER = 36, 37
_LIBC = ctypes.CDLL(None)


class Orphans:
    """Makes this process a subreaper until `close`. Other code waits for the children that it has started itself."""

    def __init__(self) -> None:
        self._was_subreaper = ctypes.c_int()
        _LIBC.prctl(_GET_CHILD_SUBREAPER, ctypes.byref(self._was_subreaper), 0, 0, 0)
        _set_subreaper(1)
        self.watched: set[int] = set()  # pids that have made a held call
        self._started: set[int] = set()  # the first processes of starts
        self._starting: list[object] = []
        self._reaped_at = 0.0

    def close(self) -> None:
        self.reap(is_urgent=True)
        _set_subreaper(self._was_subreaper.value)

    @contextmanager
    def starting(self) -> Iterator[set[int]]:
        """Add the pid of a new child to the yielded set. It cannot be taken for an orphan meanwhile."""
        self._starting.append(None)
        try:
            yield self._started
        finally:
            self._starting.pop()

    def reap(self, *, is_urgent: bool) -> None:
        """Call often: a restart that finds the pid in its lock file would take a zombie for alive."""
        if not is_urgent and time.monotonic() < self._reaped_at + REAP_SECONDS:
            return
        self._reaped_at = time.monotonic()
        with suppress(ChildProcessError):
            if os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                for pid in _children():
                    with suppress(OSError):
                        if self._is_adopted(pid) and os.waitpid(pid, os.WNOHANG)[0]:
                            self.watched.discard(pid)

    def _is_adopted(self, pid: int) -> bool:
        """A child that this process has started is in its session, or leads one."""
        if os.getsid(pid) not in (pid, os.getsid(0)):
            return True
        return pid in self.watched and not self._starting and pid not in self._started


def _children() -> list[int]:
    """Orphans go to the main thread. psutil would read the status of every process."""
    try:
        with open(f"/proc/self/task/{os.getpid()}/children") as pids:
            return list(map(int, pids.read().split()))
    except FileNotFoundError:  # the kernel lacks CONFIG_PROC_CHILDREN
        return [child.pid for child in psutil.Process().children()]


def _set_subreaper(value: int) -> None:
    _LIBC.prctl(*map(ctypes.c_long, (_SET_CHILD_SUBREAPER, value, 0, 0, 0)))
