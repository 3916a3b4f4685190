"""Decide whether the data of an INSERT can be read without the SQL engine, and read it."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import pyarrow as pa

from clickhouse_sim.formats.bulk_text import BULK_FORMATS, bulk_rows
from clickhouse_sim.formats.delimited import Lines
from clickhouse_sim.formats.literal_values import delimited_literal_rows, json_literal_rows, literal_rows
from clickhouse_sim.formats.native.block import blocks_in
from clickhouse_sim.formats.native.plain_columns import is_plain, is_plain_type, plain_rows
from clickhouse_sim.formats.row_binary import row_binary_rows
from clickhouse_sim.formats.small_data import MAX_BYTES
from replica.api.errors import ClickHouseError
from replica.definition.expression.settings import is_function_setting
from replica.schema import TableSchema

_OF_ALL_FORMATS = re.compile("block_(size|limits|wait)|chunk|max_memory|format_(binary|native)")
_OF_TEXT = re.compile("format|compatibility|decimal")


def plain_chunks(
    data: bytes, format: str, listed: TableSchema, table: TableSchema, settings: Mapping[str, str]
) -> list[pa.RecordBatch]:
    """Return the chunks that `Staging` would return, or none to leave the data to the engine.

    That includes all invalid data, so every error is the engine's.
    """
    if _needs_engine(listed, table, settings):
        return []
    return _as_from_engine(_chunks(data, format.lower(), listed, settings))


def plain_lines(
    lines: Lines, listed: TableSchema, table: TableSchema, settings: Mapping[str, str]
) -> list[pa.RecordBatch]:
    """As `plain_chunks`, for rows of CSV or TSV that have one field for each listed column."""
    names = [name or "" for name in lines.columns]
    if _needs_engine(listed, table, settings) or _affect_text(settings) or sorted(names) != sorted(listed.names):
        return []
    if sum(map(len, lines.rows)) > MAX_BYTES:
        return []
    data, dialect = b"\n".join([*lines.rows, b""]), lines.dialect
    rows = delimited_literal_rows(data, dialect.delimiter.decode(), names, listed, is_csv=dialect.is_csv)
    return _as_from_engine([rows])


def _needs_engine(listed: TableSchema, table: TableSchema, settings: Mapping[str, str]) -> bool:
    return any(map(_OF_ALL_FORMATS.search, settings)) or computes_other_defaults(listed, table)


def _affect_text(settings: Mapping[str, str]) -> bool:
    return any(_OF_TEXT.search(name) or is_function_setting(name) for name in settings)


def _as_from_engine(chunks: Sequence[pa.RecordBatch | None]) -> list[pa.RecordBatch]:
    return [
        pa.record_batch(list(map(_without_unused_bitmap, chunk.columns)), schema=chunk.schema)
        for chunk in filter(None, chunks)
    ]


def _chunks(
    data: bytes, format: str, listed: TableSchema, settings: Mapping[str, str]
) -> Sequence[pa.RecordBatch | None]:
    match format:
        case "rowbinary":
            return [row_binary_rows(data, listed)]
        case "native" if all(is_plain_type(column.type) for column in listed.columns):
            return _native_chunks(data, listed)
        case "values" | "jsoneachrow" if len(data) <= MAX_BYTES:
            read = literal_rows if format == "values" else json_literal_rows
            return [] if _affect_text(settings) else [read(data, listed)]
        case _ if format in BULK_FORMATS and len(data) > MAX_BYTES:
            return [] if _affect_text(settings) else [bulk_rows(data, format, listed)]
    return []


def _without_unused_bitmap(values: pa.Array) -> pa.Array:
    """The engine writes none, and the size of a block decides when asynchronous inserts are flushed."""
    if values.null_count:
        return values
    return pa.Array.from_buffers(values.type, len(values), [None, *values.buffers()[1:]], offset=values.offset)


def computes_other_defaults(listed: TableSchema, table: TableSchema) -> bool:
    """Return whether `Staging` also fills in columns that are not listed, which may fail."""
    others = (each for each in table.columns if each.name not in listed)
    return any(each.default for each in listed.columns) and any(each.default for each in others)


def _native_chunks(data: bytes, listed: TableSchema) -> list[pa.RecordBatch]:
    chunks, names = [], sorted(listed.names)
    try:
        for block in blocks_in(data):
            if not (block.rows and sorted(each.name for each in block.columns) == names and is_plain(block, listed)):
                return []
            chunks.append(plain_rows(block, listed))
    except ClickHouseError:
        return []
    return chunks
