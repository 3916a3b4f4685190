"""Read RowBinary without the SQL engine, if all columns are numbers, dates or strings."""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as pa

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from clickhouse_sim.formats.native.binary import compiled
from clickhouse_sim.formats.native.plain_columns import NUMBERS, family, is_plain_type, number_array, string_array
from replica.schema import DataType, TableSchema

_LARGE_BYTES = 4096  # from here on, the hash of the rows imports numba anyway


def row_binary_rows(data: bytes, schema: TableSchema) -> pa.RecordBatch | None:
    """Return the conformed rows. Return None for other types, for invalid data, and for no or several chunks."""
    types = [column.type.value_type for column in schema.columns]
    if not all(map(is_plain_type, types)):
        return None
    widths, nullable = [each.width for each in types], [each.nullable for each in types]
    shortest_row = sum(1 if each.nullable else each.width or 1 for each in types)
    spans = np.empty((len(types), 2 * min(len(data) // shortest_row, MAX_INSERT_BLOCK_SIZE)), np.int64)
    if len(data) < _LARGE_BYTES:
        rows = _find_values(data, widths, nullable, spans)
    else:
        rows = compiled(_find_values)(np.frombuffer(data, np.uint8), np.array(widths), np.array(nullable), spans)
    if not rows:
        return None
    arrays = [_array(data, offsets[: 2 * rows], each) for offsets, each in zip(spans, types, strict=True)]
    return pa.record_batch(arrays, schema=schema.arrow_schema)


def _find_values(data: Any, widths: Any, nullable: Any, spans: np.ndarray) -> int:
    """Write the start and end of each value, and return the number of rows: 0 unless they are all of the data.

    A string has the width 0. Compiled, this has no bounds checks except its own.
    """
    at, row, size = 0, 0, len(data)
    while at < size:
        if 2 * row == spans.shape[1]:
            return 0
        for column in range(len(widths)):
            width, is_null = widths[column], False
            if nullable[column]:
                if at >= size or data[at] > 1:
                    return 0
                is_null = data[at] == 1
                at += 1
            if is_null:
                width = 0
            elif width == 0:
                shift, continues = 0, True
                while continues:
                    if at >= size or shift > 21:
                        return 0
                    width |= (data[at] & 0x7F) << shift
                    continues = data[at] > 0x7F
                    at, shift = at + 1, shift + 7
            spans[column, 2 * row] = at
            at += width
            spans[column, 2 * row + 1] = at
        row += 1
    return row if at == size else 0


def _array(data: bytes, offsets: np.ndarray, data_type: DataType) -> pa.Array:
    starts, nulls = offsets[::2], None
    if data_type.nullable:  # the byte before an empty string is its length, 0
        nulls = (starts == offsets[1::2]) & (np.frombuffer(data, np.uint8)[starts - 1] == 1)
    if not data_type.width:
        return string_array(data, offsets, nulls)
    if nulls is not None:
        starts, data = np.where(nulls, len(data), starts), data + bytes(data_type.width)
    at_each_byte = np.ndarray(len(data) - data_type.width + 1, NUMBERS[family(data_type.text)], data, strides=(1,))
    return number_array(at_each_byte[starts], data_type, nulls)
