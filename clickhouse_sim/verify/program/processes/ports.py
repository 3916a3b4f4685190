"""Reserve a port on which a program can listen, also again after a kill."""

from __future__ import annotations

import secrets
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from clickhouse_sim.verify.options.errors import BadOptions

PORT_VARIABLES = ("CHSIM_PORT", "PORT")

_PORTS = range(20_000, 32_768)  # below those that systems give out by themselves
_ATTEMPTS = 200


@contextmanager
def reserved_port() -> Iterator[int]:
    """Yield a free TCP port. Holding the UDP port of that number keeps other runs from choosing it."""
    for _ in range(_ATTEMPTS):
        port = secrets.choice(_PORTS)
        with socket.socket(type=socket.SOCK_DGRAM) as reservation:
            try:
                reservation.bind(("127.0.0.1", port))
                with socket.socket() as trial:
                    trial.bind(("127.0.0.1", port))
            except OSError:
                continue
            yield port
            return
    raise BadOptions(f"--driver needs a free port from {_PORTS.start} to {_PORTS.stop - 1}. Close some programs")
