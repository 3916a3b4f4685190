"""Messages between a process and its engine: a JSON header and a binary payload.

Nothing is unpickled, because the engine runs untrusted SQL.
"""

from __future__ import annotations

import io
import json
import socket
import struct
import sys
from collections.abc import Callable
from typing import Any

ACKNOWLEDGES_CHANNELS = sys.platform == "darwin"
"""On macOS, a sender must keep a descriptor open until it has arrived, as in `multiprocessing.reduction`."""

_SIZES = struct.Struct("<QQ")
_COPIED_BYTES = 2**16  # a smaller payload goes out in one write with its header


class Channel:
    """One end of a socket pair. Methods raise OSError, and EOFError if the other end is closed.

    At each timeout of the socket, `on_silence` gets the number of timeouts in a row. It raises to end the wait.
    """

    def __init__(self, end: socket.socket, on_silence: Callable[[int], None] = lambda timeouts: None) -> None:
        self._stream = _PatientStream(end, on_silence)
        self._socket = end
        self._reader = io.BufferedReader(self._stream)

    def send(self, header: dict[str, Any], payload: bytes | memoryview = b"") -> None:
        encoded = json.dumps(header).encode()
        head = _SIZES.pack(len(encoded), len(payload)) + encoded
        for piece in (head + payload,) if len(payload) < _COPIED_BYTES else (head, payload):
            self._stream.send_all(piece)

    def receive(self) -> tuple[dict[str, Any], bytes]:
        header, payload = _SIZES.unpack(self._read(_SIZES.size))
        return json.loads(self._read(header)), self._read(payload)

    def close(self) -> None:
        self._reader.close()
        self._socket.close()

    def _read(self, size: int) -> bytes:
        data = self._reader.read(size)
        if len(data) < size:
            raise EOFError
        return data


class _PatientStream(io.RawIOBase):
    """Continues after a timeout, which `socket.makefile` and `sendall` cannot."""

    def __init__(self, end: socket.socket, on_silence: Callable[[int], None]) -> None:
        self._socket, self._on_silence = end, on_silence

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._transfer(self._socket.recv_into, buffer)

    def send_all(self, data: bytes | memoryview) -> None:
        left = memoryview(data).cast("B")
        while left:
            left = left[self._transfer(self._socket.send, left) :]

    def _transfer(self, call: Callable[[memoryview], int], buffer: memoryview) -> int:
        timeouts = 0
        while True:
            try:
                return call(buffer)
            except TimeoutError:
                timeouts += 1
            self._on_silence(timeouts)
