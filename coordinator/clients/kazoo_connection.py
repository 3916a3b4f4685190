"""kazoo's connection, with requests and responses on the event loop.

kazoo's thread connects and authenticates, and then lends the socket to the loop, which saves each request two
hand-overs. The thread keeps sending pings, so a busy loop does not lose its session. It gets the socket back to close
the session. While the socket is lent, only the loop reads, and both write through one buffer without blocking.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import EXCEPTIONS
from kazoo.protocol.connection import ConnectionHandler

from coordinator.core.codes import ErrorCode, ends_session

_LENGTH_BYTES = 4
_READ_BYTES = 2**16  # more than a TLS record, so that none of one stays behind
_LAST_XID = 2**31 - 1
_NOT_READY = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class LoopConnection(ConnectionHandler):  # type: ignore[misc]
    """Construct it on the loop. `on_ready` is called on kazoo's thread, and `on_broken` on the loop."""

    _xid: int

    def __init__(self, client: KazooClient, on_ready: Callable[[], None], on_broken: Callable[[], None]) -> None:
        super().__init__(client, client._conn_retry.copy(), logger=client.logger)
        self._loop = asyncio.get_running_loop()
        self._on_ready, self._on_broken = on_ready, on_broken
        self._lock = threading.Lock()  # guards the lent socket and `_unsent`
        self._is_lent = self._is_over = False
        self._watched: int | None = None  # a duplicate of the descriptor, which kazoo's thread cannot close
        self._received, self._unsent = bytearray(), bytearray()
        self._sent_at = 0.0
        self.granted_timeout_seconds = 0.0  # until the handshake
        self._select, self.handler.select = self.handler.select, self._select_unless_lent

    # --- on the loop --------------------------------------------------------------------------------------------

    def attach(self) -> None:
        """Start reading responses. Call it after `on_ready`."""
        with self._lock:
            if self._is_lent:
                self._watched = socket.dup(self._socket.fileno())
                self._loop.add_reader(self._watched, self._guarded, self._receive)

    def detach(self) -> None:
        """Leave the socket to kazoo's thread for good."""
        self.end_loan()
        if self._watched is not None:
            self._loop.remove_reader(self._watched)
            self._loop.remove_writer(self._watched)
            socket.close(self._watched)
            self._watched = None

    def send(self, record: Any, response: object) -> None:
        """Send a request. Either `response` gets its outcome, as kazoo's `AsyncResult` would, or the session ends."""
        self._guarded(self._send, record, response)

    def _guarded(self, step: Callable[..., None], *arguments: object) -> None:
        try:
            step(*arguments)
        except Exception:
            self._on_broken()

    def _send(self, record: Any, response: object) -> None:
        self._xid = self._xid % _LAST_XID + 1
        body = self._xid.to_bytes(4) + record.type.to_bytes(4, signed=True) + record.serialize()
        self.client._pending.append((record, response, self._xid))
        self._sent_at = time.monotonic()
        self._offer(len(body).to_bytes(_LENGTH_BYTES) + body)
        if self._unsent:
            self._flush()

    def _flush(self) -> None:
        if self._watched is None:
            return
        if self._offer(b"") and self._unsent:
            self._loop.add_writer(self._watched, self._guarded, self._flush)
        else:
            self._loop.remove_writer(self._watched)

    def _receive(self) -> None:
        received = self._received
        with self._lock, suppress(*_NOT_READY):
            self.ping_outstanding.clear()  # its response may be behind many others
            if not (self._is_lent and (data := self._socket.recv(_READ_BYTES))):
                raise ConnectionResetError
            received += data
        while self._is_lent and len(received) >= _LENGTH_BYTES + int.from_bytes(received[:_LENGTH_BYTES]):
            self._read_socket(0)

    # --- on either thread ---------------------------------------------------------------------------------------

    def end_loan(self) -> None:
        """After this, the loop does not touch the socket."""
        with self._lock:
            self._is_lent, self._is_over = False, True

    def _offer(self, message: bytes) -> bool:
        """Write what the socket takes now, and keep the rest. Return False if it is not lent. Raises OSError."""
        with self._lock:
            if self._is_lent:
                self._unsent += message
                with suppress(*_NOT_READY):
                    while self._unsent:
                        del self._unsent[: self._socket.send(self._unsent)]
            return self._is_lent

    def _read(self, length: int, timeout: float) -> bytes:
        data = bytes(self._received[:length])
        del self._received[:length]
        return data if len(data) == length else data + super()._read(length - len(data), timeout)

    def _read_response(self, header: Any, buffer: bytes, offset: int) -> Any:
        if header.err not in EXCEPTIONS:  # kazoo would fail on it, so it gets a code of the same kind
            known = ErrorCode.CONNECTION_LOSS if ends_session(header.err) else ErrorCode.SYSTEM_ERROR
            header = header._replace(err=known)
        return super()._read_response(header, buffer, offset)

    # --- on kazoo's thread --------------------------------------------------------------------------------------

    def _connect(self, *address: object) -> Any:
        read_timeout_ms, connect_timeout_ms = super()._connect(*address)
        # kazoo does not keep the granted timeout. It only returns each host's share of it.
        self.granted_timeout_seconds = connect_timeout_ms * len(self.client.hosts) / 1000
        with self._lock:
            self._is_lent = not self._is_over
        self._on_ready()
        return read_timeout_ms, connect_timeout_ms

    def _write(self, message: bytes, timeout: float) -> None:
        if not self._offer(message):
            unsent, self._unsent = self._unsent, bytearray()
            super()._write(unsent + message, timeout)
        elif self._unsent:
            self._loop.call_soon_threadsafe(self._guarded, self._flush)

    def _select_unless_lent(
        self, readers: Sequence[Any], writers: Sequence[Any], others: Sequence[Any], timeout: float
    ) -> Any:
        """When this times out, kazoo sends a ping, or ends the session if the last one is still outstanding."""
        if not self._is_lent:
            return self._select(readers, writers, others, timeout)
        left = timeout
        while left > 0 and not self._loop.is_closed():
            if (ready := self._select([self._read_sock], [], [], left))[0]:
                return ready
            with self._lock:
                if self._select([self._socket], [], [], 0)[0]:  # the loop is too busy to read it
                    self.ping_outstanding.clear()
            left = 0 if self.ping_outstanding.is_set() else self._sent_at + timeout - time.monotonic()
        if self._loop.is_closed():
            raise ConnectionAbortedError
        return [], [], []
