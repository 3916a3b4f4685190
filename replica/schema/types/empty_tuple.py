"""`Tuple()`, which has one value and no bytes. Parquet has no empty structs, so in Arrow it is a column of false."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import pyarrow as pa

from replica.hashing.chunks import Piece
from replica.schema.types.conversions import each, is_text
from replica.schema.types.data_type import Conversion, DataType, Kind
from replica.schema.types.nested_text import NestedText


@dataclass(frozen=True)
class EmptyTuple(DataType):
    """Spelled `()`, in JSON `[]`."""

    base = "Tuple()"
    kind = Kind.EMPTY_TUPLE
    arrow = pa.bool_()
    arrow_is_exact = False
    can_be_nullable = False
    zero = False
    default_text = b"()"

    def contents(self, values: pa.Array) -> Iterator[Piece]:
        return iter(())

    def own_rows(self, values: pa.Array) -> pa.Array:
        return pa.repeat(pa.scalar(b"", pa.large_binary()), len(values))

    def conversion(self, source: pa.DataType) -> Conversion | None:
        return each(_the_one, self.arrow) if is_text(source) or source in (self.arrow, pa.struct([])) else None

    def read(self, text: NestedText) -> bytes:
        text.expect("(")
        text.expect(")")
        return self.default_text


def _the_one(value: object) -> bool:
    if value not in ("()", "[]", {}, False):
        raise ValueError(f"{value!r} is not the empty tuple")
    return False
