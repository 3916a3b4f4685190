"""Start replicas by forking a launcher that has imported their modules. See `daemons/launcher.py`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from clickhouse_sim.cluster.processes import ProcessId, start_of


def can_fork() -> bool:
    """On macOS, system libraries do not survive a fork."""
    return sys.platform == "linux"


class ForkLauncher:
    """A launcher process, which imports from its construction on. It exits on `close`, or when this process does."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", "clickhouse_sim.daemons.launcher"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,
            env={**os.environ, **environment},
        )

    def fork(self, command: Sequence[str], log: Path, note: Callable[[ProcessId], None]) -> bool:
        """As `processes.spawn`. Return False if the launcher has failed, in which case no replica has started."""
        requests, responses = self._process.stdin, self._process.stdout
        assert requests is not None
        assert responses is not None
        with suppress(BrokenPipeError):
            requests.write(json.dumps([command, str(log)]).encode() + b"\n")
            if (line := responses.readline().strip()).isdigit():
                note(ProcessId(int(line), start_of(int(line)) or "gone at once"))
                requests.write(b"\n")
                return True
        return False

    def close(self, *, abort: bool = False) -> None:
        """Wait until the launcher has exited. With `abort`, kill it, since it may still be importing."""
        if abort:
            self._process.kill()
        self._process.communicate()
