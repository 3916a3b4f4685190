"""Start and stop the interpreters from which warm starts are forked. `hook/sitecustomize.py` is their code."""

from __future__ import annotations

import ast
import os
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from clickhouse_sim.verify.backends.authority import TRUST_VARIABLES
from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import own_ports, spawn
from clickhouse_sim.verify.program.processes.processes import RUN_VARIABLE, STATE_VARIABLE
from clickhouse_sim.verify.program.processes.watchdog import folder_prefix, watchdog
from clickhouse_sim.verify.program.warm.hook import sitecustomize as hook

PARENTS = 2  # a restart must get another hash seed, and other ids that a library makes at import

_FEWEST_MODULES = 150  # a cold start with fewer takes under a tenth of a second
_PATCHING_PACKAGES = ("gevent", "eventlet")
_POLL_SECONDS = 0.01


class OnlyCold(Exception):
    """Starts cannot be warm. The message completes "because"."""


class NothingToGain(OnlyCold):
    """The program is not one that warm starts are for."""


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

    def prepare(self, addresses: Mapping[str, str], monitor: SharingMonitor | None = None) -> None:
        """Start the parents, unless they run. `addresses` were those of the recorded run. Raises OnlyCold.

        A fork inherits the filter of its parent, so `monitor` watches every warm start.
        """
        if self._parents:
            return
        header, *lines = self._longest_recording()
        modules = _modules_to_import(lines)
        command, folder, environment = ast.literal_eval(header)
        marks = _marks_of_run(environment, addresses)
        varying = [name for name, value in environment.items() if any(mark in value for mark in marks)]
        for name in set(varying).intersection(TRUST_VARIABLES):  # all later runs have the same value, or none
            varying.remove(name)
            del environment[name]
            if value := addresses.get(name) or os.environ.get(name):
                environment[name] = value
        varying += [line[1:] for line in lines if line.startswith(hook.VARIABLE)]
        has_varying_arguments = any(mark in word for word in command for mark in marks)
        (self._folder / hook.PLAN).write_text(ascii((modules, varying, has_varying_arguments)))
        environment[STATE_VARIABLE] = str(self._folder)  # by which the watchdog finds the parents
        try:
            for socket in self._sockets:
                variables = environment | _variables("serve", socket, environment)
                parent = spawn(command, variables, folder, monitor, is_parent=True)
                self._parents.append(parent)
                assert parent.stdin is not None
                parent.stdin.close()
        except OSError as error:  # a wrapper may have removed the interpreter or its folder
            raise OnlyCold(f"{command[0]} cannot be started without its wrapper: {error.strerror}") from None

    def variables(self, timeout: float) -> list[dict[str, str]]:
        """Wait for the parents, and return the variables for a start from each. Raises OnlyCold."""
        deadline = time.monotonic() + timeout
        while not all(socket.exists() for socket in self._sockets):
            if time.monotonic() > deadline or any(parent.poll() is not None for parent in self._parents):
                raise OnlyCold("the program's libraries could not be imported ahead of it")
            time.sleep(_POLL_SECONDS)
        return [_variables("start", socket, os.environ) for socket in self._sockets]

    def left_out(self) -> list[str]:
        """Describe the packages that each start imports itself, as in `etl reads CLICKHOUSE_URL`."""
        path = self._folder / hook.LEFT_OUT
        return list(dict.fromkeys(path.read_text().splitlines())) if path.exists() else []

    def _longest_recording(self) -> list[str]:
        recordings = (path.read_bytes().rstrip(b"\0").decode() for path in self._folder.glob("*.imports"))
        lines = max(map(str.splitlines, recordings), key=len, default=[])
        if not lines:
            raise NothingToGain("warm starts are only for Python 3.10 or later on Linux, with verify's PYTHONPATH")
        return lines


def _modules_to_import(recording: Sequence[str]) -> list[str]:
    """Return the modules that the recorded run imported, in their order. Raises OnlyCold."""
    modules = [*dict.fromkeys(line[1:] for line in recording if line.startswith(hook.MODULE))]
    if len(modules) < _FEWEST_MODULES:
        raise NothingToGain("the program imports so few modules that a cold start is quick")
    for package in _PATCHING_PACKAGES:
        if any(name.startswith(f"{package}.") for name in modules):
            raise OnlyCold(f"{package} must patch the standard library before other modules import it")
    return modules


def _marks_of_run(environment: Mapping[str, str], addresses: Mapping[str, str]) -> list[str]:
    """Return the folder, ports and id of the recorded run. A value that contains one differs in the next run."""
    marks = [folder_prefix(), *map(str, own_ports({**environment, **addresses}))]
    if run_id := environment.get(RUN_VARIABLE):
        marks.append(run_id)
    return marks


def _variables(role: str, path: Path, environment: Mapping[str, str]) -> dict[str, str]:
    folders = filter(None, (os.path.dirname(hook.__file__), environment.get("PYTHONPATH")))
    return {hook.ROLE: f"{role}:{path}", "PYTHONPATH": os.pathsep.join(folders)}
