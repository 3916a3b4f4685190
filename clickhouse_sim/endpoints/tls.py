"""Accept TLS and plain connections on one port.

A client speaks first in both of ClickHouse's protocols, and only a TLS handshake begins with the byte 0x16. A plain
connection reaches the server as it is. For the other kind, the server gets one end of a socket pair, and two threads
relay between its other end and the client:

    client <-- TLS --> _Relay <-- plain --> server

The server can therefore peek, half-close and poll as on any socket, which `ssl.SSLSocket` does not allow.
"""

from __future__ import annotations

import selectors
import socket
import ssl
import struct
import threading
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

_HANDSHAKE = b"\x16"
_CHUNK_BYTES = 2**18
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)
_LAST_RESPONSE_SECONDS = 1.0


@dataclass(slots=True)
class Tls:
    """The certificate of some ports, and what their clients have done."""

    context: ssl.SSLContext
    has_handshake: bool = False  # a client has begun one
    has_refusal: bool = False  # and has left without a request, as when it does not trust the certificate

    def __post_init__(self) -> None:
        self.context.num_tickets = 0  # a client that closes its socket with one unread would reset the connection


def accepting(tls: Tls | None, listener: socket.socket) -> socket.socket:
    """Return the socket to use and close in place of `listener`."""
    return _Listener(listener, tls) if tls else listener


class _Listener(socket.socket):
    """`accept` never blocks, and returns a client once its first byte has arrived."""

    def __init__(self, listener: socket.socket, tls: Tls) -> None:
        self._selector = selectors.DefaultSelector()  # has this socket, and the clients that have sent nothing yet
        super().__init__(fileno=listener.detach())
        self._tls = tls
        self.setblocking(False)
        self._selector.register(super().fileno(), selectors.EVENT_READ)

    def fileno(self) -> int:
        """Return a descriptor that is readable when `accept` has work, so that a server waits for it as usual."""
        return -1 if super().fileno() < 0 else self._selector.fileno()

    def accept(self) -> tuple[socket.socket, Any]:
        while ready := self._selector.select(0):
            key, _ = ready[0]
            if isinstance(client := key.fileobj, socket.socket):
                self._selector.unregister(client)
                return self._plain(client), key.data
            client, address = super().accept()
            self._selector.register(client, selectors.EVENT_READ, address)
        raise BlockingIOError

    def close(self) -> None:
        for key in list((self._selector.get_map() or {}).values()):
            if isinstance(key.fileobj, socket.socket):
                key.fileobj.close()
        self._selector.close()
        super().close()

    def _plain(self, client: socket.socket) -> socket.socket:
        try:
            if client.recv(1, socket.MSG_PEEK) != _HANDSHAKE:
                return client
        except OSError:  # the server will find that the client has gone
            return client
        self._tls.has_handshake = True
        ours, servers = socket.socketpair()
        threading.Thread(target=_Relay(client, ours, self._tls).run, name="chsim TLS requests", daemon=True).start()
        return servers


class _Relay:
    """Passes on data, the end of each direction and resets, so that either side sees what it would without TLS."""

    def __init__(self, client: socket.socket, server: socket.socket, tls: Tls) -> None:
        self._client = client
        self._server = server
        self._tls = tls
        self._has_request = False
        # With buffers, OpenSSL does not see the end of the client's input, after which it would refuse to send.
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = tls.context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._lock = threading.Lock()  # for those three; never held while a socket blocks

    def run(self) -> None:
        responses = threading.Thread(target=self._pass_responses, name="chsim TLS responses", daemon=True)
        with self._client, self._server:
            try:
                self._shake_hands()
            except OSError:
                self._tls.has_refusal = True
                return
            responses.start()
            try:
                self._pass_requests()
            except OSError:  # one side has gone. If it is the server, its last response may still be on the way.
                _shut_down(self._server, socket.SHUT_RDWR)
                responses.join(_LAST_RESPONSE_SECONDS)
                _shut_down(self._client, socket.SHUT_RDWR)
            if not self._has_request:  # Node checks the certificate after the handshake
                self._tls.has_refusal = True
            responses.join()

    def _shake_hands(self) -> None:
        self._client.setblocking(True)
        self._client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := self._client.recv(_CHUNK_BYTES):
            self._incoming.write(data)
            try:
                with suppress(ssl.SSLWantReadError):
                    return self._session.do_handshake()
            finally:  # after a failure, this is the alert that gives the reason
                self._client.sendall(self._outgoing.read())
        raise ConnectionAbortedError

    def _pass_requests(self) -> None:
        data = b""  # the first request may have come with the end of the handshake
        while True:
            plain, has_ended = self._decrypt(data)
            if plain:
                self._has_request = True
                self._server.sendall(plain)
            if has_ended or not (data := self._client.recv(_CHUNK_BYTES)):
                break
        self._server.shutdown(socket.SHUT_WR)

    def _decrypt(self, data: bytes) -> tuple[bytes, bool]:
        """Also return True if the client has announced the end of its data."""
        pieces = []
        with self._lock:
            self._incoming.write(data)
            try:
                while piece := self._session.read(_CHUNK_BYTES):
                    pieces.append(piece)
            except ssl.SSLWantReadError:
                return b"".join(pieces), False
            except ssl.SSLZeroReturnError:  # in place of no bytes, once the server has announced its end too
                pass
        return b"".join(pieces), True

    def _pass_responses(self) -> None:
        try:
            while plain := self._server.recv(_CHUNK_BYTES):
                with self._lock:
                    self._session.write(plain)
                    data = self._outgoing.read()
                self._client.sendall(data)
            with self._lock:
                with suppress(ssl.SSLWantReadError):  # it would wait for the client's announcement
                    self._session.unwrap()
                data = self._outgoing.read()
            self._client.sendall(data)
            self._client.shutdown(socket.SHUT_WR)
        except OSError:  # the client has gone, or the server has closed its socket with unread input
            with suppress(OSError):
                self._client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            _shut_down(self._client, socket.SHUT_RD)  # these two wake the other thread
            _shut_down(self._server, socket.SHUT_RDWR)


def _shut_down(connection: socket.socket, direction: int) -> None:
    with suppress(OSError):
        connection.shutdown(direction)
