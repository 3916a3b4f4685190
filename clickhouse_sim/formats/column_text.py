"""Convert text columns to a table's types.

`\\N` is NULL in every column. By default, so is empty text in a Nullable column other than String. Times can be
written `2013-01-01 10:00:00` (the column's time zone) or `2013-01-01T10:00:00Z` (UTC).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

import pyarrow as pa
import pyarrow.compute as pc

from replica.schema import Column, Kind, TableSchema, conform
from replica.schema.types import DataType
from replica.schema.types.moments import Date


def text_block(
    columns: Mapping[str, pa.ChunkedArray],
    schema: TableSchema,
    *,
    null_texts: Sequence[str] = (),
    empty_is_null: bool = True,
    first_row: int = 1,
) -> pa.Table:
    """The block that columns of text spell, each in the `text_shape` of its type.

    `null_texts` mean NULL in Nullable columns. Raises NoSuchColumnInTable and, for a value that does not fit, the
    errors of `conform`: they name column and row, the block's first row being number `first_row`.
    """
    nulls = [text.encode() for text in null_texts]
    texts = {name: _prepared(values, schema.column(name), nulls, empty_is_null) for name, values in columns.items()}
    return conform(pa.table(texts), schema, first_row=first_row)


def _prepared(values: pa.ChunkedArray, column: Column, nulls: list[bytes], empty_is_null: bool) -> pa.ChunkedArray:
    """The texts with NULLs in their places."""
    if column.type.nullable and pa.types.is_large_binary(values.type):
        if empty_is_null and column.type.kind not in (Kind.STRING, Kind.FIXED_STRING):
            nulls = [*nulls, b""]
        if nulls:
            is_null = pc.is_in(values, pa.array(nulls, pa.large_binary()))
            values = pc.if_else(is_null, pa.scalar(None, pa.large_binary()), values)
    return values


def counted_moment(number: bytes, data_type: DataType) -> bytes:
    """The text of what a number counts since 1970: seconds, for a date days. Any other number stays as it is."""
    if not number.isdigit() or len(number) > 10:
        return number
    if isinstance(data_type.value_type, Date):
        return f"{datetime.fromtimestamp(int(number) * 86_400, UTC):%F}".encode() if len(number) < 6 else number
    return f"{datetime.fromtimestamp(int(number), UTC):%FT%TZ}".encode()
