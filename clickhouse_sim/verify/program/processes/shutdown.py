"""Stop a program as Docker and Kubernetes do: SIGTERM goes to its main process, which must stop the others.

A shell without `exec` dies of the signal, and a launcher may have exited long ago. The processes that they leave are
then the main ones. No process gets SIGTERM twice from verify, since a second one often aborts a shutdown.

What remains after the main process, or after the grace period, depends on the reason for the stop. A fault kills it,
as the end of a container does. The last stop of a daemon is no fault, so there it gets SIGTERM, and may flush.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

import psutil

from clickhouse_sim.verify.program.processes.processes import STATE_VARIABLE, ProcessFinder

_FAULT_GRACE_SECONDS = 30.0  # the default of Kubernetes
_LAST_GRACE_SECONDS = 10.0  # the default of Docker; behind a wrapper that keeps the signal, every run waits for it
_DELIVERY_SECONDS = 0.5
_DELIVERY_POLL_SECONDS = 0.002
_SHELLS = ("sh", "ash", "bash", "dash", "ksh", "zsh")


class Shutdown:
    """The stop of the program whose first process is `pid`. Call `begin`, and then `advance` until it has ended."""

    def __init__(self, finder: ProcessFinder, pid: int, timeout: float, *, is_fault: bool) -> None:
        self._finder = finder
        self._pid = pid
        self._is_fault = is_fault
        grace = _FAULT_GRACE_SECONDS if is_fault else _LAST_GRACE_SECONDS
        self._grace_ends = time.monotonic() + min(grace, timeout / 2)
        self._signalled: set[psutil.Process] = set()
        self._workers: set[psutil.Process] = set()  # a fault leaves these to their parents

    def begin(self) -> None:
        """Return when wrappers have passed the signal on, so that it arrives during the statement of its fault."""
        running = self._finder.running(self._pid)
        if self._is_fault:
            parents = {each.pid for each in running if not _holds(_is_shell, each)}
            self._workers = set(_children(parents, running))
        self._signal([each for each in running if each.pid == self._pid])
        deadline = time.monotonic() + _DELIVERY_SECONDS
        while not self._signalled.issuperset(running) and time.monotonic() < deadline:
            was_busy = any(_holds(_is_busy, each) for each in running)
            if not self.advance() and not was_busy:
                return
            time.sleep(_DELIVERY_POLL_SECONDS)

    def advance(self) -> bool:
        """Deal with the processes that have not had the signal, if it is their turn. Return True if it was."""
        running = self._finder.running(self._pid)
        others = [each for each in running if each not in self._signalled and not _holds(_is_warm_fork, each)]
        if not others:
            return False
        if time.monotonic() > self._grace_ends:
            due = [] if self._is_fault else others
        elif self._signalled.isdisjoint(running):
            with_parent = _children({each.pid for each in running}, others)
            due = [each for each in others if each not in with_parent and each not in self._workers]
        else:
            return False
        if due:
            self._signal(due)
        elif self._is_fault:
            self._finder.kill(self._pid)
        return True

    def _signal(self, processes: Sequence[psutil.Process]) -> None:
        self._signalled.update(processes)
        for each in processes:
            with suppress(psutil.Error):
                each.terminate()


def _children(parents: set[int], processes: Sequence[psutil.Process]) -> list[psutil.Process]:
    return [each for each in processes if _holds(lambda process: process.ppid() in parents, each)]


def _holds(condition: Callable[[psutil.Process], bool], process: psutil.Process) -> bool:
    try:
        return condition(process)
    except (OSError, psutil.Error):  # it has ended, or belongs to another user
        return False


def _is_shell(process: psutil.Process) -> bool:
    return any(os.path.basename(program) in _SHELLS for program in process.cmdline()[:1])


def _is_busy(process: psutil.Process) -> bool:
    return process.status() in (psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP)


def _is_warm_fork(process: psutil.Process) -> bool:
    """It gets its signals from its proxy. Its parent has a private folder too, but not that of the run."""
    parents_folder = psutil.Process(process.ppid()).environ().get(STATE_VARIABLE)
    return parents_folder is not None and parents_folder != process.environ().get(STATE_VARIABLE, parents_folder)
