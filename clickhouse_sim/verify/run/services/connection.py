"""Copy the bytes of one connection in both directions, each on a thread and through a buffer of fixed size."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from contextlib import suppress

_BUFFER_BYTES = 2**18

Gate = Callable[["Connection", memoryview], bool]
"""Takes the packet that begins a turn or its reply, and returns True if it may pass."""


class Connection:
    """Joins the program's socket and the service's. `run` closes both."""

    def __init__(self, service: str, client: socket.socket, server: socket.socket) -> None:
        self.service = service
        self.awaits_reply = False
        self.is_closed = threading.Event()
        self._client, self._server = client, server
        self._closing = threading.Lock()  # so that `cut` cannot reach a descriptor that has been reused
        for side in (client, server):
            if side.family != socket.AF_UNIX:
                with suppress(OSError):
                    side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def run(self, on_request: Gate, on_reply: Gate) -> None:
        """Return when both sides have closed the connection, or it has been cut."""
        replies = threading.Thread(target=self._copy, args=(self._server, self._client, on_reply), daemon=True)
        replies.start()
        self._copy(self._client, self._server, on_request)
        replies.join()
        with self._closing:
            self._client.close()
            self._server.close()
        self.is_closed.set()

    def cut(self) -> None:
        """Any thread may call this. Both sides see the connection close."""
        with self._closing:
            for side in (self._server, self._client):
                with suppress(OSError):
                    side.shutdown(socket.SHUT_RDWR)

    def _copy(self, source: socket.socket, target: socket.socket, gate: Gate) -> None:
        is_request = source is self._client
        buffer = memoryview(bytearray(_BUFFER_BYTES))
        try:
            while size := source.recv_into(buffer):
                if self.awaits_reply != is_request:
                    self.awaits_reply = is_request
                    if not gate(self, buffer[:size]):
                        break
                target.sendall(buffer[:size])
            target.shutdown(socket.SHUT_WR)
        except OSError:
            self.cut()
