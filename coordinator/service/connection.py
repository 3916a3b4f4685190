"""One client connection: request framing, buffered output and backpressure."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import closing
from typing import Protocol

from coordinator.core.processor import Peer
from coordinator.wire.four_letter import ConnectionStatus
from coordinator.wire.protocol import (
    Arrival,
    ConnectRequest,
    FourLetterWord,
    Inbound,
    ProtocolViolation,
)

_log = logging.getLogger(__name__)

_MOST_UNANSWERED_FRAMES = 1000
_MOST_UNANSWERED_BYTES = 1 << 20


class Server(Protocol):
    """What a connection asks of its server."""

    def opened(self, connection: Connection) -> None: ...

    def lost(self, connection: Connection) -> None: ...

    def shake_hands(self, connection: Connection, request: ConnectRequest) -> None:
        """Give the connection its session, or refuse it."""
        ...

    def serve(self, connection: Connection, peer: Peer, arrivals: Iterator[Arrival]) -> bool:
        """Execute requests until they run out or the connection must wait. Return False if it must close."""
        ...

    def answer_word(self, connection: Connection, word: str) -> None: ...

    def flush(self) -> None:
        """Send all released frames, with one write per connection."""
        ...


class Connection(asyncio.Protocol):
    """One socket."""

    def __init__(self, server: Server) -> None:
        self.peer: Peer | None = None
        self.host = ""
        self.timeout_ms = 0
        self.unanswered = 0
        self.unanswered_bytes = 0
        self._server = server
        self._inbound = Inbound()
        self._transport: asyncio.Transport | None = None
        self._ready: list[bytes] = []
        self._ready_bytes = 0
        self.has_more = False  # requests that have arrived and wait for their turn
        self._next_turn: asyncio.Handle | None = None
        self._ending = False
        self._deaf = False  # ignore further input
        self._slow_reader = False
        self.received = self._sent = 0
        self._established_ms = 0
        self._port = 0

    # --- called by asyncio --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._established_ms = int(asyncio.get_running_loop().time() * 1000)
        self.host, self._port = (transport.get_extra_info("peername") or ("", 0))[:2]
        self._server.opened(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._server.lost(self)

    def data_received(self, data: bytes) -> None:
        if not self._deaf:
            self._inbound.feed(data)
            self._work()

    def pause_writing(self) -> None:
        self._slow_reader = True
        self._throttle()

    def resume_writing(self) -> None:
        self._slow_reader = False
        self._throttle()

    # --- serving what has arrived -------------------------------------------------------------------------------

    def _work(self) -> None:
        """Serve buffered requests until backpressure applies."""
        self.has_more, self._next_turn = False, None
        if self._transport is None or self._deaf:
            return
        try:
            with closing(self._inbound.arrivals()) as arrivals:
                if self.peer is None and (first := next(arrivals, None)) is not None:
                    self._open(first)
                if self.peer is not None:
                    self._deaf = not self._server.serve(self, self.peer, arrivals)
        except ProtocolViolation as violation:
            _log.info("%s: %s; closing the connection", self._address, violation)
            self._deaf = True
            self.abort()
        self._server.flush()
        self._throttle()

    def _open(self, first: Arrival) -> None:
        self.received += 1
        match first:
            case ConnectRequest():
                self._server.shake_hands(self, first)
            case FourLetterWord(word):
                self._server.answer_word(self, word)
        self._deaf = self.peer is None

    def room(self) -> tuple[int, int]:
        """Return how many more frames and bytes may be queued; negative if the client must read some first."""
        frames = -1 if self._slow_reader else _MOST_UNANSWERED_FRAMES - self.unanswered
        return frames, _MOST_UNANSWERED_BYTES - self.unanswered_bytes - self._ready_bytes

    def _throttle(self) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        must_wait = min(self.room()) < 0
        if must_wait or self.has_more:  # read no more than can be served
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()
        if self.has_more and not must_wait and self._next_turn is None:
            self._next_turn = asyncio.get_running_loop().call_soon(self._work)

    # --- called by the server -----------------------------------------------------------------------------------

    def write(self, frame: bytes | None, count: int = 1) -> None:
        """Queue `count` joined frames for the next flush. None closes the connection then."""
        if frame is None:
            self._ending = True
        elif not self._ending:
            self._sent += count
            self._ready.append(frame)
            self._ready_bytes += len(frame)

    def flush(self) -> None:
        if self._transport is None:
            return
        if self._ready:
            self._transport.write(b"".join(self._ready))
            self._ready.clear()
            self._ready_bytes = 0
        if self._ending and self._slow_reader:
            self._transport.abort()
        elif self._ending:
            self._transport.close()
        else:
            self._throttle()

    def abort(self) -> None:
        """Close the connection and discard unsent data."""
        if self._transport is not None:
            self._transport.abort()

    def status(self, now_ms: int) -> ConnectionStatus:
        return ConnectionStatus(
            address=self._address,
            session_id=0 if self.peer is None else self.peer.session_id,
            timeout_ms=self.timeout_ms,
            queued=self.unanswered,
            received=self.received,
            sent=self._sent,
            established_ms=now_ms - self._established_ms,
        )

    @property
    def _address(self) -> str:
        return f"{self.host}:{self._port}"
