"""Copy the bytes of one connection in both directions, each on a thread and through a buffer of fixed size."""

from __future__ import annotations

import os
import select
import socket
import threading
import time
from array import array
from collections.abc import Callable, Iterator
from contextlib import suppress

from clickhouse_sim.verify.program.sources.requests import Reply, Request, Requests, hides_requests

_BUFFER_BYTES = 2**18
_DESCRIPTOR_BYTES = 253 * 4  # SCM_MAX_FD
_CUT_BYTES, _CUT_SECONDS = 2**20, 2.0  # a reply that is longer or slower is cut within its beginning

Ancillary = list[tuple[int, int, bytes]]
RequestGate = Callable[["Connection", Request], bool]
ReplyGate = Callable[["Connection", memoryview], bool]
"""A gate returns False to stop what it was given, and everything after it."""


class Connection:
    """Joins the program's socket and the service's. `run` closes both.

    `on_unparsed` is called if the connection carries HTTP in which the relay cannot answer.
    """

    def __init__(
        self, service: str, client: socket.socket, server: socket.socket, on_unparsed: Callable[[], None]
    ) -> None:
        self.service = service
        self._requests, self._on_unparsed = Requests(), on_unparsed
        self.is_closed = threading.Event()
        self._client, self._server = client, server
        self._closing = threading.Lock()  # so that `cut` cannot reach a descriptor that has been reused
        for side in (client, server):
            if side.family != socket.AF_UNIX:
                with suppress(OSError):
                    side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def run(self, on_request: RequestGate, on_reply: ReplyGate) -> None:
        """Return when both sides have closed the connection, or it has been cut."""
        replies = threading.Thread(target=self._copy_replies, args=(on_reply,), daemon=True)
        replies.start()
        self._copy_requests(on_request)
        replies.join()
        with self._closing:
            self._client.close()
            self._server.close()
        self.is_closed.set()

    def answer(self, response: bytes) -> None:
        """Respond in place of the service. Call from the gate, which must then stop the request."""
        self._client.sendall(response)

    def cut_reply(self, reply: Reply) -> None:
        """Pass on only a part of the reply, and close. Call from the gate of its first packet."""
        deadline = time.monotonic() + _CUT_SECONDS
        while not reply.is_over and len(reply) < _CUT_BYTES:
            if not _has_event(self._server, select.POLLIN, deadline - time.monotonic()):
                break
            if not (packet := self._server.recv(_BUFFER_BYTES)):
                break
            reply.add(packet)
        self._client.sendall(reply.first_half())
        self.cut()

    def await_departure(self, seconds: float) -> bool:
        """Return True if the program closes its side within that time."""
        return _has_event(self._client, select.POLLRDHUP, seconds)

    def cut(self) -> None:
        """Any thread may call this. Both sides see the connection close."""
        with self._closing:
            for side in (self._server, self._client):
                with suppress(OSError):
                    side.shutdown(socket.SHUT_RDWR)

    def _copy_requests(self, gate: RequestGate) -> None:
        is_open = True
        try:
            # A stopped client is still read, since unread bytes would turn the close after an answer into a reset.
            for packet, ancillary in _packets(self._client):
                for piece, request in self._requests.divide(bytes(packet)):
                    if request and hides_requests(request):
                        self._on_unparsed()
                    if is_open and request and not gate(self, request):
                        is_open = False
                        self._server.shutdown(socket.SHUT_WR)
                    if is_open:
                        _send(self._server, piece, ancillary)
                        ancillary = []
            if is_open:
                self._server.shutdown(socket.SHUT_WR)
        except OSError:
            self.cut()

    def _copy_replies(self, gate: ReplyGate) -> None:
        try:
            for number, (packet, ancillary) in enumerate(_packets(self._server)):
                if number == 0 and bytes(packet[:7]) == b"HTTP/1." and not self._requests.is_http:
                    self._on_unparsed()
                if not gate(self, packet):
                    break
                _send(self._client, packet, ancillary)
            self._client.shutdown(socket.SHUT_WR)
        except OSError:
            self.cut()


def _has_event(side: socket.socket, event: int, seconds: float) -> bool:
    poll = select.poll()
    poll.register(side, event)
    return seconds > 0 and bool(poll.poll(1000 * seconds))


def _packets(source: socket.socket) -> Iterator[tuple[memoryview, Ancillary]]:
    """Yield what arrives, with any descriptors that a Unix socket passes. Both are valid until the next one."""
    buffer = memoryview(bytearray(_BUFFER_BYTES))
    space = socket.CMSG_SPACE(_DESCRIPTOR_BYTES) if source.family == socket.AF_UNIX else 0
    while True:
        size, ancillary, _, _ = source.recvmsg_into([buffer], space, socket.MSG_CMSG_CLOEXEC)
        if not size:
            return
        try:
            yield buffer[:size], ancillary
        finally:
            for _, _, descriptors in ancillary:
                for descriptor in array("i", descriptors):
                    os.close(descriptor)


def _send(target: socket.socket, data: bytes | memoryview, ancillary: Ancillary) -> None:
    if ancillary:
        data = data[target.sendmsg([data], ancillary) :]
    if data:
        target.sendall(data)
