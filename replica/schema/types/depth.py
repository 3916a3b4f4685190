"""Reject types nested more deeply than Arrow can send or Parquet can read back."""

from __future__ import annotations

import pyarrow as pa

from replica.api.errors import UnknownType
from replica.schema.types.data_type import DataType

_MAX_ARROW_DEPTH = 63
_MAX_PARQUET_DEPTH = 98  # The writer accepts deeper schemas, so such a part would be stored and then unreadable.


def check_depth(data_type: DataType) -> None:
    """Raise UnknownType if a column of this type could not be inserted and read."""
    if _depth(data_type.arrow, 1) > _MAX_ARROW_DEPTH or _depth(data_type.arrow, 2) > _MAX_PARQUET_DEPTH:
        raise UnknownType(
            f"The type {data_type.text[:40]!r}… is nested too deeply to be stored: use at most 31 levels."
        )


def _depth(arrow: pa.DataType, levels_per_list: int) -> int:
    own = levels_per_list if pa.types.is_large_list(arrow) else 1
    children = (arrow.field(index).type for index in range(arrow.num_fields))
    return max((own + _depth(child, levels_per_list) for child in children), default=0)
