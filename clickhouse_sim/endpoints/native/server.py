"""Accept connections on the event loop, and give each a thread of its own."""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress

from clickhouse_sim.endpoints.listening import wait_for_connection
from clickhouse_sim.endpoints.native import server_packets
from clickhouse_sim.endpoints.native.channel import Channel
from clickhouse_sim.endpoints.native.connection import Balance, NativeConnection
from clickhouse_sim.endpoints.service import Service
from replica.api.errors import NetworkError, TooManySimultaneousQueries, as_clickhouse_error

_log = logging.getLogger(__name__)

_MAX_CONNECTIONS = 4096  # max_connections
_CHECK_SECONDS = 0.1  # interactive_delay
_BACKOFF_SECONDS = 1.0
_SHUTDOWN_SECONDS = 1.0


async def serve(listener: socket.socket, route: Callable[[], Service], balance: Balance | None = None) -> None:
    """Serve on a listening socket until cancelled. See `NativeConnection` for the functions, which may block."""
    listener.setblocking(False)
    connections = _Connections(route, balance)
    try:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_CHECK_SECONDS if connections.threads else None):
                    await wait_for_connection(listener)
            await connections.check_clients()
            try:
                with suppress(BlockingIOError, ConnectionAbortedError):
                    while True:
                        connections.add(Channel(listener.accept()[0]))
            except OSError as problem:  # such as too many open files
                _log.warning("Cannot accept a native connection: %s", problem)
                await asyncio.sleep(_BACKOFF_SECONDS)
    finally:
        await asyncio.to_thread(connections.close)


class _Connections:
    def __init__(self, route: Callable[[], Service], balance: Balance | None) -> None:
        self._route = route
        self._balance = balance
        self.threads: dict[NativeConnection, threading.Thread] = {}

    def add(self, channel: Channel) -> None:
        connection = NativeConnection(channel, self._route, self._balance)
        thread = threading.Thread(target=self._serve, args=(connection,), name="native", daemon=True)
        self.threads[connection] = thread
        if len(self.threads) <= _MAX_CONNECTIONS:
            with suppress(RuntimeError):  # the system has no more threads
                thread.start()
                return
        del self.threads[connection]
        with closing(channel), suppress(NetworkError):
            channel.send(
                server_packets.exception(TooManySimultaneousQueries("Too many connections: close idle ones"))
            )

    async def check_clients(self) -> None:
        """Look for Cancel packets and disconnects, which a thread cannot see while it waits for the engine."""
        queries = [query for connection in list(self.threads) if (query := connection.query)]

        def check() -> None:
            for query in queries:
                query.check_client()

        if queries:
            await asyncio.to_thread(check)

    def close(self) -> None:
        """Cancel the queries, and give their threads a moment to send the last responses."""
        threads, deadline = self.threads.copy(), time.monotonic() + _SHUTDOWN_SECONDS
        for connection in threads:
            if query := connection.query:
                query.cancellation.cancel()
            connection.channel.shut_down(socket.SHUT_RD)
        for connection, thread in threads.items():
            thread.join(max(0, deadline - time.monotonic()))
            connection.channel.shut_down(socket.SHUT_RDWR)

    def _serve(self, connection: NativeConnection) -> None:
        try:
            connection.serve()
        except Exception as problem:
            error = as_clickhouse_error(problem, ". See the server's log")
            connection.channel.send_last(server_packets.exception(error))
            raise
        finally:
            del self.threads[connection]
            connection.channel.close()
