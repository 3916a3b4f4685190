"""Run the user's program, and leave none of its processes behind."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import IO

import psutil

from clickhouse_sim.verify.options import BadOptions

_OUTPUT_BYTES = 2000
_POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class Exit:
    """`status` is None after a timeout. `output` is the end of stdout and stderr."""

    status: int | None
    seconds: float
    output: str


class Program:
    """One run of a command, which may include a restart. On success, it waits for its background processes."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], timeout: float) -> None:
        self._command = command
        self._environment = environment
        self._timeout = timeout
        self._process: subprocess.Popen[bytes] | None = None
        self._restarts = False

    def run(self) -> Exit:
        """Raises BadOptions if the command cannot start."""
        started = time.monotonic()
        with tempfile.TemporaryDirectory(prefix="chsim-state-") as state, tempfile.TemporaryFile() as output:
            status = self._run_once(state, output)
            if self._restarts:
                status = self._run_once(state, output)
            output.seek(max(0, output.seek(0, os.SEEK_END) - _OUTPUT_BYTES))
            return Exit(status, time.monotonic() - started, output.read().decode(errors="replace").strip())

    def kill_and_restart(self) -> None:
        """Call from another thread while `run` waits."""
        self._restarts = True
        self._kill()

    def _run_once(self, state: str, output: IO[bytes]) -> int | None:
        try:
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**os.environ, **self._environment, "CHSIM_STATE_DIR": state},
                start_new_session=True,
            )
            deadline = time.monotonic() + self._timeout
            status = self._process.wait(self._timeout)
            while status == 0 and _session_members(self._process.pid):
                if time.monotonic() > deadline:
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

    def _kill(self) -> None:
        assert self._process is not None
        process, descendants = self._process, []
        if process.returncode is None:
            with suppress(psutil.Error):
                descendants = psutil.Process(process.pid).children(recursive=True)
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        for each in descendants + _session_members(process.pid):  # those that have left the process group
            with suppress(psutil.Error):
                each.kill()


def _session_members(session: int) -> list[psutil.Process]:
    """Return the running processes of a session, including those whose parent has exited."""
    members = []
    for pid in psutil.pids():
        with suppress(OSError, psutil.Error):
            if os.getsid(pid) == session and (process := psutil.Process(pid)).status() != psutil.STATUS_ZOMBIE:
                members.append(process)
    return members
