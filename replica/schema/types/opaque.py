"""Types whose values only the SQL engine interprets: AggregateFunction, JSON, Dynamic, Geometry, QBit, Interval."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from replica.hashing.chunks import Piece
from replica.schema.types.data_type import Conversion, DataType, Kind, joined_bytes, with_length_before

_FIELD = pa.field("row_binary", pa.large_binary(), nullable=False)


@dataclass(frozen=True)
class Opaque(DataType):
    """Each value is held in RowBinary encoding, and no bytes stand for the type's default.

    The bytes are wrapped in a struct so that text is never mistaken for an encoded value.
    """

    family: str
    arguments: str = ""

    kind = Kind.OPAQUE

    @property
    def base(self) -> str:
        return f"{self.family}({self.arguments})" if self.arguments else self.family

    @property
    def arrow(self) -> pa.DataType:
        return pa.struct([_FIELD])

    @property
    def can_be_nullable(self) -> bool:
        return self.family not in ("AggregateFunction", "Dynamic", "Geometry")

    @property
    def hashes_like_clickhouse(self) -> bool:
        """Whether ClickHouse hashes the RowBinary encoding too, rather than its layout in memory."""
        return self.family.startswith(("AggregateFunction", "Interval"))

    @property
    def zero(self) -> dict[str, bytes]:
        return {_FIELD.name: b""}

    def wrap(self, encoded: pa.Array) -> pa.Array:
        """Return the column of RowBinary values."""
        return pa.StructArray.from_arrays([encoded.cast(_FIELD.type)], fields=[_FIELD])

    def contents(self, values: pa.Array) -> Iterator[Piece]:
        encoded = values.field(0) if self.hashes_like_clickhouse else self.own_rows(values)
        yield np.frombuffer(joined_bytes(encoded), np.uint8)

    def own_rows(self, values: pa.Array) -> pa.Array:
        return with_length_before(values.field(0))

    def conversion(self, source: pa.DataType) -> Conversion | None:
        return (lambda values: values) if source == self.arrow else None
