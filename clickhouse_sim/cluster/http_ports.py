"""Choose each replica's HTTP port, and record it in the replica's folder so that a restart keeps it."""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.settings import LOOPBACK

HTTP_PORT = 8123
PORT_VARIABLE = "CHSIM_HTTP_PORT"

_FILE = "http_port"
_BACKLOG = 4096
# Below the ephemeral range, so that no outgoing connection takes the port of a stopped replica.
_SPARE_PORTS = range(18_200, 32_000)


def assign_ports(folders: Sequence[Path]) -> None:
    """Give consecutive ports to replicas that have none. Raises ClusterError for a bad `CHSIM_HTTP_PORT`.

    If one of these ports is in use, the rest may belong to another cluster's stopped replicas. Then only the first
    replica tries its port.
    """
    text = os.environ.get(PORT_VARIABLE) or str(HTTP_PORT)
    if not text.isdecimal() or int(text) + len(folders) > 65_536:
        raise ClusterError(f"{PORT_VARIABLE} must be the first replica's port, or 0 for any free ports, not {text!r}")
    wanted = {port: folder for port, folder in enumerate(folders, int(text)) if int(text) and not _recorded(folder)}
    free = list(filter(_is_free, wanted))
    for port in free:
        if len(free) == len(wanted) or port == int(text):
            _record(wanted[port], port)


def listen_on_own_port(folder: Path) -> socket.socket:
    """Listen on loopback, on the recorded port if it is free and otherwise on a new one. Raises ClusterError."""
    recorded = _recorded(folder)
    for port in filter(None, (recorded, *random.SystemRandom().sample(_SPARE_PORTS, 100))):
        with suppress(ClusterError):
            listener = listen(LOOPBACK, port)
            if port != recorded:
                _record(folder, port)
            return listener
    raise ClusterError(f"cannot find a free HTTP port on {LOOPBACK}: name one with --http")


def listen(host: str, port: int) -> socket.socket:
    """Return a listening socket. Raises ClusterError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host.strip("[]"), port), family=family, backlog=_BACKLOG)
    except OSError as problem:
        raise ClusterError(f"cannot listen on {host}:{port}: {problem.strerror}. Choose another --http") from None


def _is_free(port: int) -> bool:
    with suppress(ClusterError), listen(LOOPBACK, port):
        return True
    return False


def _recorded(folder: Path) -> int:
    try:
        port = int((folder / _FILE).read_text())
    except (OSError, ValueError):
        return 0
    return port if 0 < port < 65_536 else 0


def _record(folder: Path, port: int) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / _FILE).write_text(f"{port}\n")
