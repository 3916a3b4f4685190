"""The interface of a data type.

Each type is a class that defines its ClickHouse name (`base`), Arrow type (`arrow`), bytes in ClickHouse's memory
(`contents`) and conversion from other types (`conversion`).
`replica.schema.types.families` parses type names.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any, Self, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.hashing.chunks import Bits, Piece, zeros
from replica.schema.types.nested_text import NestedText

Conversion: TypeAlias = Callable[[pa.Array], pa.Array]
"""Values of some Arrow type to a type's own. Raises ValueError (ArrowInvalid is one) or OverflowError for a value
that does not fit; a NULL stays one."""


class Kind(Enum):
    """The category of a type's values. Together with `width`, it determines the rules of arithmetic."""

    UNSIGNED = "unsigned integer"
    SIGNED = "signed integer"
    WIDE = "integer of more than 64 bits"
    FLOAT = "float"
    BFLOAT = "brain float"
    BOOL = "bool"
    DECIMAL = "decimal"
    DATE = "date"
    DATE32 = "wide date"
    DATETIME = "date and time"
    DATETIME64 = "date and time with a fraction"
    TIME = "time of day"
    ENUM = "enumeration"
    UUID = "UUID"
    IPV4 = "IPv4 address"
    IPV6 = "IPv6 address"
    STRING = "string"
    FIXED_STRING = "string of fixed length"
    ARRAY = "array"
    TUPLE = "tuple"
    EMPTY_TUPLE = "empty tuple"
    MAP = "map"
    VARIANT = "variant"
    OPAQUE = "value that only the SQL engine interprets"
    NOTHING = "nothing"


@dataclass(frozen=True)
class DataType(ABC):
    """A ClickHouse type. If `nullable` is set, its columns may hold NULL."""

    nullable: bool = field(default=False, kw_only=True)

    # --- its name ---

    @property
    @abstractmethod
    def base(self) -> str:
        """The type as ClickHouse writes it, without Nullable around it."""

    @property
    def text(self) -> str:
        """The type as ClickHouse writes it: `UInt64`, `Nullable(DateTime('UTC'))`."""
        return f"Nullable({self.base})" if self.nullable else self.base

    @property
    def with_article(self) -> str:
        """The name for use in messages: `an Int32`, `a UInt8`, `a Nullable(Date)`."""
        return f"{'an' if self.text[:1] in 'AEI' else 'a'} {self.text}"

    def __str__(self) -> str:
        return self.text

    # --- what it is ---

    @property
    @abstractmethod
    def kind(self) -> Kind:
        """The category of its values."""

    @property
    @abstractmethod
    def arrow(self) -> pa.DataType:
        """The Arrow type of its columns in a block."""

    @property
    def arrow_is_exact(self) -> bool:
        """Whether every value of the Arrow type is valid for this type, so that none needs checking."""
        return True

    @property
    def width(self) -> int:
        """The size of one value in ClickHouse's memory, in bytes, or 0 if it varies."""
        return 0

    @property
    def dtype(self) -> np.dtype[Any] | None:
        """The numpy type of its values in memory, where numpy has one; expressions compute with these."""
        return None

    @property
    def zone(self) -> str:
        """The time zone in which its times are displayed."""
        return "UTC"

    @property
    def value_type(self) -> DataType:
        """The type of its values in expressions: a LowCardinality's inner type, or the type that an alias names."""
        return self

    @property
    def is_integer(self) -> bool:
        """Whether it is an integer of at most 64 bits."""
        return self.kind in (Kind.UNSIGNED, Kind.SIGNED)

    @property
    def is_number(self) -> bool:
        return self.is_integer or self.kind is Kind.FLOAT

    @property
    def can_be_nullable(self) -> bool:
        return True

    @property
    def nested(self) -> tuple[DataType, ...]:
        """The types directly inside it."""
        return ()

    def walk(self) -> Iterator[DataType]:
        """Yield this type and every type inside it."""
        yield self
        for each in self.nested:
            yield from each.walk()

    def with_nullable(self, nullable: bool) -> Self:
        """The same type, accepting NULL or not."""
        return replace(self, nullable=nullable)

    # --- its default ---

    @property
    def zero(self) -> Any:
        """The value whose bytes are all zero, as an argument of `pyarrow.scalar`. It underlies every NULL."""
        return 0

    @property
    def default(self) -> pa.Scalar:
        """The value of an omitted column: NULL if nullable, else zero or empty."""
        return pa.scalar(None if self.nullable else self.own_default, self.arrow)

    @property
    def own_default(self) -> Any:
        """The default of the type without Nullable, as `pyarrow.scalar` takes it."""
        return self.zero

    # --- its bytes ---

    def stream(self, values: pa.Array) -> Iterator[Piece]:
        """Yield a column's bytes in ClickHouse's memory layout, as chunks for `SipHash128.update`.

        The values come first, with zero for each NULL. A Nullable then adds one byte per row, 1 for NULL.
        """
        yield from self.contents(self.filled(values))
        if self.nullable:
            yield from null_bytes(values)

    @abstractmethod
    def contents(self, values: pa.Array) -> Iterator[Piece]:
        """Yield the bytes of values that contain no NULL."""

    def rows(self, values: pa.Array) -> pa.Array:
        """Return each row's bytes as large_binary. ClickHouse treats rows as equal if these are equal.

        A LowCardinality is hashed by them. In a Nullable, NULL is the byte 01, and any other value is prefixed with
        00.
        """
        filled = self.own_rows(self.filled(values))
        if not self.nullable:
            return filled
        present = pc.binary_join_element_wise(_binary(b"\0"), filled, _binary(b""))
        return pc.if_else(pc.is_null(values), _binary(b"\1"), present)

    @abstractmethod
    def own_rows(self, values: pa.Array) -> pa.Array:
        """Like `rows`, for values that contain no NULL and without the prefix."""

    def filled(self, values: pa.Array) -> pa.Array:
        """The values with zero in place of NULL."""
        return pc.fill_null(values, pa.scalar(self.zero, self.arrow)) if values.null_count else values

    # --- its values from outside, and for people ---

    @abstractmethod
    def conversion(self, source: pa.DataType) -> Conversion | None:
        """Return the conversion from an Arrow type (not dictionary- or run-end-encoded), or None if there is none."""

    @property
    def text_shape(self) -> pa.DataType:
        """The Arrow type in which text formats pass values to `conversion`: the same nesting, with text leaves."""
        return pa.large_binary()

    def read(self, text: NestedText) -> Any:
        """Read the next value from the text of an enclosing value, in the shape of `text_shape`."""
        return text.leaf(quoted=self.kind in (Kind.STRING, Kind.FIXED_STRING))

    @property
    def default_text(self) -> Any:
        """The text of the default value, in the shape of `text_shape`."""
        return b"0"

    def spells_another(self, text: str) -> bool:
        """Whether text that is invalid for this type is valid for a wider type of the same kind."""
        return False

    @property
    def range_text(self) -> str:
        """The range of its values for use in messages, or an empty string if it is obvious."""
        return ""


def null_map(values: pa.Array) -> np.ndarray:
    """One byte a row: 1 where the value is NULL."""
    if not values.null_count:
        return np.zeros(len(values), np.uint8)
    nulls: np.ndarray = validity(values).unpacked() ^ np.uint8(1)
    return nulls


def null_bytes(values: pa.Array) -> Iterator[Piece]:
    """The same as pieces of a stream."""
    if values.null_count:
        yield ~validity(values)
    else:
        yield from zeros(len(values))


def validity(values: pa.Array) -> Bits:
    """A bit a row: 0 where the value is NULL, as some are."""
    bitmap = values.buffers()[0]
    if bitmap is None:
        return Bits(np.zeros((len(values) + 7) // 8, np.uint8), 0, len(values))
    return bits_of(bitmap, values.offset, len(values))


def bits_of(bitmap: pa.Buffer, first: int, count: int) -> Bits:
    """Return a range of bits of an Arrow bitmap, starting at `first`."""
    skipped, begin = first % 8, first // 8
    return Bits(np.frombuffer(bitmap, np.uint8, (skipped + count + 7) // 8, begin), skipped, count)


def _binary(value: bytes) -> pa.Scalar:
    return pa.scalar(value, pa.large_binary())


def rows_of_width(content: np.ndarray, width: int) -> pa.Array:
    """Contiguous values of equal width as large_binary."""
    count = content.nbytes // width
    offsets = np.arange(0, (count + 1) * width, width, dtype=np.int64)
    return pa.LargeBinaryArray.from_buffers(
        pa.large_binary(), count, [None, pa.py_buffer(offsets), pa.py_buffer(content)]
    )


def with_length_before(content: pa.Array, added: int = 0) -> pa.Array:
    """Each binary value after its length, plus `added`, as eight bytes."""
    lengths = pc.cast(pc.binary_length(content), pa.int64()).to_numpy(zero_copy_only=False) + added
    prefixes = rows_of_width(np.ascontiguousarray(lengths, dtype="<i8"), 8)
    return pc.binary_join_element_wise(prefixes, content, _binary(b""))


def joined_bytes(values: pa.Array) -> memoryview:
    """Return the concatenated values of a large_binary array without NULLs, without copying."""
    if len(values) == 0:
        return memoryview(b"")
    _, offset_buffer, content = values.buffers()
    offsets = np.frombuffer(offset_buffer, "<i8", len(values) + 1, values.offset * 8)
    return memoryview(content or b"")[offsets[0] : offsets[-1]]


def fixed_bytes(values: pa.Array, width: int) -> np.ndarray:
    """The bytes of a fixed-width Arrow array without NULL, its validity aside."""
    if len(values) == 0:
        return np.zeros(0, np.uint8)
    return np.frombuffer(values.buffers()[1], np.uint8, len(values) * width, values.offset * width)
