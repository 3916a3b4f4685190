"""Recover ClickHouse types and values from Arrow tables in the form that `replica.schema.readable` returns."""

from __future__ import annotations

import pyarrow as pa

from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import describe
from replica.schema import Column, TableSchema, conform, parse_type
from replica.schema.readable import TYPE_KEY


def typed_rows(rows: pa.Table) -> tuple[pa.Table, TableSchema]:
    """Return the conformed rows and their schema. The engine infers the type of a field that does not name one."""
    fields = zip(rows.schema, rows.columns, strict=True)
    schema = TableSchema(tuple(Column(field.name, parse_type(_type_of(field, values))) for field, values in fields))
    columns = [values.cast(_with_times_as_text(values.type)) for values in rows.columns]
    return conform(pa.table(columns, names=rows.column_names), schema), schema


def _type_of(field: pa.Field, values: pa.ChunkedArray) -> str:
    if TYPE_KEY in (field.metadata or {}):
        return str(field.metadata[TYPE_KEY].decode())
    sink = pa.BufferOutputStream()
    pa.ipc.new_stream(sink, pa.schema([field.with_nullable(values.null_count > 0)])).close()
    with connect() as connection:
        return describe(connection, f"SELECT * FROM format(ArrowStream, x'{sink.getvalue().hex().decode()}')")[0][1]


def _with_times_as_text(arrow: pa.DataType) -> pa.DataType:
    """A time without a zone is local to its column, which is how `conform` reads text."""
    if pa.types.is_timestamp(arrow) and arrow.tz is None:
        return pa.string()
    if pa.types.is_map(arrow):
        return pa.map_(_with_times_as_text(arrow.key_type), _with_times_as_text(arrow.item_type))
    if pa.types.is_list(arrow) or pa.types.is_large_list(arrow):
        return pa.large_list(_with_times_as_text(arrow.value_type))
    if pa.types.is_struct(arrow):
        return pa.struct([field.with_type(_with_times_as_text(field.type)) for field in arrow])
    return arrow.storage_type if isinstance(arrow, pa.BaseExtensionType) else arrow
