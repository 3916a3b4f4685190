"""ZooKeeper's record encoding: big-endian integers, counted strings, buffers and lists, no padding."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import TypeVar

from coordinator.api import Stat
from coordinator.primitives.acl import OPEN_TO_ALL, Acl, Identity

T = TypeVar("T")

_INT32 = struct.Struct(">i")
_INT64 = struct.Struct(">q")
STAT = struct.Struct(">qqqqiiiqiiq")
_OPEN_ACL = struct.pack(">iii5si6s", 1, 31, 5, b"world", 6, b"anyone")  # that of nearly every znode
_CUT_SHORT = "the record is cut short"
MULTI_HEADER = struct.Struct(">i?i")  # operation, whether it ends the list, error


class Truncated(ValueError):
    """The bytes end before the record does, or a count makes no sense."""


class Reader:
    """Takes values off the front of some bytes. Every method raises Truncated when they do not suffice."""

    __slots__ = ("_data", "_offset")

    def __init__(self, data: bytes, offset: int = 0) -> None:
        self._data = data
        self._offset = offset

    @property
    def at_end(self) -> bool:
        return self._offset >= len(self._data)

    def int32(self) -> int:
        return self.unpack(_INT32)[0]

    def int64(self) -> int:
        return self.unpack(_INT64)[0]

    def boolean(self) -> bool:
        try:
            truth = self._data[self._offset] != 0
        except IndexError:
            raise Truncated(_CUT_SHORT) from None
        self._offset += 1
        return truth

    def buffer(self) -> bytes | None:
        try:
            (length,) = _INT32.unpack_from(self._data, self._offset)
        except struct.error:
            raise Truncated(_CUT_SHORT) from None
        start = self._offset + 4
        if length == -1:
            self._offset = start
            return None
        self._offset = end = start + length
        if length < 0 or end > len(self._data):
            raise Truncated(_CUT_SHORT)
        return self._data[start:end]

    def string(self) -> str:
        """Read UTF-8, replacing invalid bytes as Java does. Null reads as empty: kazoo sends "" as null."""
        return (self.buffer() or b"").decode("utf-8", "replace")

    def path(self) -> str:
        """Read the path of a znode. Null raises Truncated, because an empty path would address the root."""
        data = self.buffer()
        if data is None:
            raise Truncated("a null path")
        return data.decode("utf-8", "replace")

    def items(self, item: Callable[[], T]) -> tuple[T, ...]:
        """A list (null is an empty one), each item read by `item`."""
        return tuple(item() for _ in range(self.int32()))

    def strings(self) -> tuple[str, ...]:
        return self.items(self.string)

    def acl(self) -> tuple[Acl, ...]:
        if self._data.startswith(_OPEN_ACL, self._offset):
            self._offset += len(_OPEN_ACL)
            return OPEN_TO_ALL
        return self.items(lambda: Acl(self.int32(), Identity(self.string(), self.string())))

    def stat(self) -> Stat:
        return Stat._make(self.unpack(STAT))

    def unpack(self, form: struct.Struct) -> tuple[int, ...]:
        """Read several integers at once."""
        try:
            values = form.unpack_from(self._data, self._offset)
        except struct.error:
            raise Truncated(_CUT_SHORT) from None
        self._offset += form.size
        return values


class Writer:
    """Collects a record. Methods return the writer, so that a record can be written as one expression."""

    __slots__ = ("_data",)

    def __init__(self, start: bytes = b"") -> None:
        self._data = bytearray(start)

    def raw(self, data: bytes) -> Writer:
        self._data += data
        return self

    def int32(self, number: int) -> Writer:
        self._data += _INT32.pack(number)
        return self

    def int64(self, number: int) -> Writer:
        self._data += _INT64.pack(number)
        return self

    def boolean(self, truth: bool) -> Writer:
        self._data.append(truth)
        return self

    def buffer(self, data: bytes | None) -> Writer:
        if data is None:
            return self.int32(-1)
        self._data += _INT32.pack(len(data))
        self._data += data
        return self

    def string(self, text: str) -> Writer:
        data = text.encode("utf-8", "replace")
        self._data += _INT32.pack(len(data)) + data
        return self

    def strings(self, texts: tuple[str, ...]) -> Writer:
        self.int32(len(texts))
        for text in texts:
            self.string(text)
        return self

    def acl(self, acl: tuple[Acl, ...]) -> Writer:
        if acl is OPEN_TO_ALL:
            self._data += _OPEN_ACL
            return self
        self.int32(len(acl))
        for entry in acl:
            self.int32(entry.permissions).string(entry.identity.scheme).string(entry.identity.id)
        return self

    def stat(self, stat: Stat) -> Writer:
        self._data += STAT.pack(*stat)
        return self

    @property
    def size(self) -> int:
        return len(self._data)

    def finish(self) -> bytes:
        return bytes(self._data)

    def frame(self) -> bytes:
        """The record with its length before it."""
        return _INT32.pack(len(self._data)) + self._data
