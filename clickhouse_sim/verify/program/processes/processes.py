"""Find and kill the processes that a program has started, including daemons that have left its session."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import psutil

STATE_VARIABLE = "CHSIM_STATE_DIR"
RUN_VARIABLE = "CHSIM_RUN_ID"
ROLE_VARIABLE = "CHSIM_ROLE"  # set for the commands of a run other than the program, such as its driver
SECOND_COPY = "second-copy"  # that role is the program too

_EXEC_SECONDS = 0.02
_EXIT_SECONDS, _EXIT_POLL_SECONDS = 5.0, 0.001


class ProcessFinder:
    """`earlier` are the pids that existed before the program started, which need no check.

    A daemon has no parent that leads to the program. It is recognized by what it inherited: the run's own value of
    STATE_VARIABLE, or the run's output file as stdout or stderr. With the `role` None, the processes of
    the run's other commands count too.
    """

    def __init__(self, state: Path, output: Path, earlier: Iterable[int] = (), role: str | None = "") -> None:
        self._role = role
        self._state = str(state)
        self._output = os.path.realpath(output)
        self._earlier = set(earlier)
        self._killed: list[psutil.Process] = []

    def kill(self, session: int | None) -> None:
        """Send SIGKILL to the program's processes and their descendants."""
        killed: set[psutil.Process] = set()
        while True:  # they may fork until they are killed
            left = set(self.running(session)) - killed
            for each in list(left):
                with suppress(psutil.Error):
                    left.update(each.children(recursive=True))
            if session is not None:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(session, signal.SIGKILL)
            if not left:
                return
            killed |= left
            self._killed += left
            for each in left:
                with suppress(psutil.Error):
                    each.kill()

    def await_killed(self) -> None:
        """A killed process still completes its current system call, which may change a file."""
        deadline = time.monotonic() + _EXIT_SECONDS
        while self._killed:
            process = self._killed.pop()
            with suppress(psutil.Error):
                while process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1:
                    if time.monotonic() > deadline:
                        break
                    time.sleep(_EXIT_POLL_SECONDS)

    def running(self, session: int | None) -> list[psutil.Process]:
        """Return the running processes of the program whose first process leads `session`."""
        found = []
        checked: set[int] = set()
        while pids := set(psutil.pids()) - checked:  # a process may fork and exit between the listing and its check
            self._earlier &= pids | checked
            checked |= pids
            for pid in pids:
                with suppress(OSError, psutil.Error):
                    if pid not in self._earlier and self._belongs(process := psutil.Process(pid), session):
                        found.append(process)
            if found:
                break
        return found

    def _belongs(self, process: psutil.Process, session: int | None) -> bool:
        if process.status() == psutil.STATUS_ZOMBIE:
            return False
        own_session = os.getsid(process.pid)
        if own_session in (session, os.getsid(0), 0):  # kernel threads have 0
            return own_session == session
        variables = process.environ()
        if not (variables or process.cmdline()):  # during exec, both are empty for a moment
            time.sleep(_EXEC_SECONDS)
        variables = variables or process.environ()
        if variables.get(STATE_VARIABLE) == self._state:
            return self._role in (None, variables.get(ROLE_VARIABLE, ""))
        return self._output in _output_paths(process)


def _output_paths(process: psutil.Process) -> list[str]:
    if sys.platform != "linux":
        return [file.path for file in process.open_files() if file.fd in (1, 2)]
    paths = []
    for number in (1, 2):  # `open_files` would examine every descriptor of every concurrent run
        with suppress(OSError):
            paths.append(os.readlink(f"/proc/{process.pid}/fd/{number}"))
    return paths
