"""Create the program's processes: the first one of a start, cold or warm, and the parents of warm starts."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from clickhouse_sim.verify.backends.balancer import ports_in
from clickhouse_sim.verify.run.process.ports import PORT_VARIABLES
from clickhouse_sim.verify.run.process.processes import STATE_VARIABLE
from clickhouse_sim.verify.run.process.routes import Route
from clickhouse_sim.verify.run.process.sharing import SharingMonitor


@dataclass(frozen=True, slots=True)
class Launcher:
    """The starts of a run take turns in getting one set of `variables`, with which `WarmStarts` reaches them.

    `saved_seconds` is how much sooner such a start sends its first statement than a cold one.
    """

    monitor: SharingMonitor | None = None
    variables: Sequence[Mapping[str, str]] = ({},)
    saved_seconds: float = 0.0
    has_cold_restarts: bool = False

    def cold(self) -> Launcher:
        return Launcher(self.monitor)

    def routed(self, environment: Mapping[str, str], route: Route) -> AbstractContextManager[None]:
        """Within the block, `route` chooses the addresses of the run that has these variables, if it is watched."""
        if self.monitor is None:
            return nullcontext()
        return self.monitor.routed(environment[STATE_VARIABLE], own_ports(environment), route)

    def start(
        self,
        command: Sequence[str],
        number: int,
        environment: Mapping[str, str],
        folder: Path | None,
        output: IO[bytes],
    ) -> subprocess.Popen[bytes]:
        """`number` counts the starts of the run. Raises OSError."""
        variables = {**os.environ, **environment}
        if number == 0 or not self.has_cold_restarts:
            variables |= self.variables[number % len(self.variables)]
        return spawn(command, variables, folder, self.monitor, output=output)


PLAIN = Launcher()


def spawn(
    command: Sequence[str],
    environment: Mapping[str, str],
    folder: Path | None,
    monitor: SharingMonitor | None,
    *,
    is_parent: bool = False,
    output: IO[bytes] | None = None,
) -> subprocess.Popen[bytes]:
    """Start a process in a session of its own. The streams default to /dev/null. Raises OSError.

    The stdin of a parent of warm starts is a pipe, so that no fork takes its own for seekable.
    """

    def start() -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            command,
            stdin=subprocess.PIPE if is_parent else nothing,
            stdout=output or nothing,
            stderr=output or nothing,
            cwd=folder,
            env=environment,
            start_new_session=True,
        )

    with open(os.devnull, "r+b") as nothing:  # a watched thread could not open it if the monitor had ended
        if monitor is None:
            return start()
        return monitor.start(start, environment.get(STATE_VARIABLE, ""), own_ports(environment), is_parent=is_parent)


def own_ports(environment: Mapping[str, str]) -> set[int]:
    """Return the ports of a run's cluster, and the one that it has for `--driver`."""
    port = environment.get(PORT_VARIABLES[0], "")
    return ports_in(environment) | ({int(port)} if port.isdigit() else set())
