"""Parts between replicas over Arrow Flight: the real adapter of the `PartTransfer` port."""

from __future__ import annotations

import asyncio
from functools import partial
from threading import Event

from replica.api.errors import NetworkError
from replica.storage.runtime.environment import PartFiles, PartRequest, PartSource
from replica.storage.runtime.thread_pool import ThreadPool
from replica.storage.transfer.flight_client import PartClients
from replica.storage.transfer.flight_server import PartServer


class FlightTransfer:
    """Listens on `host:port` (0: a free port) and is known to others as `advertised_host`, by default the same.

    A fetch runs in a bounded thread pool; when it is cancelled or too late, what still arrives is dropped. It uses
    the HTTP `proxy`, if one is named.
    """

    def __init__(
        self,
        host: str = "127.0.0.1",
        port: int = 0,
        advertised_host: str | None = None,
        fetches_at_once: int = 32,
        proxy: str = "",
        secret: str | None = None,
    ) -> None:
        self._host = host
        self._port = port
        self._advertised_host = advertised_host or host
        self._clients = PartClients(proxy, secret)
        self._secret = secret
        self._server: PartServer | None = None
        self._threads = ThreadPool(fetches_at_once, "fetch")

    async def serve(self, source: PartSource) -> str:
        """Raises OSError when the address cannot be listened on."""
        self._server = PartServer(self._host, self._port, source, self._secret)
        return f"{self._advertised_host}:{self._server.port}"

    async def fetch(self, address: str, request: PartRequest, deadline_seconds: float) -> PartFiles:
        abandoned = Event()
        # The call's own deadline only frees the thread, and comes later: this one says what was missed.
        fetch = partial(self._clients.fetch, address, request, deadline_seconds + 1, abandoned)
        try:
            async with asyncio.timeout(deadline_seconds):
                return await self._threads.run(fetch)
        except TimeoutError:
            raise NetworkError(
                f"{address} did not deliver part {request.part_name} within {deadline_seconds:g} s"
            ) from None
        finally:
            abandoned.set()

    async def stop(self) -> None:
        self._threads.close(wait=False)
        self._clients.hang_up()
        if self._server is not None:
            await self._server.stop()
