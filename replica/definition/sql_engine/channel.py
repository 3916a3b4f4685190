"""Messages between a process and its engine: a JSON header and a binary payload.

Nothing is unpickled, because the engine runs untrusted SQL.
"""

from __future__ import annotations

import json
import socket
import struct
import sys
from typing import Any

ACKNOWLEDGES_CHANNELS = sys.platform == "darwin"
"""On macOS, a sender must keep a descriptor open until it has arrived, as in `multiprocessing.reduction`."""

_SIZES = struct.Struct("<QQ")
_COPIED_BYTES = 2**16  # a smaller payload goes out in one write with its header


class Channel:
    """One end of a socket pair. Methods raise OSError, and EOFError if the other end is closed."""

    def __init__(self, end: socket.socket) -> None:
        self._socket = end
        self._reader = end.makefile("rb")

    def send(self, header: dict[str, Any], payload: bytes | memoryview = b"") -> None:
        encoded = json.dumps(header).encode()
        head = _SIZES.pack(len(encoded), len(payload)) + encoded
        for piece in (head + payload,) if len(payload) < _COPIED_BYTES else (head, payload):
            self._socket.sendall(piece)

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
