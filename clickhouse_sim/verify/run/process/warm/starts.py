"""Start and stop the interpreters from which warm starts are forked. `hook/sitecustomize.py` is their code."""

from __future__ import annotations

import ast
import os
import subprocess
import time
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from clickhouse_sim.verify.backends.balancer import ports_in
from clickhouse_sim.verify.run.process.processes import STATE_VARIABLE
from clickhouse_sim.verify.run.process.warm.hook import sitecustomize as hook
from clickhouse_sim.verify.run.process.watchdog import folder_prefix, watchdog

PARENTS = 2  # a restart must get another hash seed, and other ids that a library makes at import

_FEWEST_MODULES = 150  # a cold start with fewer takes under a tenth of a second
_POLL_SECONDS = 0.01


class WarmStarts:
    """One run with the variables of `recording` shows what the program imports. Then `prepare` starts the parents."""

    def __init__(self) -> None:
        self._resources = ExitStack()
        self._folder = self._resources.enter_context(watchdog()).state
        self._sockets = [self._folder / f"parent{number}" for number in range(PARENTS)]
        self._parents: list[subprocess.Popen[bytes]] = []

    def close(self) -> None:
        for parent in self._parents:
            parent.kill()
            parent.wait()
        self._resources.close()

    def recording(self) -> dict[str, str]:
        return _variables("record", self._folder, os.environ)

    def prepare(self, addresses: Mapping[str, str]) -> bool:
        """Return False if the program has no Python with many imports. `addresses` were those of the recorded run."""
        if self._parents:
            return True
        recordings = [
            path.read_bytes().rstrip(b"\0").decode().splitlines() for path in self._folder.glob("*.imports")
        ]
        lines = max(recordings, key=len, default=[])
        modules = [*dict.fromkeys(line[1:] for line in lines[1:] if line.startswith(hook.MODULE))]
        if len(modules) < _FEWEST_MODULES or any(name.startswith(("gevent.", "eventlet.")) for name in modules):
            return False  # those two must patch the standard library before other modules import it
        command, folder, environment = ast.literal_eval(lines[0])
        marks = (folder_prefix(), *map(str, ports_in(addresses)))
        varying = [name for name, value in environment.items() if any(mark in value for mark in marks)]
        varying += [line[1:] for line in lines[1:] if line.startswith(hook.VARIABLE)]
        (self._folder / hook.PLAN).write_text(ascii((modules, varying)))
        environment[STATE_VARIABLE] = str(self._folder)  # by which the watchdog finds the parents
        try:
            for socket in self._sockets:
                parent = subprocess.Popen(
                    command,
                    stdin=subprocess.PIPE,  # so that no fork takes its own stdin for seekable
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    cwd=folder,
                    env=environment | _variables("serve", socket, environment),
                    start_new_session=True,
                )
                self._parents.append(parent)
                assert parent.stdin is not None
                parent.stdin.close()
        except OSError:  # a wrapper may have removed the interpreter or its folder
            return False
        return True

    def variables(self, timeout: float) -> list[dict[str, str]]:
        """Wait for the parents, and return the variables for a start from each. Return none if one has failed."""
        deadline = time.monotonic() + timeout
        while not all(socket.exists() for socket in self._sockets):
            if time.monotonic() > deadline or any(parent.poll() is not None for parent in self._parents):
                return []
            time.sleep(_POLL_SECONDS)
        return [_variables("start", socket, os.environ) for socket in self._sockets]


def _variables(role: str, path: Path, environment: Mapping[str, str]) -> dict[str, str]:
    folders = filter(None, (os.path.dirname(hook.__file__), environment.get("PYTHONPATH")))
    return {hook.ROLE: f"{role}:{path}", "PYTHONPATH": os.pathsep.join(folders)}
