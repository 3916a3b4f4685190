"""Choose the rows that ReplacingMergeTree keeps, without the SQL engine.

This is a fast path of `engine_merge.py` for the usual types. A temporary table in the engine takes ten times as long
for a small block.

ClickHouse: ReplacingSortedAlgorithm.cpp.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.api.commands import MergingMode
from replica.definition.expression.order import sort_columns
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.arrow_export import survives_arrow
from replica.schema import DataType, Kind, TableSchema

_EQUAL_BY_BYTES = frozenset(
    (
        *(Kind.UNSIGNED, Kind.SIGNED, Kind.WIDE, Kind.BOOL, Kind.DECIMAL, Kind.ENUM),
        *(Kind.DATE, Kind.DATE32, Kind.DATETIME, Kind.DATETIME64),
        *(Kind.STRING, Kind.FIXED_STRING, Kind.UUID, Kind.IPV4, Kind.IPV6),
    )
)


def latest_rows(structure: TableStructure, rows: pa.Table) -> np.ndarray | None:
    """Return, in key order, the number of the last row with the highest version of each key.

    Rows with `is_deleted` count like others. Return None if the engine must decide: for other merging modes, unusual
    types, and invalid rows.
    """
    merging, schema = structure.merging, structure.schema.stored
    if not _is_supported(structure) or not rows.num_rows:
        return None
    if merging.is_deleted and pc.max(rows[merging.is_deleted]).as_py() > 1:
        return None
    expressions = structure.sorting_key.expressions
    keys = [column for each in expressions for column in sort_columns(each.evaluate(rows), each.type)]
    columns = list(keys)
    if merging.version:
        columns += sort_columns(rows[merging.version].combine_chunks(), schema.column(merging.version).type)
    names = [str(position) for position in range(len(columns))]
    order = pc.sort_indices(pa.table(columns, names), [(name, "ascending") for name in names])  # it is stable
    is_last = np.zeros(rows.num_rows, bool)
    is_last[-1] = True
    for key in keys:
        values = key.take(order)
        is_last[:-1] |= pc.not_equal(values[:-1], values[1:]).to_numpy(zero_copy_only=False)
    latest: np.ndarray = order.to_numpy()[is_last]
    return latest


def is_copied_unchanged(schema: TableSchema) -> bool:
    """Return False if the engine would rewrite opaque values, or compare the lengths of the arrays of a Nested."""
    return not schema.nested_siblings and all(survives_arrow(column.type) for column in schema.columns)


def _is_supported(structure: TableStructure) -> bool:
    merging, key, schema = structure.merging, structure.sorting_key, structure.schema.stored
    if merging.mode is not MergingMode.REPLACING or not key or key.descending:
        return False
    if not is_copied_unchanged(schema):
        return False
    compared = [expression.type for expression in key.expressions]
    if merging.version:
        compared.append(schema.column(merging.version).type.value_type)
    return all(map(_is_equal_by_bytes, compared))


def _is_equal_by_bytes(data_type: DataType) -> bool:
    return data_type.kind in _EQUAL_BY_BYTES and not data_type.nullable
