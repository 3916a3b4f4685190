"""The size that a block will have in memory, computed without allocating it."""

from __future__ import annotations

from functools import lru_cache

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import BadArguments
from replica.schema.table import TableSchema

_OFFSET_BYTES = 8


def decoded_bytes(block: pa.Table) -> int:
    """Return the size of a block once dictionaries, runs and views, which share values, are expanded.

    Raises BadArguments if one of them refers to a value that does not exist.
    """
    try:
        return sum(
            sum(int(_sizes(chunk, 0, len(chunk))) for chunk in column.chunks)
            if _shares_values(column.type)
            else column.nbytes
            for column in block.columns
        )
    except IndexError as problem:
        raise BadArguments(f"The block is not valid Arrow data: {problem}") from None


def completed_bytes(block: pa.Table, schema: TableSchema) -> int:
    """Return the least size of a block once it has all stored columns, in the table's fixed widths."""
    least = 0
    for column in schema.stored.columns:
        given = block[column.name].nbytes if column.name in block.column_names else 0
        least += max(given, block.num_rows * _least_width(column.type.arrow))
    return least


def _children(arrow_type: pa.DataType) -> list[pa.DataType]:
    return [arrow_type.field(at).type for at in range(arrow_type.num_fields)]


@lru_cache(maxsize=256)
def _least_width(arrow_type: pa.DataType) -> int:
    if pa.types.is_struct(arrow_type):
        return sum(map(_least_width, _children(arrow_type)))
    try:
        return max(1, int(arrow_type.bit_width) // 8)
    except ValueError:
        return _OFFSET_BYTES


@lru_cache(maxsize=256)
def _shares_values(arrow_type: pa.DataType) -> bool:
    if isinstance(arrow_type, pa.BaseExtensionType):
        return _shares_values(arrow_type.storage_type)
    kinds = (pa.DictionaryType, pa.RunEndEncodedType, pa.ListViewType, pa.LargeListViewType)
    return (
        isinstance(arrow_type, kinds)
        or arrow_type in (pa.string_view(), pa.binary_view())
        or any(map(_shares_values, _children(arrow_type)))
    )


def _sizes(values: pa.Array, starts: np.ndarray | int, ends: np.ndarray | int) -> np.ndarray:
    """Return the decoded size of each range of values. Floats, because sizes can multiply beyond 64 bits."""
    kind = values.type
    if isinstance(values, pa.ExtensionArray):
        return _sizes(values.storage, starts, ends)
    if pa.types.is_struct(kind):
        return np.asarray(sum(_sizes(values.field(at), starts, ends) for at in range(kind.num_fields)))
    if pa.types.is_run_end_encoded(kind):
        bounds = np.concatenate(([0], values.run_ends.to_numpy()))
        totals = np.concatenate(([0], np.cumsum(np.diff(bounds) * _each(values.values))))
        before, after = (np.interp(each + values.offset, bounds, totals) for each in (starts, ends))
        return np.asarray(after - before)
    if pa.types.is_dictionary(kind):
        sizes = np.append(_each(values.dictionary), 0)[_numbers(values.indices.cast(pa.int64()), -1)]
    elif pa.types.is_fixed_size_list(kind):
        firsts = (np.arange(len(values)) + values.offset) * kind.list_size
        sizes = _sizes(values.values, firsts, firsts + kind.list_size)
    elif kind.num_fields == 1 and hasattr(values, "offsets"):  # lists, their views and maps
        offsets = _numbers(values.offsets)
        lengths = _numbers(values.sizes) if hasattr(values, "sizes") else np.diff(offsets)
        sizes = _OFFSET_BYTES + _sizes(values.values, offsets[: len(values)], offsets[: len(values)] + lengths)
    elif kind in (pa.string_view(), pa.binary_view()):  # each view has 16 bytes and starts with its length
        views = np.frombuffer(values.buffers()[1] or b"", np.int32, 4 * len(values), 16 * values.offset)
        sizes = _OFFSET_BYTES + views[::4].astype(float)
    elif kind in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary()):
        sizes = _OFFSET_BYTES + _numbers(pc.binary_length(values))
    else:
        return np.asarray(np.subtract(ends, starts, dtype=float) * _least_width(kind))
    totals = np.concatenate(([0.0], np.cumsum(sizes, dtype=float)))
    return np.asarray(totals[ends] - totals[starts])


def _each(values: pa.Array) -> np.ndarray:
    return _sizes(values, np.arange(len(values)), np.arange(len(values)) + 1)


def _numbers(values: pa.Array, missing: int = 0) -> np.ndarray:
    return np.asarray(values.fill_null(missing).to_numpy(), np.int64)
