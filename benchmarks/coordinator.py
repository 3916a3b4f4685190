"""Pipelined creates and reads on the built-in coordinator and on ZooKeeper, both syncing their logs.

The client sends prebuilt frames over plain sockets, because kazoo is slower than either server.
"""

from __future__ import annotations

import selectors
import socket
import struct
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.our_services import OurService
from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.report import Row, compared, in_turns
from benchmarks.zookeeper import ZooKeeper
from coordinator.core.codes import CreateFlag
from coordinator.primitives.acl import OPEN_TO_ALL
from coordinator.wire.jute import Writer

_CONNECTIONS = 8
_WINDOW = 200
_REQUESTS = 2500  # per connection and round
_ROUNDS = 5
_SECONDS = 30
_REPLY_START = struct.Struct(">iiqi")


def coordinator() -> list[Row]:
    with TemporaryDirectory(prefix="chsim-bench-") as name, ExitStack() as stack:
        addresses = [stack.enter_context(OurService.coordinator(Path(name) / "ours")).address()]
        baseline, missing = "", []
        try:
            zookeeper = stack.enter_context(ZooKeeper(Path(name) / "zookeeper"))
            addresses.append(zookeeper.address)
            baseline = f"ZooKeeper {zookeeper.version}"
        except NotInstalled as problem:
            missing = [Row("  compared with ZooKeeper", "", str(problem))]
        clients = [[stack.enter_context(closing(_Client(each))) for _ in range(_CONNECTIONS)] for each in addresses]
        for some in clients:
            _exchange(some[:1], _create("/bench", 0), 1)
        rows = []
        read = Writer().int32(1).int32(4).string("/bench").boolean(False).frame()
        for what, frame, target in (
            ("creates", _create("/bench/n-", CreateFlag.SEQUENTIAL), 1.0),
            ("reads", read, 1.5),
        ):
            for some in clients:
                _exchange(some, frame, 2 * _REQUESTS)  # until the JVM has compiled its hot paths
            seconds = in_turns([partial(_exchange, some, frame, _REQUESTS) for some in clients], _ROUNDS)
            ours, *theirs = (_CONNECTIONS * _REQUESTS / each for each in seconds)
            title = f"coordinator, pipelined {what}, {_CONNECTIONS} connections"
            rows.append(compared(title, ours, baseline, theirs[0] if theirs else None, "{:,.0f} /s", True, target))
        return rows + missing


def _create(path: str, flags: int) -> bytes:
    return Writer().int32(1).int32(1).string(path).buffer(bytes(100)).acl(OPEN_TO_ALL).int32(flags).frame()


class _Client:
    """A session. `unsent` and `pending` count its requests."""

    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), _SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(Writer().int32(0).int64(0).int32(40_000).int64(0).buffer(bytes(16)).frame())
        with self.socket.makefile("rb") as welcome:
            welcome.read(int.from_bytes(welcome.read(4)))
        self.unsent = self.pending = 0
        self._received = b""

    def fill_window(self, frame: bytes) -> None:
        count = min(self.unsent, _WINDOW - self.pending)
        self.socket.sendall(frame * count)
        self.unsent -= count
        self.pending += count

    def receive(self) -> None:
        if not (chunk := self.socket.recv(1 << 18)):
            raise NotMeasured("the coordinator closed the connection")
        data, offset = self._received + chunk, 0
        while offset + _REPLY_START.size <= len(data):
            length, _, _, error = _REPLY_START.unpack_from(data, offset)
            if error:
                raise NotMeasured(f"the coordinator returned error {error}")
            if offset + 4 + length > len(data):
                break
            offset += 4 + length
            self.pending -= 1
        self._received = data[offset:]

    def close(self) -> None:
        self.socket.close()


def _exchange(clients: Sequence[_Client], frame: bytes, count: int) -> None:
    """Send the frame `count` times on each connection, and wait for all replies."""
    with selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client.socket, selectors.EVENT_READ, client)
            client.unsent = count
            client.fill_window(frame)
        while any(client.pending for client in clients):
            if not (ready := selector.select(_SECONDS)):
                raise NotMeasured(f"the coordinator did not respond within {_SECONDS} s")
            for key, _ in ready:
                key.data.receive()
                key.data.fill_window(frame)
