"""Merge the rows of parts by their sorting key, in memory, and remove duplicates for OPTIMIZE … DEDUPLICATE.

ClickHouse: `MergingSortedAlgorithm`, `DistinctSortedTransform`.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.definition.expression.key import Key, sort_block
from replica.protocol.quoting import backquote_if_needed


def merge_rows(
    tables: Sequence[pa.Table], key: Key, deduplicate: bool = False, deduplicate_by: tuple[str, ...] = ()
) -> pa.Table:
    """Return the rows of all `tables`, sorted by the key. The tables have one schema, and are in block order.

    The sort is stable: of rows with equal keys, those of the earlier part come first. `deduplicate` keeps the first
    of rows that are equal in all columns, or in those of `deduplicate_by`, even if they are not adjacent. Floats in a
    key column are equal if they sort as equal, and other floats only if all their bits are.
    """
    rows = sort_block(pa.concat_tables(tables), key)
    if not deduplicate:
        return rows
    return _first_of_equal(rows, deduplicate_by or tuple(rows.column_names), key)


def _first_of_equal(rows: pa.Table, names: Sequence[str], key: Key) -> pa.Table:
    in_key = [expression.text for expression in key.expressions]
    columns = [_comparable(rows[name], backquote_if_needed(name) in in_key) for name in names]
    positions = [str(position) for position in range(len(columns))]
    numbered = pa.table([*columns, pa.array(np.arange(rows.num_rows))], names=[*positions, "row"])
    firsts = numbered.group_by(positions, use_threads=False).aggregate([("row", "min")])["row_min"]
    return rows.take(pa.array(np.sort(firsts.to_numpy())))


def _comparable(column: pa.ChunkedArray, in_key: bool) -> pa.ChunkedArray:
    """Convert a column so that Arrow's `group_by` applies the equality of `merge_rows`."""
    if pa.types.is_nested(column.type):
        return _by_value(column)
    return _by_order(column) if in_key else column


def _by_value(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Represent nested values as text, which Arrow can group by. NULLs are equal to each other."""
    return pa.chunked_array([pa.array([repr(value) for value in column.to_pylist()], pa.large_string())])


def _by_order(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Normalize the floats that sort as equal but differ in their bits: 0 and -0, and all NaNs."""
    if not pa.types.is_floating(column.type):
        return column
    zero, nan = pa.scalar(0.0, column.type), pa.scalar(float("nan"), column.type)
    return pc.if_else(pc.is_nan(column), nan, pc.if_else(pc.equal(column, zero), zero, column))
