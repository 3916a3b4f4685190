"""Translate the type of a Parquet or Arrow column, with Nullable only where the data has a NULL."""

from __future__ import annotations

from functools import cache

import pyarrow as pa

from clickhouse_sim.formats.ranges import unwrapped
from replica.api.errors import ClickHouseError, TypeMismatch
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import arrow_stream, describe
from replica.protocol.quoting import backquote_if_needed
from replica.schema import parse_type
from replica.schema.types import plain
from replica.schema.types.containers import is_list, pairs_of

# These need no SQL engine, whose start takes as long as the insert of a small file.
_USUAL_TYPES = {
    **{
        pa.type_for_alias(f"{sign}int{bits}"): f"{sign.upper()}Int{bits}"
        for sign in ("", "u")
        for bits in (8, 16, 32, 64)
    },
    **dict.fromkeys((pa.null(), pa.string(), pa.large_string(), pa.binary(), pa.large_binary()), "String"),
    **{pa.timestamp(unit, "UTC"): f"DateTime64({3 * at}, 'UTC')" for at, unit in enumerate(("s", "ms", "us", "ns"))},
    pa.float32(): "Float32",
    pa.float64(): "Float64",
    pa.bool_(): "Bool",
}


class ArrowType:
    """The type of a column or of a container's elements, and whether the values added so far had a NULL."""

    def __init__(self, values: pa.Array) -> None:
        """Take the type of `values`, without adding them."""
        self._type = unwrapped(values).type
        self._children = [ArrowType(child) for child in _children(plain(values))]
        self._has_null = False

    def add(self, values: pa.Array) -> None:
        values = plain(values)
        self._has_null |= values.null_count > 0
        for child, child_values in zip(self._children, _children(values), strict=True):
            child.add(child_values)

    @property
    def has_null_container(self) -> bool:
        if self._children and self._has_null:
            return True
        return any(child.has_null_container for child in self._children)

    def to_sql(self) -> str:
        """Return the ClickHouse type. Raises TypeMismatch if there is none."""
        inner = [child.to_sql() for child in self._children]
        if not inner:
            name = _scalar_type(self._type)
            return f"Nullable({name})" if self._has_null else name
        if pa.types.is_struct(self._type):
            names = [backquote_if_needed(field.name) for field in self._type]
            elements = [f"{name} {type_name}" for name, type_name in zip(names, inner, strict=True)]
            return f"Tuple({', '.join(elements)})"
        container = "Map" if pa.types.is_map(self._type) else "Array"
        return f"{container}({', '.join(inner)})"


def _children(values: pa.Array) -> list[pa.Array]:
    if pa.types.is_map(values.type):
        return list(pairs_of(values))
    if pa.types.is_struct(values.type):
        return list(values.flatten())
    return [values.flatten()] if is_list(values.type) else []


@cache
def _scalar_type(arrow_type: pa.DataType) -> str:
    """Return the type that the engine reads an Arrow type as, unless that cannot store all its values."""
    if arrow_type in _USUAL_TYPES:
        return _USUAL_TYPES[arrow_type]
    if pa.types.is_date(arrow_type):
        return "Date32"
    if pa.types.is_timestamp(arrow_type) and (not arrow_type.tz or arrow_type.tz[0] in "+-"):  # no named zone
        return _USUAL_TYPES[pa.timestamp(arrow_type.unit, "UTC")]
    empty = arrow_stream(pa.table({"value": pa.nulls(0, arrow_type)}))
    with connect() as connection:
        try:
            [(_, name)] = describe(connection, f"SELECT * FROM format(ArrowStream, unhex('{empty.hex()}'))")
            return parse_type(name).with_nullable(False).text
        except ClickHouseError:
            raise TypeMismatch(f"no column type holds the Arrow type {arrow_type}: cast it first") from None
