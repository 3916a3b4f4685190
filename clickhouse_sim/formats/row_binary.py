"""Read RowBinary without the SQL engine, if all columns are numbers, dates or strings."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from clickhouse_sim.formats.native.offsets import Field, field_offsets
from clickhouse_sim.formats.native.plain_columns import NUMBERS, family, is_plain_type, number_array, string_array
from replica.schema import DataType, TableSchema


def row_binary_rows(data: bytes, schema: TableSchema) -> pa.RecordBatch | None:
    """Return the conformed rows. Return None for other types, for invalid data, and for no or several chunks."""
    types = [column.type.value_type for column in schema.columns]
    if not all(map(is_plain_type, types)) or not (found := _find_values(data, types)):
        return None
    starts, varying_ends = found
    arrays = []
    for data_type in types:
        nulls = None
        if data_type.nullable:
            flags = np.frombuffer(data, np.uint8)[starts]
            if flags.max() > 1:
                return None
            nulls = flags == 1
        ends = varying_ends.pop(0) if _varies(data_type) else starts + data_type.width
        arrays.append(_array(data, starts, ends, data_type, nulls))
        starts = ends
    return pa.record_batch(arrays, schema=schema.arrow_schema)


def _varies(data_type: DataType) -> bool:
    return data_type.nullable or not data_type.width


def _find_values(data: bytes, types: list[DataType]) -> tuple[np.ndarray, list[np.ndarray]] | None:
    """Return the starts of the rows, and the ends of the values of each column whose size varies.

    Return None unless the data is one chunk of complete rows.
    """
    varying, gaps = [], [0]
    for data_type in types:
        if _varies(data_type):
            varying.append(data_type)
            gaps.append(0)
        else:
            gaps[-1] += data_type.width
    lead = gaps.pop(0)
    if not varying:
        rows, rest = divmod(len(data), lead)
        return None if rest or not 0 < rows <= MAX_INSERT_BLOCK_SIZE else (np.arange(0, len(data), lead), [])
    gaps[-1] += lead  # the next row's first values also lie before the next field
    fields = [Field(each.nullable, each.width, gap) for each, gap in zip(varying, gaps, strict=True)]
    offsets = field_offsets(data, lead, fields, MAX_INSERT_BLOCK_SIZE)
    rows, rest = divmod(len(offsets) - 1, len(fields))
    if rest or not rows or offsets[-1] != len(data) + lead:
        return None
    ends = [offsets[number :: len(fields)] - field.gap for number, field in enumerate(fields, 1)]
    return offsets[: -1 : len(fields)] - lead, ends


def _array(
    data: bytes, starts: np.ndarray, ends: np.ndarray, data_type: DataType, nulls: np.ndarray | None
) -> pa.Array:
    if not data_type.width:
        # A NULL has no length, so its flag is skipped as one.
        return string_array(data, starts if nulls is None else starts + ~nulls, ends, nulls)
    data = data.ljust(2 * data_type.width)  # a NULL is shorter than a value, and gets whatever bytes precede its end
    at_each_byte = np.ndarray(len(data) - data_type.width + 1, NUMBERS[family(data_type.text)], data, strides=(1,))
    return number_array(at_each_byte[ends - data_type.width], data_type, nulls)
