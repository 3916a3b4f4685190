"""A fast path around the SQL engine, for blocks in which any bytes are valid values and need no conversion."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from clickhouse_sim.formats.native.block import Block, EncodedColumn
from replica.schema import DataType, TableSchema

_NUMBERS = {
    **{f"Int{8 * size}": f"<i{size}" for size in (1, 2, 4, 8)},
    **{f"UInt{8 * size}": f"<u{size}" for size in (1, 2, 4, 8)},
    "Float32": "<f4",
    "Float64": "<f8",
    "Date": "<u2",
    "DateTime": "<u4",
}


def is_plain(block: Block, schema: TableSchema) -> bool:
    """Return whether `plain_rows` can read a block that has the schema's column names."""
    return all(
        column.type == schema.column(column.name).type.text
        and (column.string_ends is not None or _family(column) in _NUMBERS)
        for column in block.columns
    )


def plain_rows(block: Block, schema: TableSchema) -> pa.RecordBatch:
    """Return the conformed rows."""
    columns = {column.name: column for column in block.columns}
    arrays = [_array(columns[each.name], each.type, block.rows) for each in schema.columns]
    return pa.record_batch(arrays, schema=schema.arrow_schema)


def _family(column: EncodedColumn) -> str:
    return column.type.removeprefix("Nullable(").partition("(")[0].removesuffix(")")


def _array(column: EncodedColumn, data_type: DataType, rows: int) -> pa.Array:
    start = rows if data_type.nullable else 0
    nulls = np.frombuffer(column.data, np.uint8, rows) != 0 if data_type.nullable else None
    if column.string_ends is not None:
        return _strings(column.data, start, column.string_ends, nulls)
    numbers = np.frombuffer(column.data, _NUMBERS[_family(column)], offset=start)
    widened = numbers.astype(f"{numbers.dtype.kind}{data_type.arrow.byte_width}")
    return pa.array(widened, mask=nulls).view(data_type.arrow)


def _strings(data: bytes, start: int, ends: np.ndarray, nulls: np.ndarray | None) -> pa.Array:
    """View the data as alternating lengths and values, and take the values."""
    offsets = np.empty(2 * len(ends) + 1, np.int64)
    offsets[0], offsets[2::2] = start, ends
    last_length_bytes = offsets[:-1:2].copy()
    while (continues := np.frombuffer(data, np.uint8)[last_length_bytes] >= 0x80).any():
        last_length_bytes += continues
    offsets[1::2] = last_length_bytes + 1
    both = pa.Array.from_buffers(pa.large_binary(), 2 * len(ends), [None, pa.py_buffer(offsets), pa.py_buffer(data)])
    return both.take(pa.array(np.arange(1, len(both), 2), mask=nulls))
