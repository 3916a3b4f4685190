"""Find the processes that a program has started, including daemons that have left its session."""

from __future__ import annotations

import os
import time
from contextlib import suppress

import psutil

STATE_VARIABLE = "CHSIM_STATE_DIR"

_EXEC_SECONDS = 0.02


class ProcessFinder:
    """Create it before the program starts.

    A daemon has no parent that leads to the program. It is recognized by what it inherited: the run's own value of
    STATE_VARIABLE, or the run's output file as stdout or stderr.
    """

    def __init__(self, state: str, output: str) -> None:
        self._state = state
        self._output = os.path.realpath(output)
        self._earlier = set(psutil.pids())

    def running(self, session: int) -> list[psutil.Process]:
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

    def _belongs(self, process: psutil.Process, session: int) -> bool:
        if process.status() == psutil.STATUS_ZOMBIE:
            return False
        own_session = os.getsid(process.pid)
        if own_session in (session, os.getsid(0), 0):  # kernel threads have 0
            return own_session == session
        if not process.cmdline():  # during exec, the arguments and the environment are empty for a moment
            time.sleep(_EXEC_SECONDS)
        return process.environ().get(STATE_VARIABLE) == self._state or any(
            each.fd in (1, 2) and each.path == self._output for each in process.open_files()
        )
