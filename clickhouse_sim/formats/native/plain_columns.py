"""A fast path around the SQL engine, for blocks in which any bytes are valid values and need no conversion."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from clickhouse_sim.formats.native.block import Block, EncodedColumn
from replica.schema import DataType, TableSchema

NUMBERS = {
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
        and (column.string_ends is not None or family(column.type) in NUMBERS)
        for column in block.columns
    )


def is_plain_type(data_type: DataType) -> bool:
    return family(data_type.text) in (*NUMBERS, "String")


def plain_rows(block: Block, schema: TableSchema) -> pa.RecordBatch:
    """Return the conformed rows."""
    columns = {column.name: column for column in block.columns}
    arrays = [_array(columns[each.name], each.type, block.rows) for each in schema.columns]
    return pa.record_batch(arrays, schema=schema.arrow_schema)


def family(type_text: str) -> str:
    """Return the name of a type without Nullable and arguments."""
    return type_text.removeprefix("Nullable(").partition("(")[0].removesuffix(")")


def _array(column: EncodedColumn, data_type: DataType, rows: int) -> pa.Array:
    start = rows if data_type.nullable else 0
    nulls = np.frombuffer(column.data, np.uint8, rows) != 0 if data_type.nullable else None
    if column.string_ends is not None:
        return _strings(column.data, start, column.string_ends, nulls)
    return number_array(np.frombuffer(column.data, NUMBERS[family(column.type)], offset=start), data_type, nulls)


def number_array(numbers: np.ndarray, data_type: DataType, nulls: np.ndarray | None) -> pa.Array:
    widened = numbers.astype(f"{numbers.dtype.kind}{data_type.arrow.byte_width}")
    return pa.array(widened, mask=nulls).view(data_type.arrow)


def _strings(data: bytes, start: int, ends: np.ndarray, nulls: np.ndarray | None) -> pa.Array:
    offsets = np.empty(2 * len(ends) + 1, np.int64)
    offsets[0], offsets[2::2] = start, ends
    last_length_bytes = offsets[:-1:2].copy()
    while (continues := np.frombuffer(data, np.uint8)[last_length_bytes] >= 0x80).any():
        last_length_bytes += continues
    offsets[1::2] = last_length_bytes + 1
    return string_array(data, offsets[1:], nulls)


def string_array(data: bytes, offsets: np.ndarray, nulls: np.ndarray | None) -> pa.Array:
    """`offsets` has the start and end of each value. View the data as alternating values and gaps."""
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(data)]
    both = pa.Array.from_buffers(pa.large_binary(), len(offsets) - 1, buffers)
    return both.take(pa.array(np.arange(0, len(both), 2), mask=nulls))
