"""Encode and decode the files that hold a part's rows, in the compact or the wide layout.

A compact part has one file for all columns. A wide part has one for each, so that a mutation can keep those that it
does not change. Such a file is named after the column's position and calls it `value`: RENAME COLUMN keeps the bytes,
and no column name has to suit the file system. Nothing here verifies a checksum.

ClickHouse: MergeTreeDataPartType.h.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

import pyarrow as pa

from replica.api.errors import CorruptedData
from replica.storage.runtime.environment import PartCodec

COLUMN_FILE = re.compile(r"column[0-9]+\.(?:parquet|arrow)")
_VALUE = "value"


@dataclass(frozen=True, slots=True)
class DataFiles:
    """The data files of one part. `contents` has the bytes of each file, and `names` the columns, both in order."""

    codec: PartCodec
    names: tuple[str, ...]
    contents: tuple[bytes, ...]
    is_wide: bool

    @staticmethod
    def of_rows(rows: pa.Table, codec: PartCodec, *, is_wide: bool) -> DataFiles:
        contents = tuple(map(codec.encode, _split(rows, is_wide)))
        return DataFiles(codec, tuple(rows.column_names), contents, is_wide)

    @staticmethod
    def of_batches(batches: Iterable[pa.Table], schema: pa.Schema, codec: PartCodec, *, is_wide: bool) -> DataFiles:
        """As `of_rows`, holding one batch at a time."""
        encoders = [codec.encoder(each.schema) for each in _split(schema.empty_table(), is_wide)]
        for rows in batches:
            for encoder, columns in zip(encoders, _split(rows, is_wide), strict=True):
                encoder.add(columns)
        return DataFiles(codec, tuple(schema.names), tuple(each.finish() for each in encoders), is_wide)

    @property
    def files(self) -> tuple[tuple[str, bytes], ...]:
        """The name and content of each file."""
        if not self.is_wide:
            return ((self.codec.file_name, self.contents[0]),)
        return tuple((column_file(position, self.codec), each) for position, each in enumerate(self.contents))

    def position_of(self, name: str) -> int:
        """Return the position of the file that holds a column."""
        if name not in self.names:
            raise CorruptedData(f"the part lacks the column {name!r}")
        return self.names.index(name) if self.is_wide else 0

    def rows(self) -> pa.Table:
        """Decode all columns. Raises CorruptedData."""
        tables = list(map(self.codec.decode, self.contents))
        return _joined(tables, self.names) if self.is_wide else tables[0]

    def batches(self, names: Sequence[str], max_rows: int) -> Iterator[pa.Table]:
        """Decode one or more named columns, in batches. Raises CorruptedData."""
        if not self.is_wide:
            yield from self.codec.decode_batches(self.contents[0], names, max_rows)
            return
        contents = [self.contents[self.position_of(name)] for name in names]
        for tables in _aligned([self.codec.decode_batches(each, [_VALUE], max_rows) for each in contents]):
            yield _joined(tables, names)


def column_file(position: int, codec: PartCodec) -> str:
    return f"column{position}.{codec.file_name.rpartition('.')[2]}"


def _split(rows: pa.Table, is_wide: bool) -> list[pa.Table]:
    """Return the table of each file."""
    if not is_wide:
        return [rows]
    return [rows.select([position]).rename_columns([_VALUE]) for position in range(rows.num_columns)]


def _joined(tables: Sequence[pa.Table], names: Sequence[str]) -> pa.Table:
    for table, name in zip(tables, names, strict=True):
        if table.column_names != [_VALUE] or table.num_rows != tables[0].num_rows:
            raise CorruptedData(f"the file of column {name!r} must hold one column of {tables[0].num_rows} rows")
    fields = [table.field(0).with_name(name) for table, name in zip(tables, names, strict=True)]
    return pa.Table.from_arrays([table.column(0) for table in tables], schema=pa.schema(fields))


def _aligned(sources: Sequence[Iterator[pa.Table]]) -> Iterator[list[pa.Table]]:
    """Yield equally many rows of each source. Files that were written at different times end their batches apart."""
    sources = [filter(len, source) for source in sources]
    waiting = [next(source, None) for source in sources]
    while tables := [each for each in waiting if each is not None]:
        if len(tables) < len(sources):
            raise CorruptedData("the column files of the part have different numbers of rows")
        count = min(map(len, tables))
        yield [table.slice(0, count) for table in tables]
        waiting = [
            table.slice(count) if len(table) > count else next(source, None)
            for table, source in zip(tables, sources, strict=True)
        ]
