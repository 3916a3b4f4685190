"""Split a Native block into its columns and join them again (`NativeReader.cpp`, `NativeWriter.cpp`).

A block's framing depends on the protocol revision. Files, HTTP request bodies and the SQL engine use revision 0.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

import numpy as np

from clickhouse_sim.formats.native.aggregate_states import with_state_versions
from clickhouse_sim.formats.native.binary import MAX_MESSAGE_BYTES, IncorrectData, Reader, strings, varints
from clickhouse_sim.formats.native.layouts import skip_column
from clickhouse_sim.formats.native.revisions import Since
from replica.api.errors import LimitExceeded
from replica.protocol.quoting import abbreviated

_INFO = b"\x01\x00\x02\xff\xff\xff\xff\x00"  # is_overflows = false, bucket_num = -1
_INFO_FIELD_BYTES = {1: 1, 2: 4}
_MAX_COLUMNS = 1_000_000
_MAX_STRING_ENDS = 2**21


@dataclass(frozen=True, slots=True)
class EncodedColumn:
    """`string_ends` are the offsets after the values of a string column, if the reader kept them."""

    name: str
    type: str
    data: bytes = b""
    string_ends: np.ndarray | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class Block:
    columns: tuple[EncodedColumn, ...] = ()
    rows: int = 0

    @classmethod
    def header(cls, columns: Iterable[tuple[str, str]]) -> Block:
        """Return a block without rows, given the name and type of each column."""
        return cls(tuple(EncodedColumn(name, type_text) for name, type_text in columns))

    def encoded(self, revision: int = 0) -> bytes:
        return b"".join(self._pieces(revision))

    def encoded_size(self) -> int:
        """Return `len(self.encoded())` without copying the columns."""
        return sum(map(len, self._pieces(0)))

    def _pieces(self, revision: int) -> list[bytes]:
        kind = b"\x00" if revision >= Since.SERIALIZATION_KIND else b""
        pieces = [_INFO if revision else b"", varints(len(self.columns), self.rows)]
        for column in self.columns:
            type_text = with_state_versions(column.type) if revision >= Since.STATE_VERSIONS else column.type
            pieces += (strings(column.name, type_text), kind, column.data)
        return pieces


def read_block(reader: Reader, revision: int = 0) -> Block:
    """Read exactly one block. Raises ClickHouseError, after which the reader's position is meaningless."""
    columns, rows = read_block_size(reader, revision)
    return Block(tuple(_read_column(reader, rows, revision) for _ in range(columns)), rows)


def read_block_size(reader: Reader, revision: int) -> tuple[int, int]:
    """Read up to the first column, and return the numbers of columns and rows."""
    while revision and (number := reader.varint()):
        if number not in _INFO_FIELD_BYTES:
            raise IncorrectData(f"Unknown field {number} in the information of a block")
        reader.skip(_INFO_FIELD_BYTES[number])
    columns, rows = reader.varint(), reader.varint()
    if columns > _MAX_COLUMNS or rows > MAX_MESSAGE_BYTES:
        raise LimitExceeded(f"A block of {columns:,} columns and {rows:,} rows is too large")
    if rows and not columns:
        raise IncorrectData(f"A block has {rows:,} rows but no columns")
    return columns, rows


def blocks_in(document: bytes) -> Iterator[Block]:
    """Yield the blocks of the engine's output."""
    reader = Reader([document], sys.maxsize)
    while not reader.at_end():
        yield read_block(reader)


def read_column_name(reader: Reader, revision: int) -> tuple[str, str]:
    """Read up to a column's values, and return its name and type."""
    name, type_text = reader.string(), reader.string()
    if revision >= Since.SERIALIZATION_KIND and reader.byte():
        raise IncorrectData(f"Column {abbreviated(name)} has a custom serialization, such as sparse: send it in full")
    return name, type_text


def _read_column(reader: Reader, rows: int, revision: int) -> EncodedColumn:
    name, type_text = read_column_name(reader, revision)
    start, ends = reader.position, None
    if type_text in ("String", "Nullable(String)") and rows <= _MAX_STRING_ENDS:
        reader.skip(0 if type_text == "String" else rows)
        ends = reader.string_ends(rows) - start
    else:
        skip_column(reader, type_text, rows)
    return EncodedColumn(name, type_text, reader.since(start), ends)
