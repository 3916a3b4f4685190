"""One statement on its way from the program to a server, in either protocol."""

from __future__ import annotations

import select
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from tempfile import SpooledTemporaryFile
from typing import IO, Protocol

import xxhash

from clickhouse_sim.formats.chunked_file import CHUNK_BYTES, chunks_of
from clickhouse_sim.sql.execute.request import Client
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.verify.reading.connection import Server
from replica.api.errors import ClickHouseError

SAMPLE_BYTES = 2**21
_LINGER_SECONDS = 2.0

Sink = Callable[[bytes], object]


class Wire:
    """A blocking socket. Once the other side has gone, nothing arrives and what is sent is discarded."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.is_open = True

    @property
    def address(self) -> object:
        try:
            return self.socket.getpeername()
        except OSError:
            return None

    def receive(self, size: int = CHUNK_BYTES) -> bytes:
        try:
            return self.socket.recv(size)
        except OSError:
            return b""

    def send(self, data: bytes) -> None:
        try:
            self.socket.sendall(data)
        except OSError:
            self.is_open = False

    def peek(self) -> bytes | None:
        """Return the next byte of a plain socket: None if it has not arrived, and no bytes after a disconnect."""
        try:
            return self.socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return None
        except OSError:
            return b""

    def shut_down(self, direction: int = socket.SHUT_RDWR) -> None:
        """Shut the socket down. Any thread may call this."""
        self.is_open = False
        with suppress(OSError):
            socket.socket.shutdown(self.socket, direction)

    def linger(self) -> None:
        """Discard the input. Closing with unread input could reset the connection before the client reads."""
        self.shut_down(socket.SHUT_WR)
        while readable([self], _LINGER_SECONDS) and self.receive():
            pass

    def close(self) -> None:
        self.socket.close()


def readable(wires: list[Wire], seconds: float | None = None) -> list[Wire]:
    poll = select.poll()
    for wire in wires:
        poll.register(wire.socket, select.POLLIN)
    ready = dict(poll.poll(None if seconds is None else 1000 * seconds))
    return [wire for wire in wires if wire.socket.fileno() in ready]


def spool() -> IO[bytes]:
    """Return a buffer that overflows into a file without a name."""
    return SpooledTemporaryFile(4 * CHUNK_BYTES)


def replayed(file: IO[bytes]) -> Iterator[bytes]:
    file.seek(0)
    return chunks_of(file)


class Sample:
    """The data of an insert, or only its hash if it is large. `unpack` gives it in the statement's format."""

    def __init__(
        self, unpack: Callable[[bytes], bytes | None], announced_size: int = 0, is_gzip: bool = False
    ) -> None:
        self._unpack = unpack
        self._data = bytearray() if announced_size <= SAMPLE_BYTES else None
        self._unhashed = 10 if is_gzip else 0  # its header has the time
        self.hash = xxhash.xxh3_128()
        self.format = ""  # if it is not the one that the statement names

    @property
    def is_large(self) -> bool:
        return self._data is None

    def add(self, piece: bytes) -> None:
        self.hash.update(piece[self._unhashed :])
        self._unhashed = max(0, self._unhashed - len(piece))
        if self._data is None or len(self._data) + len(piece) > SAMPLE_BYTES:
            self._data = None
        else:
            self._data += piece

    def data(self) -> bytes | None:
        """Raises ClickHouseError."""
        return None if self._data is None else self._unpack(bytes(self._data))


@dataclass(eq=False, slots=True)
class Session:
    """`close` ends it on the server, if it outlives its connection."""

    context: Context
    close: Callable[[], None] | None = None
    is_changed: bool = False


class Request(Client, ABC):
    """`text` is the statement, perhaps with the beginning of its data.

    The methods raise CannotReadAllData if the program leaves in the middle of its request, NetworkError if the server
    does, and Refusal for bytes that cannot be followed. It ends with `finish`, `fail`, `break_off` or `acknowledge`.
    """

    server: Server
    text: str
    session: Session
    context: Context
    query_id: str
    sample: Sample
    before_effect: Callable[[], object] = object  # `forward` calls it before the server can finish the statement
    local_port = 0  # of its connection to the server
    has_data = False
    has_result = False
    is_streamed = False  # the HTTP status was sent before the last row
    is_replaced = False  # by a request with the same query id
    was_answered = False  # the client was still there when the status of the finished statement was passed on

    def is_cancelled(self) -> bool:
        return self.is_replaced

    @abstractmethod
    def receive(self) -> None:
        """Take all data from the program, without letting the server store any."""

    @abstractmethod
    def forward(self, *, is_read: bool, holds_response: bool) -> ClickHouseError | None:
        """Let the server execute it, and return the server's error. The end of the response is always held."""

    @abstractmethod
    def finish(self) -> None:
        """Pass on the rest of the response."""

    @abstractmethod
    def fail(self, error: ClickHouseError) -> None:
        """Respond with this error instead."""

    @abstractmethod
    def break_off(self, error: ClickHouseError) -> None:
        """Pass on a part of the held result, and then the error."""

    @abstractmethod
    def acknowledge(self) -> None:
        """Report the success of an insert that was not forwarded."""


class Handler(Protocol):
    """Decides what happens to requests. `database` replaces the server's default, unless it is empty."""

    database: str

    def route(self, server: str) -> Server:
        """Return the server of that name, or without one the choice of the load balancer."""

    def existing(self, server: Server, database: str) -> str:
        """Return the database to log in to: this one, or a read-only one while the program recreates it."""

    def native_port(self, server: Server, /) -> int:
        """Raises Refusal."""

    def session(self, server: Server, key: Hashable = None) -> Session:
        """Return the HTTP session with this key, or without one a new session."""

    def serve(self, request: Request) -> None: ...

    def lost_track(self, reason: str) -> None:
        """A client cannot be followed, so the run proves nothing."""
