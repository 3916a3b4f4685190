"""Variable-length integers and strings (`VarInt.h`). Bytes that are not UTF-8 are kept as lone surrogates."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import numpy as np

from clickhouse_sim.formats.native.offsets import Field, field_offsets
from replica.api.errors import CannotReadAllData, LimitExceeded, error_class

IncorrectData = error_class(117, "INCORRECT_DATA")

MAX_MESSAGE_BYTES = 2**30
_MAX_TEXT_BYTES = 2**24
_STRINGS_AT_ONCE = 2**16


def varints(*numbers: int) -> bytes:
    data = bytearray()
    for number in numbers:
        while number > 0x7F:
            data.append(number & 0x7F | 0x80)
            number >>= 7
        data.append(number)
    return bytes(data)


def strings(*texts: str) -> bytes:
    encoded = (text.encode(errors="surrogateescape") for text in texts)
    return b"".join(varints(len(data)) + data for data in encoded)


class Reader:
    """Reads messages from chunks, and takes a chunk only when the message needs more bytes.

    Methods raise CannotReadAllData at the end of the chunks and LimitExceeded if the message exceeds its limit.
    Memory is allocated for bytes that have arrived, never for a declared size. If `reserve` is set, it receives the
    size that the current message is about to reach, and may raise.
    """

    def __init__(self, chunks: Iterable[bytes], limit: int = MAX_MESSAGE_BYTES) -> None:
        self._chunks = filter(None, chunks)
        self._data = bytearray()
        self._limit = limit
        self.position = 0
        self.reserve: Callable[[int], None] | None = None

    def start_message(self, limit: int = MAX_MESSAGE_BYTES) -> None:
        """Release the bytes that were read, and count from here."""
        del self._data[: self.position]
        self.position, self._limit, self.reserve = 0, limit, None

    @property
    def available(self) -> int:
        return len(self._data) - self.position

    def at_end(self) -> bool:
        """Wait for the next byte, and return whether the chunks ended instead."""
        if not self.available:
            self._data += next(self._chunks, b"")
        return not self.available

    def require(self, size: int) -> None:
        """Wait until `size` bytes are available."""
        if self.reserve and len(self._data) < self.position + size:
            self.reserve(self.position + size)
        if self.position + size > self._limit:
            raise LimitExceeded(f"A packet or block exceeds {self._limit:,} bytes: send smaller ones")
        while len(self._data) < self.position + size:
            if not (chunk := next(self._chunks, b"")):
                raise CannotReadAllData("Cannot read all data: the last packet or block is incomplete")
            self._data += chunk

    def skip(self, size: int) -> None:
        self.require(size)
        self.position += size

    def peek(self, size: int) -> bytes:
        """Return up to `size` of the available bytes."""
        return bytes(self._data[self.position : self.position + size])

    def since(self, start: int) -> bytes:
        """Return the bytes between an earlier position in this message and the current one."""
        with memoryview(self._data) as view:
            return bytes(view[start : self.position])

    def read(self, size: int) -> bytes:
        self.skip(size)
        return self.since(self.position - size)

    def byte(self) -> int:
        self.skip(1)
        return self._data[self.position - 1]

    def uint64(self) -> int:
        return int.from_bytes(self.read(8), "little")

    def varint(self) -> int:
        number = 0
        for shift in range(0, 64, 7):
            byte = self.byte()
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                return number
        raise IncorrectData("A variable-length integer has more than 10 bytes")

    def string(self, limit: int = _MAX_TEXT_BYTES) -> str:
        if (size := self.varint()) > limit:
            raise LimitExceeded(f"A string of {size:,} bytes exceeds the limit of {limit:,}")
        return self.read(size).decode(errors="surrogateescape")

    def skip_strings(self, count: int) -> None:
        self.require(count)  # each has at least its length
        for done in range(0, count, _STRINGS_AT_ONCE):
            self.string_ends(min(_STRINGS_AT_ONCE, count - done))

    def string_ends(self, count: int) -> np.ndarray:
        """Skip strings, and return the position after each."""
        found = [np.empty(0, np.int64)]
        while count:
            self.skip(self.varint())  # waits for more data, and reads any length
            ends = field_offsets(self._data, self.position, [Field()], count - 1)
            found.append(ends)
            self.skip(int(ends[-1]) - self.position)
            count -= len(ends)
        return np.concatenate(found)
