"""The native port of a replica. The protocol is loaded at the first connection, which keeps startup fast."""

from __future__ import annotations

import asyncio
from importlib import import_module
from pathlib import Path

from clickhouse_sim.cluster.client_ports import NATIVE
from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.endpoints.listening import open_port, wait_for_connection
from clickhouse_sim.endpoints.service import Service


class NativeListener:
    """Listens from its construction on. See `open_port` for the arguments and errors."""

    def __init__(self, folder: Path, address: tuple[str, int] | None = None, *, insecure: bool = False) -> None:
        self._socket = open_port(NATIVE, folder, address, insecure=insecure)
        self.address = f"{address[0] if address else LOOPBACK}:{self._socket.getsockname()[1]}"

    async def serve(self, service: Service) -> None:
        """Serve until cancelled, then close the port."""
        with self._socket:
            await wait_for_connection(self._socket)
            await asyncio.to_thread(import_module, f"{__package__}.server")
            from clickhouse_sim.endpoints.native.server import serve

            await serve(self._socket, lambda: service)
