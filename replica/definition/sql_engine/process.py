"""Start and stop the engine's process, and pool the channels to it."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import suppress
from itertools import count
from pathlib import Path

from replica.definition.sql_engine.channel import ACKNOWLEDGES_CHANNELS, Channel
from replica.definition.sql_engine.port import Limits
from replica.protocol.time_zone import SERVER_ZONE

_START = (
    "import sys; standard = sys.path[:]; sys.path += sys.argv[4:]; "
    "from replica.definition.sql_engine.child import main; main(standard, *map(int, sys.argv[1:4]))"
)
_GRACE_SECONDS = 10  # after the time limit, for a query that does not check it
_IDLE_CHANNELS = 12
_SILENCE_SECONDS = 2.0  # of a call, before the engine is probed
_PROBE_SECONDS = 1.0
_FROZEN_PROBES = 4  # several, because after the machine was suspended, one can time out before the engine runs again
_LEAST_FREE_BYTES = 2**16


class EngineFrozen(Exception):
    """A call waits for an engine that neither responds nor computes."""


class EngineProcess:
    """A running engine. It has an empty environment and its own session, so Ctrl-C does not reach it."""

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self._lock = threading.RLock()  # the garbage collector can close a connection at any allocation
        self._idle: list[tuple[Channel, str, str]] = []
        # Otherwise the collector could close the socket of an abandoned connection that it also releases.
        self._open: set[Channel] = set()
        self._numbers = count(1)
        self.scratch = Path(tempfile.mkdtemp(prefix="chsim-engine-"))
        self._control, theirs = socket.socketpair()
        numbers = (theirs.fileno(), limits.seconds, limits.memory_bytes)
        libraries = {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}
        (self.scratch / "stderr").touch(0o600)
        self.ignores_case = (self.scratch / "STDERR").exists()  # its file system does
        with theirs, (self.scratch / "stderr").open("wb") as errors:
            self._child = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _START, *map(str, numbers), *_package_folders()],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                cwd=self.scratch,
                env={"TZ": SERVER_ZONE.name, "TMPDIR": str(self.scratch), "HOME": str(self.scratch), **libraries},
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        self.pid = self._child.pid

    @property
    def is_running(self) -> bool:
        return self._child.poll() is None

    def acquire(self, preamble: str = "") -> tuple[Channel, str, bool]:
        """Return a channel, the `log_comment` of its queries, and whether its session has run the preamble.

        If it has not, the session is fresh.
        """
        with self._lock:
            for wanted in (preamble, ""):
                if found := [each for each in self._idle if each[2] == wanted]:
                    self._idle.remove(found[-1])
                    return *found[-1][:2], wanted == preamble
            end, tag = self._new_session(_SILENCE_SECONDS)
            self._open.add(channel := Channel(end, self._check_silence))
            return channel, tag, not preamble

    def _new_session(self, timeout: float) -> tuple[socket.socket, str]:
        ours, theirs = socket.socketpair()
        theirs.setblocking(True)
        ours.settimeout(timeout)
        with self._lock, theirs, suppress(OSError):  # if the engine has died, the first call reports it
            tag = next(self._numbers).to_bytes(8)
            socket.send_fds(self._control, [tag], [theirs.fileno()])
            if ACKNOWLEDGES_CHANNELS:
                self._control.settimeout(self.limits.seconds + _GRACE_SECONDS)
                self._control.recv(1)
        return ours, tag.hex()

    def _check_silence(self, timeouts: int) -> None:
        """Raise TimeoutError if a call has exceeded the time limit, and EngineFrozen."""
        if timeouts * _SILENCE_SECONDS >= self.limits.seconds + _GRACE_SECONDS:
            raise TimeoutError
        if all(self.is_frozen() for _ in range(_FROZEN_PROBES)):
            raise EngineFrozen

    def is_frozen(self) -> bool:
        """Return True if, for a second, the engine neither opens a session nor uses any CPU time.

        It opens sessions during a long query. While it starts, or on an overloaded machine, it uses CPU time.
        """
        end, _ = self._new_session(_PROBE_SECONDS / 2)
        with end, suppress(OSError):
            end.shutdown(socket.SHUT_WR)  # the engine then closes its end
            if not _stays_open(end):
                return False
            used = self._cpu_seconds()
            return used is not None and _stays_open(end) and self._cpu_seconds() == used
        return False

    def _cpu_seconds(self) -> float | None:
        import psutil  # slow to import, and rarely needed

        with suppress(psutil.Error):
            times = psutil.Process(self.pid).cpu_times()
            return float(times.user + times.system)
        return None

    @property
    def is_disk_full(self) -> bool:
        """Whether the disk of the scratch folder is full."""
        with suppress(OSError):
            return shutil.disk_usage(self.scratch.parent).free < _LEAST_FREE_BYTES
        return False

    def release(self, channel: Channel, tag: str, preamble: str | None) -> None:
        """Keep a channel whose session has run only the preamble. None means that it has other changes."""
        with self._lock, suppress(OSError):
            if preamble is None:
                channel.send({"call": "reset"})
            self._idle.append((channel, tag, preamble or ""))
            if len(self._idle) <= _IDLE_CHANNELS:
                return
            channel = self._idle.pop(0)[0]
        self.discard(channel)

    def discard(self, channel: Channel) -> None:
        """Close a channel that cannot be used again."""
        self._open.discard(channel)
        channel.close()

    def stop(self) -> str:
        """Kill the process and remove its files. Return its last line of error output."""
        self._child.kill()
        self._child.wait()
        with self._lock:
            self.close_descriptors()
            lines = []
            with suppress(OSError):
                lines = (self.scratch / "stderr").read_text(errors="replace").strip().splitlines()
            shutil.rmtree(self.scratch, ignore_errors=True)
        return lines[-1] if lines else f"exit status {self._child.returncode}"

    def close_descriptors(self) -> None:
        """Close this process's ends. After a fork, that leaves the engine to the parent."""
        assert self._child.stdin is not None
        self._child.stdin.close()
        self._control.close()
        while self._idle:
            self.discard(self._idle.pop()[0])


def _stays_open(end: socket.socket) -> bool:
    try:
        end.recv(1)
    except TimeoutError:
        return True
    return False


def _package_folders() -> list[str]:
    """Return the folders of our packages and of chdb. The rest of `sys.path` can hold modules of the same names."""
    with_chdb = [os.path.abspath(each) for each in sys.path if any(Path(each).glob("chdb/_chdb*.so"))]
    return [str(Path(__file__).parents[3]), *with_chdb[:1]]
