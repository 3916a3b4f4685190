"""Processes of the operating system: start one in the background, recognise it again, stop it.

A process is known by its pid and by when it started, so that a pid which the system gave to another process in
the meantime (or after a reboot) is never mistaken for it.
"""

from __future__ import annotations

import os
import signal
import stat
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

_POLL_SECONDS = 0.02
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


@dataclass(frozen=True, slots=True)
class ProcessId:
    """A pid and the start of its process, in the system's own words."""

    pid: int
    started: str

    @property
    def is_alive(self) -> bool:
        return start_of(self.pid) == self.started

    @property
    def is_paused(self) -> bool:
        """Whether a SIGSTOP holds it."""
        return _state_and_start(self.pid) == ("T", self.started)

    def send(self, number: signal.Signals) -> None:
        """Signal the process; one that is gone is left in peace."""
        if self.is_alive:
            try:
                os.kill(self.pid, number)
            except ProcessLookupError:
                return

    def wait_gone(self, seconds: float) -> bool:
        """Wait until the process is gone, at most so long; whether it is."""
        return _wait(lambda: not self.is_alive, seconds)

    def wait_paused(self, paused: bool, seconds: float) -> bool:
        """Wait until a SIGSTOP holds the process (or no longer does), at most so long; whether it is so."""
        return _wait(lambda: self.is_paused == paused, seconds)


def _wait(is_so: Callable[[], bool], seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    while not is_so():
        if time.monotonic() >= deadline:
            return False
        time.sleep(_POLL_SECONDS)
    return True


def owner_only(path: str, flags: int) -> int:
    """An `opener` for files that capture output, which can hold a credential. It also restricts an existing file."""
    descriptor = os.open(path, flags, 0o600)
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        with suppress(OSError):  # another user's file, or a file system without permissions
            os.fchmod(descriptor, 0o600)
    return descriptor


def spawn(
    command: Sequence[str],
    log: Path,
    environment: Mapping[str, str],
    note: Callable[[ProcessId], None] = lambda process: None,
) -> ProcessId:
    """Start a command in a session of its own, its output appended to `log`; it outlives its parent.

    The process starts only after `note` has recorded it, so a parent that dies leaves no untracked process.
    """
    with open(log, "ab", opener=owner_only) as output:
        process = subprocess.Popen(
            ["/bin/sh", "-c", 'read noted && exec "$@" </dev/null', "chsim", *command],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            env={**os.environ, **environment},
        )
    process.returncode = 0  # detached on purpose: this parent does not wait for it, and is not warned about it
    assert process.stdin is not None
    begun = ProcessId(process.pid, start_of(process.pid) or "gone at once")
    with process.stdin as leave:
        note(begun)
        leave.write(b"\n")
    return begun


def start_of(pid: int) -> str | None:
    """When the process with this pid started, or None when there is none (or only its zombie)."""
    _reap(pid)
    found = _state_and_start(pid)
    return None if found is None or found[0] in ("Z", "X") else found[1]


def _state_and_start(pid: int) -> tuple[str, str] | None:
    """The letter of the process's state, and when it started, in the system's words."""
    if not _BOOT_ID.exists():
        return _without_proc(pid)
    try:
        status = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    # After the command's name in parentheses: state is field 3, the start in clock ticks since boot field 22.
    fields = status.rpartition(")")[2].split()
    return fields[0], f"{_BOOT_ID.read_text().strip()} {fields[19]}"


def _without_proc(pid: int) -> tuple[str, str] | None:
    """Ask psutil. On Linux its start times move when the clock is set, so /proc is read directly there."""
    import psutil

    letters = {psutil.STATUS_STOPPED: "T", psutil.STATUS_ZOMBIE: "Z", psutil.STATUS_DEAD: "X"}
    try:
        process = psutil.Process(pid)
        return letters.get(process.status(), "R"), repr(process.create_time())
    except psutil.Error:
        return None


def _reap(pid: int) -> None:
    """Collect the exit status of a child of ours; of any other process nothing is known here."""
    try:
        os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        return
