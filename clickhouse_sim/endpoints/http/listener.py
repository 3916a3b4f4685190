"""The HTTP port of a replica. The web framework is loaded at the first connection, which keeps startup fast."""

from __future__ import annotations

import asyncio
import os
from importlib import import_module
from pathlib import Path

from clickhouse_sim.access.http_guard import HOSTS_VARIABLE, HttpGuard
from clickhouse_sim.cluster.client_ports import HTTP
from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.endpoints.listening import open_port, wait_for_connection
from clickhouse_sim.endpoints.service import Service


class HttpListener:
    """Listens from its construction on. See `open_port` for the arguments and errors."""

    def __init__(self, folder: Path, address: tuple[str, int] | None = None, *, insecure: bool = False) -> None:
        self._host = address[0] if address else LOOPBACK
        self._socket = open_port(HTTP, folder, address, insecure=insecure)
        self.url = f"http://{self._host}:{self._socket.getsockname()[1]}"

    async def serve(self, service: Service) -> None:
        """Serve until cancelled, then close the port."""
        with self._socket:
            await wait_for_connection(self._socket)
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
