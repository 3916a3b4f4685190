"""Convert between iterators of chunks and binary files."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator
from typing import IO, Any, BinaryIO

from replica.api.errors import ClickHouseError

CHUNK_BYTES = 2**18
_ARRIVING_BYTES = 2**20


def as_file(chunks: Iterable[bytes]) -> BinaryIO:
    """Return a buffered reader. Once the chunks raise an error, every read does: it never looks like the end."""
    return io.BufferedReader(_Reader(chunks))


def chunks_of(file: IO[bytes]) -> Iterator[bytes]:
    while chunk := file.read(CHUNK_BYTES):
        yield chunk


def arriving_chunks(file: BinaryIO) -> Iterator[bytes]:
    """Yield the bytes as they become available, without waiting for a slow pipe to fill a chunk."""
    read = getattr(file, "read1", file.read)
    while chunk := read(_ARRIVING_BYTES):
        yield chunk


class _Reader(io.RawIOBase):
    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = filter(None, chunks)
        self._rest = memoryview(b"")
        self._error: ClickHouseError | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if self._error:
            raise self._error
        try:
            rest = self._rest or memoryview(next(self._chunks, b""))
        except ClickHouseError as error:
            self._error = error
            raise
        size = min(len(buffer), len(rest))
        buffer[:size], self._rest = rest[:size], rest[size:]
        return size
