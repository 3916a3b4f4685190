"""Drop the datagrams to addresses that the user has not named, so that the program sees no error."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from clickhouse_sim.verify.program.confinement.addresses import UNREADABLE, Address, address_of
from clickhouse_sim.verify.program.confinement.seccomp import Call
from clickhouse_sim.verify.program.confinement.sockets import listeners, sends_datagrams

SENDS = ("sendto", "sendmsg", "sendmmsg")

_HEADER = struct.Struct("=QI4xQQ32x")  # struct mmsghdr, which begins with a msghdr: an address and the buffers
_BUFFER = struct.Struct("=8xQ")
_MESSAGE_HEADER_BYTES = 56
_MOST_BUFFERS = 1024  # UIO_MAXIOV, which also limits sendmmsg


class _Message(NamedTuple):
    address: int
    address_size: int
    buffers: int
    buffer_count: int


class Datagrams:
    """Lets those pass whose address `is_allowed`, or belongs to a watched process. Methods raise OSError.

    In a `connect`, one of the `sinks` takes the place of any other address, and never answers.
    """

    def __init__(self, is_allowed: Callable[[Address], bool]) -> None:
        self._is_allowed = is_allowed
        self._own_sockets: set[int] = set()  # their inodes
        self.sinks: dict[int, socket.socket] = {}
        for family, address in (
            (socket.AF_INET, ("127.0.0.1", 0)),
            (socket.AF_INET6, ("::1", 0)),
            (socket.AF_UNIX, f"\0chsim-sink-{os.urandom(8).hex()}"),
        ):
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sink:
                sink.bind(address)
                self.sinks[family] = sink.dup()

    def close(self) -> None:
        for sink in self.sinks.values():
            sink.close()

    def drain(self) -> None:
        """A sender to a full Unix socket would wait."""
        for sink in self.sinks.values():
            with suppress(OSError):
                while True:
                    sink.recv(1)

    def is_sender(self, call: Call, address: Address) -> bool:
        """Return True if the call's socket is for datagrams. Other watched processes may then answer it."""
        if not sends_datagrams(call.thread, call.arguments[0], address.family):
            return False
        self._own_sockets.add(os.stat(f"/proc/{call.thread}/fd/{call.arguments[0]}").st_ino)
        return True

    def send(self, call: Call) -> None:
        """Answer one of the `SENDS`. A stream ignores the address, since the filter refuses TCP Fast Open."""
        for pointer, size in _destinations(call):
            address = address_of(call, pointer, size)
            if address == UNREADABLE or (address and self.is_sender(call, address) and not self._passes(address)):
                _drop(call)
                return
        call.resume()

    def connect(self, call: Call, address: Address) -> None:
        if self._passes(address):
            call.resume()
            return
        is_mapped = address.family == socket.AF_INET6 and ":" not in address.host
        if sink := self.sinks.get(socket.AF_INET if is_mapped else address.family):
            name = sink.getsockname()
            replacement = address.with_name(name) if address.is_unix else address.on_loopback(*name[:2])
            call.connect_datagrams_to(address.family, replacement)

    def _passes(self, address: Address) -> bool:
        if self._is_allowed(address):
            return True
        return address.is_local and not self._own_sockets.isdisjoint(listeners(address._replace(is_datagram=True)))


def _destinations(call: Call) -> list[tuple[int, int]]:
    """Return the pointer to each address of a send, and its size. A connected socket needs none."""
    if call.name == "sendto":
        return [(call.arguments[4], call.arguments[5] & 0xFFFFFFFF)]
    return [(each.address, each.address_size) for each in _messages(call) if each.address and each.address_size]


def _drop(call: Call) -> None:
    """End a send as if it had succeeded. Of a batch, no message is sent, since a call cannot be executed in part."""
    if call.name == "sendto":
        call.succeed(call.arguments[2])
    elif call.name == "sendmmsg":
        call.succeed(len(list(_messages(call))))
    else:
        (message,) = _messages(call)
        size = min(message.buffer_count, _MOST_BUFFERS) * _BUFFER.size
        buffers = call.read(message.buffers, size).ljust(size, b"\0")
        call.succeed(sum(length for (length,) in _BUFFER.iter_unpack(buffers)))


def _messages(call: Call) -> Iterator[_Message]:
    count = min(call.arguments[2] & 0xFFFFFFFF, _MOST_BUFFERS) if call.name == "sendmmsg" else 1
    for number in range(count):
        header = call.read(call.arguments[1] + number * _HEADER.size, _MESSAGE_HEADER_BYTES)
        yield _Message(*_HEADER.unpack(header.ljust(_HEADER.size, b"\0")))
