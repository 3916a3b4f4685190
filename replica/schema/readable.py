"""Convert a block's stored values to Arrow values that people can read. A type without a rule stays as it is."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.protocol.quoting import STAND_IN
from replica.schema.table import TableSchema
from replica.schema.types.containers import Array, Map, Tuple, lengths, pairs_of
from replica.schema.types.data_type import DataType, null_map
from replica.schema.types.empty_tuple import EmptyTuple
from replica.schema.types.moments import DateTime, Time
from replica.schema.types.numbers import DecimalType, WideInteger
from replica.schema.types.strings import EnumType, FixedString, IPv4, IPv6, String, UuidType
from replica.schema.types.variant import Variant, masked

TYPE_KEY = b"ClickHouse type"

_STAND_INS = {0xDC00 + byte: STAND_IN + byte for byte in range(0x80, 0x100)}


def readable(block: pa.Table, schema: TableSchema | None = None) -> pa.Table:
    """Return the block with strings as text, times local to their column's zone, and enums as names.

    Each field's metadata has its ClickHouse type under `TYPE_KEY`. Without a schema, only bytes and times are
    converted, the times to UTC. A byte b that is not UTF-8 becomes the character `STAND_IN` + b.
    """
    for index, (field, values) in enumerate(zip(block.schema, block.columns, strict=True)):
        data_type = None if schema is None else schema.column(field.name).type
        shown = _untyped(values) if data_type is None else _shown(values.combine_chunks(), data_type)
        metadata = None if data_type is None else {TYPE_KEY: data_type.text}
        block = block.set_column(index, pa.field(field.name, shown.type, metadata=metadata), shown)
    return block


def _untyped(values: pa.ChunkedArray) -> pa.ChunkedArray | pa.Array:
    if pa.types.is_large_binary(values.type):
        return _as_text(values)
    if pa.types.is_timestamp(values.type) and values.type.tz is not None:
        return pc.local_timestamp(values.cast(pa.timestamp(values.type.unit, "UTC")))
    return values


def _shown(values: pa.Array, data_type: DataType) -> pa.Array:
    """The result has released Arrow types, which DuckDB can read: wider numbers and nanoseconds become text."""
    match data_type := data_type.value_type:
        case String() | FixedString():
            return _as_text(values.cast(pa.large_binary()))
        case EnumType(members=members):
            return _texts(values, {number: name for name, number in members}.get, pa.large_string())
        case UuidType():
            return pa.uuid().wrap_array(values)
        case IPv4() | IPv6():
            return _texts(values, _address_text, pa.string())
        case WideInteger(bits=128, signed=signed):
            return pa.opaque(data_type.arrow, "hugeint" if signed else "uhugeint", "DuckDB").wrap_array(values)
        case WideInteger(number=number):
            return _texts(values, lambda value: str(number(value)), pa.large_string())
        case DecimalType(precision=precision) if precision > 38:
            return _texts(values, lambda value: f"{value.normalize():f}", pa.large_string())
        case DateTime():
            local = pc.local_timestamp(values.cast(pa.timestamp(data_type.arrow.unit, data_type.zone)))
            return local.cast(pa.large_string()) if data_type.arrow.unit == "ns" else local
        case Time(scale=scale):
            return _texts(values, lambda ticks: _time_text(ticks, scale or 0), pa.string())
        case EmptyTuple():
            return pa.repeat("()", len(values))
        case Array(element=element):
            return pa.LargeListArray.from_arrays(_offsets(values), _shown(values.flatten(), element))
        case Tuple(elements=elements, field_names=names):
            columns = list(map(_shown, values.flatten(), elements))
            return pa.StructArray.from_arrays(columns, names, mask=values.is_null() if values.null_count else None)
        case Map():
            return _shown_map(values, data_type)
        case Variant(alternatives=alternatives):
            used = zip(values.flatten(), alternatives, strict=True)
            rows = zip(*(masked(_shown(each, kind), null_map(each)).to_pylist() for each, kind in used), strict=True)
            texts = (next((str(each) for each in row if each is not None), None) for row in rows)
            return pa.array(texts, pa.string())
    return values


def _shown_map(values: pa.Array, data_type: Map) -> pa.Array:
    """Return maps, or arrays of pairs if any map has a key twice."""
    keys, items = pairs_of(values)
    shown = _shown(keys, data_type.key), _shown(items, data_type.value)
    owners = pa.table({"row": np.repeat(np.arange(len(values)), lengths(values)), "key": data_type.key.rows(keys)})
    if owners.group_by(["row", "key"]).aggregate([]).num_rows < len(keys):
        return pa.LargeListArray.from_arrays(_offsets(values), pa.StructArray.from_arrays(shown, ("key", "value")))
    return pa.MapArray.from_arrays(_offsets(values).cast(pa.int32()), *shown)


def _offsets(lists: pa.Array) -> pa.Array:
    return pa.array(np.concatenate([[0], np.cumsum(lengths(lists))]), pa.int64())


def _texts(values: pa.Array | pa.ChunkedArray, text: Callable[[Any], str | None], arrow: pa.DataType) -> pa.Array:
    return pa.array((None if value is None else text(value) for value in values.to_pylist()), arrow)


def _as_text(values: pa.Array | pa.ChunkedArray) -> pa.Array | pa.ChunkedArray:
    """With stand-ins, different bytes stay different texts, and the output can restore the bytes."""
    try:
        return values.cast(pa.large_string())
    except pa.ArrowInvalid:
        return _texts(values, _with_stand_ins, pa.large_string())


def _with_stand_ins(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape").translate(_STAND_INS)


def _address_text(value: int | bytes) -> str:
    address = ipaddress.ip_address(value)
    return f"::ffff:{address.ipv4_mapped}" if address.version == 6 and address.ipv4_mapped else str(address)


def _time_text(ticks: int, scale: int) -> str:
    seconds, fraction = divmod(abs(ticks), 10**scale)
    minutes, second = divmod(seconds, 60)
    text = f"{'-' if ticks < 0 else ''}{minutes // 60:02}:{minutes % 60:02}:{second:02}"
    return f"{text}.{fraction:0{scale}}" if scale else text
