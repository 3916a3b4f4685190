"""Consecutive rows of a file that are not parsed yet."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, BinaryIO, Self, TypeAlias

Warn: TypeAlias = Callable[[str], None]

BATCH_BYTES = 8 << 20


@dataclass(frozen=True)
class Batch(ABC):
    """Rows that can be sliced, so that a bad one is found by bisection. `settings` are those that parsing needs."""

    format: str
    rows: Any
    settings: Mapping[str, str] = field(default_factory=dict, kw_only=True)

    def slice(self, start: int, end: int) -> Self:
        return replace(self, rows=self.rows[start:end])

    @abstractmethod
    def data(self) -> bytes | memoryview:
        """Return the rows as a complete document of the format."""

    @abstractmethod
    def cells(self) -> Iterator[tuple[str, str, Batch]]:
        """For each value of the first row, yield its column, its text, and a batch to parse that column from.

        Raises a ClickHouseError whose message continues "Row N" if the row as a whole is malformed.
        """


class Document(Batch):
    """Data that only the engine can split into rows. `rows` is all of its bytes."""

    def data(self) -> bytes:
        return bytes(self.rows)

    def cells(self) -> Iterator[tuple[str, str, Batch]]:
        return iter(())


class Records:
    """Split a stream into batches of records, holding at most one batch and one record in memory.

    `split(data, at_end)` returns the complete records and the remaining bytes. After iteration, `rest` has any bytes
    that form no record. A batch also ends when it completes a block, so rows from a slow pipe are not held back.
    """

    def __init__(
        self,
        source: BinaryIO,
        split: Callable[[bytes, bool], tuple[list[bytes], bytes]],
        block_rows: int,
        max_record_bytes: int,
    ) -> None:
        self._source, self._split, self._block_rows = source, split, block_rows
        self._max_record_bytes = max_record_bytes
        self.rest = b""

    @property
    def is_too_long(self) -> bool:
        return len(self.rest) > self._max_record_bytes

    def __iter__(self) -> Iterator[list[bytes]]:
        read_available = getattr(self._source, "read1", self._source.read)
        waiting: list[bytes] = []
        size, in_block, at_end = 0, 0, False
        while not at_end:
            # Doubling keeps the rescans of a long record linear.
            doubled = min(len(self.rest), self._max_record_bytes + 1 - len(self.rest))
            more = self._source.read(doubled) if len(self.rest) >> 16 else read_available(BATCH_BYTES)
            records, self.rest = self._split(self.rest + more, not more)
            at_end = not more or self.is_too_long
            waiting += records
            size += len(more)
            if waiting and (at_end or size >= BATCH_BYTES or in_block + len(waiting) >= self._block_rows):
                yield waiting
                waiting, size, in_block = [], 0, (in_block + len(waiting)) % self._block_rows


def split_by(record: bytes, data: bytes) -> tuple[list[bytes], bytes]:
    """Return the one group of each consecutive match of a pattern, and the bytes after the last match."""
    found = re.findall(record + rb"|(.+)", data, re.DOTALL)
    rest = found.pop()[1] if found and found[-1][1] else b""
    return [each for each, _ in found], rest
