"""Add and apply the mask of a lightweight DELETE: the stored column `_row_exists`, which is 0 for a deleted row.

In a wide part, the DELETE thus writes one column instead of all. Reads skip the masked rows, and the next merge
removes them. If the table declares a column of that name, it is not a mask.

ClickHouse: MergeTreeVirtualColumns.cpp, `RowExistsColumn`.
"""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache

import pyarrow as pa

from replica.schema import Column, TableSchema, parse_type

ROW_EXISTS = "_row_exists"
MASK = Column(ROW_EXISTS, parse_type("UInt8"), "1")


@lru_cache(maxsize=256)
def with_mask(schema: TableSchema) -> TableSchema:
    return schema if ROW_EXISTS in schema else replace(schema, columns=(*schema.columns, MASK))


def has_mask(rows: pa.Table, schema: TableSchema) -> bool:
    return ROW_EXISTS not in schema and ROW_EXISTS in rows.column_names


def schema_of(rows: pa.Table, schema: TableSchema) -> TableSchema:
    """Return the table's schema, with the mask if the rows have one."""
    return with_mask(schema) if has_mask(rows, schema) else schema


def existing(rows: pa.Table, schema: TableSchema) -> pa.Table:
    """Return the rows that are not masked, without the mask."""
    if not has_mask(rows, schema):
        return rows
    return rows.filter(rows[ROW_EXISTS].to_numpy() != 0).drop_columns([ROW_EXISTS])
