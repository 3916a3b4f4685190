"""Choose the ports that clients connect to. A replica's are recorded in its folder, so that a restart keeps them."""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.settings import LOOPBACK

_BACKLOG = 4096
# Below the ephemeral range, so that no outgoing connection takes the port of a stopped server.
_SPARE_PORTS = range(18_200, 32_000)
_SPARE_TRIES = 100


@dataclass(frozen=True, slots=True)
class Interface:
    """A protocol for ClickHouse clients. `name` is its option, its key in the status and the stem of its file."""

    name: str
    title: str
    variable: str
    first_port: int
    container_port: int

    def file(self, folder: Path) -> Path:
        return folder / f"{self.name}_port"


HTTP = Interface("http", "HTTP", "CHSIM_HTTP_PORT", 8123, 8123)
NATIVE = Interface("native", "native TCP", "CHSIM_NATIVE_PORT", 9000, 9001)  # in a container, Flight has 9000
INTERFACES = (HTTP, NATIVE)


def assign_ports(folders: Sequence[Path]) -> None:
    """Give consecutive ports to replicas that have none. Raises ClusterError for a bad port in the environment.

    If one of these ports is in use, the rest may belong to another cluster's stopped replicas. Then only the first
    replica tries its port.
    """
    for interface in INTERFACES:
        _assign(interface, [interface.file(folder) for folder in folders])


def _assign(interface: Interface, files: Sequence[Path]) -> None:
    text = os.environ.get(interface.variable) or str(interface.first_port)
    if not text.isdecimal() or int(text) + len(files) > 65_536:
        raise ClusterError(
            f"{interface.variable} must be the first replica's port, or 0 for any free ports, not {text!r}"
        )
    wanted = {port: file for port, file in enumerate(files, int(text)) if int(text) and not recorded_port(file)}
    free = list(filter(_is_free, wanted))
    for port in free:
        if len(free) == len(wanted) or port == int(text):
            _record(wanted[port], port)


def listen_on_own_port(folder: Path, interface: Interface = HTTP) -> socket.socket:
    """Listen on loopback, on the recorded port if it is free and otherwise on a new one. Raises ClusterError."""
    recorded = recorded_port(interface.file(folder))
    for port in filter(None, (recorded, *_candidates(1))):
        with suppress(ClusterError):
            listener = listen(LOOPBACK, port)
            if port != recorded:
                _record(interface.file(folder), port)
            return listener
    raise ClusterError(f"cannot find a free {interface.title} port on {LOOPBACK}: name one with --{interface.name}")


def free_ports(count: int) -> list[int]:
    """Return distinct loopback ports that are free now, for servers that start later. Raises ClusterError."""
    if len(ports := list(islice(filter(_is_free, _candidates(count)), count))) < count:
        raise ClusterError(
            f"cannot find a free port from {_SPARE_PORTS[0]} to {_SPARE_PORTS[-1]} on {LOOPBACK}: stop other servers"
        )
    return ports


def listen(host: str, port: int, option: str = "port") -> socket.socket:
    """Return a listening socket. Raises ClusterError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host.strip("[]"), port), family=family, backlog=_BACKLOG)
    except OSError as problem:
        raise ClusterError(f"cannot listen on {host}:{port}: {problem.strerror}. Choose another {option}") from None


def _candidates(count: int) -> list[int]:
    return random.SystemRandom().sample(_SPARE_PORTS, count + _SPARE_TRIES)


def _is_free(port: int) -> bool:
    with suppress(ClusterError), listen(LOOPBACK, port):
        return True
    return False


def recorded_port(file: Path) -> int:
    """Return the port in a file of `Interface.file`, or 0."""
    try:
        port = int(file.read_text())
    except (OSError, ValueError):
        return 0
    return port if 0 < port < 65_536 else 0


def _record(file: Path, port: int) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"{port}\n")
