"""The columns that describe where a row is stored."""

from __future__ import annotations

from replica.schema import Column, TableSchema, parse_type

PART = Column("_part", parse_type("LowCardinality(String)"))
PARTITION_ID = Column("_partition_id", parse_type("LowCardinality(String)"))
VIRTUAL_COLUMNS = (PART, PARTITION_ID, Column("_part_offset", parse_type("UInt64")))


def with_part(schema: TableSchema) -> TableSchema:
    return schema if PART.name in schema else TableSchema((*schema.columns, PART))
