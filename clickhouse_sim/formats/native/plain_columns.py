"""A fast path around the SQL engine, for blocks in which any bytes are valid values and need no conversion."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from clickhouse_sim.formats.native.binary import Reader
from clickhouse_sim.formats.native.block import Block, EncodedColumn
from replica.schema import DataType, TableSchema
from replica.schema.types.moments import DateTime64

NUMBERS = {
    **{f"Int{8 * size}": f"<i{size}" for size in (1, 2, 4, 8)},
    **{f"UInt{8 * size}": f"<u{size}" for size in (1, 2, 4, 8)},
    "Float32": "<f4",
    "Float64": "<f8",
    "Date": "<u2",
    "DateTime": "<u4",
    "DateTime64": "<i8",
}
_DICTIONARIES = ("LowCardinality(String)", "LowCardinality(Nullable(String))")
_USUAL_FLAGS = (0x200, 0x600)  # the block has its own keys
_MAX_KEYS = 2**16
_MAX_EXPANSION = 8
_ARROW_SCALES = (0, 3, 6, 9)


def is_plain(block: Block, schema: TableSchema) -> bool:
    """Return whether `plain_rows` can read a block that has the schema's column names."""
    expanded = 0
    for column in block.columns:
        data_type = schema.column(column.name).type
        if column.type != data_type.text or not is_plain_type(data_type):
            return False
        if column.type in _DICTIONARIES and (dictionary := _dictionary(column, block.rows)):
            start, ends, indexes = dictionary
            expanded += int(np.diff(ends, prepend=start).take(indexes.astype(np.int64)).sum())
        elif column.string_ends is None and family(column.type) not in NUMBERS:
            return False
    # Long keys in many rows take memory that only the engine limits.
    return expanded <= _MAX_EXPANSION * sum(len(column.data) for column in block.columns)


def is_plain_type(data_type: DataType) -> bool:
    if isinstance(data_type, DateTime64):
        return data_type.scale in _ARROW_SCALES
    return family(data_type.text) in (*NUMBERS, "String") or data_type.text in _DICTIONARIES


def plain_rows(block: Block, schema: TableSchema) -> pa.RecordBatch:
    """Return the conformed rows."""
    columns = {column.name: column for column in block.columns}
    arrays = [_array(columns[each.name], each.type, block.rows) for each in schema.columns]
    return pa.record_batch(arrays, schema=schema.arrow_schema)


def family(type_text: str) -> str:
    """Return the name of a type without Nullable and arguments."""
    return type_text.removeprefix("Nullable(").partition("(")[0].removesuffix(")")


def _array(column: EncodedColumn, data_type: DataType, rows: int) -> pa.Array:
    if column.type in _DICTIONARIES and (dictionary := _dictionary(column, rows)):
        start, ends, indexes = dictionary
        keys = _strings(column.data, start, ends, None)
        return keys.take(pa.array(indexes, mask=indexes == 0 if data_type.value_type.nullable else None))
    start = rows if data_type.nullable else 0
    nulls = np.frombuffer(column.data, np.uint8, rows) != 0 if data_type.nullable else None
    if column.string_ends is not None:
        return _strings(column.data, start, column.string_ends, nulls)
    return number_array(np.frombuffer(column.data, NUMBERS[family(column.type)], offset=start), data_type, nulls)


def _dictionary(column: EncodedColumn, rows: int) -> tuple[int, np.ndarray, np.ndarray] | None:
    """Return the start and ends of the keys of a LowCardinality, and each row's index. In a Nullable, 0 is NULL.

    Return None unless the column has one dictionary and valid indexes. `skip_column` has checked the framing.
    """
    if not rows:
        return None
    reader = Reader([column.data])
    _version, flags, keys = reader.uint64(), reader.uint64(), reader.uint64()
    if not 0 < keys <= _MAX_KEYS:
        return None
    start, ends = reader.position, reader.string_ends(keys)
    if reader.uint64() != rows:
        return None
    indexes = np.frombuffer(column.data, f"<u{1 << (flags & 0xFF)}", rows, reader.position)
    if indexes.max() >= keys or flags & ~0xFF not in _USUAL_FLAGS:
        return None
    return start, ends, indexes


def number_array(numbers: np.ndarray, data_type: DataType, nulls: np.ndarray | None) -> pa.Array:
    widened = numbers.astype(f"{numbers.dtype.kind}{data_type.arrow.byte_width}")
    return pa.array(widened, mask=nulls).view(data_type.arrow)


def _strings(data: bytes, start: int, ends: np.ndarray, nulls: np.ndarray | None) -> pa.Array:
    return string_array(data, np.concatenate(([start], ends))[:-1], ends, nulls)


def string_array(data: bytes, starts: np.ndarray, ends: np.ndarray, nulls: np.ndarray | None) -> pa.Array:
    """Return the strings whose lengths begin at `starts`. View the data as alternating values and gaps."""
    last_length_bytes = starts
    while (continues := np.frombuffer(data, np.uint8).take(last_length_bytes) >= 0x80).any():
        last_length_bytes = last_length_bytes + continues
    offsets = np.empty(2 * len(ends), np.int64)
    offsets[::2], offsets[1::2] = last_length_bytes + 1, ends
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(data)]
    both = pa.Array.from_buffers(pa.large_binary(), len(offsets) - 1, buffers)
    return both.take(pa.array(np.arange(0, len(both), 2), mask=nulls))
