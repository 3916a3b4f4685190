"""Open a replica's port for ClickHouse clients."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

from clickhouse_sim.access.secret import SECRET_VARIABLE, is_loopback, secret_from
from clickhouse_sim.cluster.client_ports import Interface, listen, listen_on_own_port
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.settings import LOOPBACK


def open_port(
    interface: Interface, folder: Path, address: tuple[str, int] | None, *, insecure: bool
) -> socket.socket:
    """Listen on `address`, or on the loopback port recorded in the replica's folder.

    Raises ClusterError if the address is in use, or is not loopback and there is neither a secret nor `insecure`.
    """
    if address is None:
        return listen_on_own_port(folder, interface)
    host, port = address
    if not (is_loopback(host) or secret_from() or insecure):
        raise ClusterError(f"{interface.title} on {host} needs a password: set {SECRET_VARIABLE}, or use {LOOPBACK}")
    return listen(host, port, f"--{interface.name}")


async def wait_for_connection(listener: socket.socket) -> None:
    """Wait until a client can be accepted."""
    loop, waiting = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listener, waiting.set)
    try:
        await waiting.wait()
    finally:
        loop.remove_reader(listener)
