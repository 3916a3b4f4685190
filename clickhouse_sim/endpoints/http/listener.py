"""The HTTP port of a replica. The web framework is loaded at the first connection, which keeps startup fast."""

from __future__ import annotations

import asyncio
import os
import socket
from importlib import import_module
from pathlib import Path

from clickhouse_sim.access.http_guard import HOSTS_VARIABLE, HttpGuard
from clickhouse_sim.access.secret import SECRET_VARIABLE, is_loopback, secret_from
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.http_ports import listen, listen_on_own_port
from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.endpoints.service import Service


class HttpListener:
    """Listens from its construction on: on `address`, or on the loopback port recorded in the replica's folder.

    Raises ClusterError if the address is in use, or is not loopback and there is neither a secret nor `insecure`.
    """

    def __init__(self, folder: Path, address: tuple[str, int] | None = None, *, insecure: bool = False) -> None:
        self._host = address[0] if address else LOOPBACK
        if not (is_loopback(self._host) or secret_from() or insecure):
            raise ClusterError(f"HTTP on {self._host} needs a password: set {SECRET_VARIABLE}, or use {LOOPBACK}")
        self._socket = listen(*address) if address else listen_on_own_port(folder)
        self.url = f"http://{self._host}:{self._socket.getsockname()[1]}"

    async def serve(self, service: Service) -> None:
        """Serve until cancelled, then close the port."""
        with self._socket:
            await _first_connection(self._socket)
            await asyncio.to_thread(import_module, f"{__package__}.application")
            from clickhouse_sim.endpoints.http.application import serve

            async def route() -> Service:
                return service

            await serve(self._socket, route, self._guard(service), service.queries.limit)

    def _guard(self, service: Service) -> HttpGuard:
        """The guard gets no secret, because `Credentials` checks the password."""
        hosts = os.environ.get(HOSTS_VARIABLE, "")
        if hosts or not service.credentials.password:
            hosts += f",{service.servers.local().name}"  # a list makes the Host check apply to every request
        return HttpGuard(self._host, environment={HOSTS_VARIABLE: hosts})


async def _first_connection(listener: socket.socket) -> None:
    loop, waiting = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listener, waiting.set)
    try:
        await waiting.wait()
    finally:
        loop.remove_reader(listener)
