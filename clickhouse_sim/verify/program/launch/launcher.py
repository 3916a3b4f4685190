"""Create the program's processes: the first one of a start, cold or warm, and the parents of warm starts."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence, Set
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from clickhouse_sim.verify.injection.balancer import ports_in
from clickhouse_sim.verify.program.confinement.files.guard import Ending
from clickhouse_sim.verify.program.confinement.routes import Route
from clickhouse_sim.verify.program.confinement.seccomp import uninterruptible_numbers
from clickhouse_sim.verify.program.confinement.sharing import Origin, SharingMonitor
from clickhouse_sim.verify.program.launch import uninterrupted
from clickhouse_sim.verify.program.processes.ports import PORT_VARIABLES
from clickhouse_sim.verify.program.processes.processes import ROLE_VARIABLE, SECOND_COPY, STATE_VARIABLE


@dataclass(frozen=True, slots=True)
class Launcher:
    """The starts of a run take turns in getting one set of `variables`, with which `WarmStarts` reaches them.

    `saved_seconds` is how much sooner such a start sends its first statement than a cold one.
    """

    monitor: SharingMonitor | None = None
    variables: Sequence[Mapping[str, str]] = ({},)
    saved_seconds: float = 0.0
    has_cold_restarts: bool = False

    @property
    def checkpoints(self) -> Set[str]:
        """The paths of those that the program keeps outside CHSIM_STATE_DIR."""
        return self.monitor.files.checkpoints if self.monitor else frozenset()

    def cold(self) -> Launcher:
        return Launcher(self.monitor)

    def routed(self, environment: Mapping[str, str], route: Route) -> AbstractContextManager[None]:
        """Within the block, `route` chooses the addresses of the watched processes with these variables."""
        if self.monitor is None:
            return nullcontext()
        return self.monitor.routed(_origin(environment), route)

    def restoring(self, state: Path) -> AbstractContextManager[list[Ending]]:
        """See `SharingMonitor.restoring`. The list stays empty if the run is not watched."""
        return self.monitor.restoring(str(state)) if self.monitor else nullcontext([])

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
    if monitor and monitor.has_timer and os.uname().machine == "x86_64":
        numbers = ",".join(map(str, uninterruptible_numbers()))
        command = [sys.executable, "-I", "-S", uninterrupted.__file__, numbers, *command]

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
        return monitor.start(start, _origin(environment)._replace(is_parent=is_parent))


def _origin(environment: Mapping[str, str]) -> Origin:
    role = environment.get(ROLE_VARIABLE, "")
    return Origin(environment.get(STATE_VARIABLE, ""), "" if role == SECOND_COPY else role, own_ports(environment))


def own_ports(environment: Mapping[str, str]) -> set[int]:
    """Return the ports of a run's cluster, and the one that it has for `--driver`."""
    port = environment.get(PORT_VARIABLES[0], "")
    return ports_in(environment) | ({int(port)} if port.isdigit() else set())
