"""String, FixedString, and types written as text but stored compactly: enums, UUIDs and IP addresses.

A String is held as `large_binary`: it can contain any bytes, Parquet preserves the type,
chunks can exceed 2 GiB, and the block hash needs 64-bit offsets.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.hashing.chunks import Piece
from replica.protocol.plurals import counted
from replica.protocol.quoting import string_literal
from replica.schema.types.conversions import OutOfRange, each, is_text, text_of, within
from replica.schema.types.data_type import Conversion, DataType, Kind, fixed_bytes, null_map
from replica.schema.types.numbers import FixedWidth, Numeric

_UUID = re.compile(r"\s*[0-9A-Fa-f]{8}(-?)[0-9A-Fa-f]{4}\1[0-9A-Fa-f]{4}\1[0-9A-Fa-f]{4}\1[0-9A-Fa-f]{12}\s*")


@dataclass(frozen=True)
class String(DataType):
    base = "String"
    kind = Kind.STRING
    arrow = pa.large_binary()
    zero = b""
    default_text = b""

    def contents(self, values: pa.Array) -> Iterator[Piece]:
        """The characters of all rows, then for each row the offset of its end, u64."""
        if len(values) == 0:
            return
        _, offset_buffer, characters = values.buffers()
        offsets = np.frombuffer(offset_buffer, "<i8", len(values) + 1, values.offset * 8)
        first, length = int(offsets[0]), int(offsets[-1] - offsets[0])
        if length:
            yield np.frombuffer(characters, np.uint8, length, first)
        yield offsets[1:] - first if first else offsets[1:]

    def rows(self, values: pa.Array) -> pa.Array:
        return _string_rows(values if self.nullable else self.filled(values), self.nullable)

    def own_rows(self, values: pa.Array) -> pa.Array:
        return _string_rows(values, nullable=False)

    def conversion(self, source: pa.DataType) -> Conversion | None:
        if is_text(source):
            return lambda values: pc.cast(values, self.arrow)
        return None


def _string_rows(values: pa.Array, nullable: bool) -> pa.Array:
    """Return each string as an 8-byte length that counts the terminator, the characters, and a zero byte.

    Every insert into a LowCardinality(String) comes here, and joining the three parts takes five times as long as
    this: Arrow puts zeros before each string, and numpy fills them in. The first of those zeros is the last byte of
    the previous row, which is why there is an extra string at the end.
    """
    header = nullable + 8
    extended = pa.concat_arrays([values, pa.array([b""], pa.large_binary())])
    spaced = pc.binary_replace_slice(extended, 0, 0, bytes(1 + header))
    if values.null_count:
        spaced = pc.fill_null(spaced, b"\0")
    _, offset_buffer, buffer = spaced.buffers()
    offsets = np.frombuffer(offset_buffer, np.int64, len(values) + 1)
    content = np.frombuffer(buffer, np.uint8)[1:]
    starts, lengths = offsets[:-1], np.diff(offsets) - header
    if values.null_count:
        nulls = null_map(values).view(bool)
        content[starts[nulls]] = 1
        starts, lengths = starts[~nulls], lengths[~nulls]
    for place in range(nullable, header):  # byte by byte, because most lengths have only one
        content[place:][starts] = lengths.astype(np.uint8)
        lengths >>= 8
        if not lengths.any():
            break
    return pa.Array.from_buffers(values.type, len(values), [None, offset_buffer, buffer.slice(1)])


@dataclass(frozen=True)
class FixedString(FixedWidth):
    """`length` bytes, filled up with zeros."""

    length: int

    kind = Kind.FIXED_STRING
    default_text = b""

    @property
    def base(self) -> str:
        return f"FixedString({self.length})"

    @property
    def arrow(self) -> pa.DataType:
        return pa.binary(self.length)

    @property
    def width(self) -> int:
        return self.length

    @property
    def zero(self) -> bytes:
        return bytes(self.length)

    def conversion(self, source: pa.DataType) -> Conversion | None:
        if not is_text(source):
            return None

        def padded(values: pa.Array) -> pa.Array:
            texts = pc.cast(values, pa.large_binary()).to_pylist()
            return pa.array([None if text is None else self._padded(text) for text in texts], self.arrow)

        return padded

    def _padded(self, text: bytes) -> bytes:
        if len(text) > self.length:
            raise OutOfRange(f"{counted(len(text), 'byte')}")
        return text.ljust(self.length, b"\0")

    def spells_another(self, text: str) -> bool:
        return True


@dataclass(frozen=True)
class EnumType(Numeric):
    """Enum8 or Enum16: names and their numbers, in the order of the numbers."""

    bits: int
    members: tuple[tuple[str, int], ...]

    kind = Kind.ENUM
    arrow_is_exact = False

    @property
    def base(self) -> str:
        members = ", ".join(f"{string_literal(name)} = {number}" for name, number in self.members)
        return f"Enum{self.bits}({members})"

    @property
    def arrow(self) -> pa.DataType:
        return pa.int8() if self.bits == 8 else pa.int16()

    @property
    def width(self) -> int:
        return self.bits // 8

    @property
    def own_default(self) -> int:
        return self.members[0][1]

    @property
    def default_text(self) -> bytes:
        return self.members[0][0].encode()

    @cached_property
    def _names(self) -> dict[int, str]:
        return {number: name for name, number in self.members}

    @cached_property
    def _numbers(self) -> dict[str, int]:
        return dict(self.members)

    def conversion(self, source: pa.DataType) -> Conversion | None:
        if is_text(source):
            return self._from_names
        if pa.types.is_integer(source):
            return self._from_numbers
        return None

    def _from_names(self, values: pa.Array) -> pa.Array:
        names = pa.array([name for name, _ in self.members], pa.large_string())
        places = pc.index_in(text_of(values), names)
        if places.null_count > values.null_count:
            return each(self._number, self.arrow)(values)
        return pc.take(pa.array([number for _, number in self.members], self.arrow), places)

    def _from_numbers(self, values: pa.Array) -> pa.Array:
        numbers = pc.cast(values, self.arrow)
        known = pc.is_in(numbers, pa.array([number for _, number in self.members], self.arrow))
        if pc.any(pc.and_not(pc.is_valid(numbers), known)).as_py():
            raise OutOfRange("not an element of the enum")
        return numbers

    def _number(self, value: Any) -> int:
        """Of a name, or of a number that is one's (also as text, where it is no name itself)."""
        if isinstance(value, str) and value in self._numbers:
            return self._numbers[value]
        number = int(value)
        if number not in self._names:
            raise OutOfRange(f"{value!r} is not an element of the enum")
        return number

    def spells_another(self, text: str) -> bool:
        return False


@dataclass(frozen=True)
class UuidType(FixedWidth):
    """In Arrow the bytes in the order in which they are written."""

    base = "UUID"
    kind = Kind.UUID
    arrow = pa.binary(16)
    width = 16
    zero = bytes(16)
    default_text = b"00000000-0000-0000-0000-000000000000"

    def stored(self, values: pa.Array) -> np.ndarray:
        """Two little-endian numbers of 64 bits, the upper one first."""
        return fixed_bytes(values, 16).view(">u8")

    def conversion(self, source: pa.DataType) -> Conversion | None:
        return each(_uuid_bytes, self.arrow) if is_text(source) else None


def _uuid_bytes(text: str) -> bytes:
    if not _UUID.fullmatch(text):
        raise ValueError(f"{text!r} is not a UUID")
    return bytes.fromhex(text.replace("-", ""))


@dataclass(frozen=True)
class IPv4(Numeric):
    base = "IPv4"
    kind = Kind.IPV4
    arrow = pa.uint32()
    width = 4
    default_text = b"0.0.0.0"

    def conversion(self, source: pa.DataType) -> Conversion | None:
        if is_text(source):
            return each(lambda text: int(ipaddress.IPv4Address(text.strip())), self.arrow)
        if pa.types.is_integer(source):
            return lambda values: pc.cast(within(values, 0, 2**32 - 1), self.arrow)
        return None


@dataclass(frozen=True)
class IPv6(FixedWidth):
    """16 bytes in network order; an IPv4 address is its mapped one."""

    base = "IPv6"
    kind = Kind.IPV6
    arrow = pa.binary(16)
    width = 16
    zero = bytes(16)
    default_text = b"::"

    def conversion(self, source: pa.DataType) -> Conversion | None:
        return each(_ipv6_bytes, self.arrow) if is_text(source) else None


def _ipv6_bytes(text: str) -> bytes:
    address = ipaddress.ip_address(text.strip())
    if isinstance(address, ipaddress.IPv4Address):
        return bytes(10) + b"\xff\xff" + address.packed
    return address.packed
