"""Find values that the engine would silently change: wrapped integers, impossible dates and guessed ones.

The checks need the values as they were written, so text is parsed a second time into `unconverted` types.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import CannotParseText, ValueIsOutOfRangeOfDataType
from replica.schema import DataType, Kind, TableSchema, parse_type
from replica.schema.types import converted, plain
from replica.schema.types.containers import Array, Map, Tuple, is_list, pairs_of
from replica.schema.types.conversions import exact_number, is_number, is_text

INTEGERS = (Kind.UNSIGNED, Kind.SIGNED, Kind.WIDE)
MOMENTS = (Kind.DATE, Kind.DATE32, Kind.DATETIME, Kind.DATETIME64)
LAST_SECOND = 253_402_300_799  # of the year 9999
_FIRST_SECOND = -62_167_219_200  # of the year 0
_TICKS_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
_DAY_SECONDS = 86_400
_LONGEST_TIME = 1000 * 3600  # in seconds, exclusive
_CHECKED = (*INTEGERS, *MOMENTS, Kind.TIME, Kind.IPV4, Kind.BOOL, Kind.ENUM, Kind.DECIMAL)

_TEXT, _WIDEST = parse_type("Nullable(String)"), parse_type("Nullable(Int256)")
_DATETIME = parse_type("DateTime('UTC')")
_VALID_MOMENT = (
    r"^(\d{9,10}|\d{13}|\d{4}-((0[1-9]|1[0-2])-(0[1-9]|1\d|2[0-8])|(0[13-9]|1[0-2])-(29|30)|(0[13578]|1[02])-31)"
    r"([ T]([01]\d|2[0-3]):[0-5]\d:[0-5]\d.*)?)$"
)
_DECIMAL = r"^\s*([+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?|true|false)\s*$"
_YEAR_FIRST = re.compile(r"(\d{4})\D(\d\d?)\D(\d\d?)|(\d{4})(\d\d)(\d\d)$")
_YEAR_LAST = re.compile(r"(\d\d?)[-/.](\d\d?)[-/.]\d{4}")
_RANDOM_CALL = re.compile(r"'(?:[^'\\]|\\.)*'|\b(rand\w*)\s*\(", re.I | re.S)
_BAD_TIME = re.compile(r"(?<=[ T])(2[4-9]|[3-9]\d):|:[6-9]\d")


def is_random(expression: str) -> bool:
    """Such a value is left to ClickHouse's cast: a check would draw another one, and refuse statements by chance."""
    return any(found[1] for found in _RANDOM_CALL.finditer(expression))


def is_checked(data_type: DataType) -> bool:
    return any(each.kind in _CHECKED for each in data_type.walk())


def unconverted(data_type: DataType, unquoted: tuple[Kind, ...], *, inside: bool = False) -> DataType:
    """Return a type that reads the same text, but keeps checked values as strings.

    Inside an array, most formats read a string only in quotes. There, the `unquoted` kinds stay numbers.
    """
    data_type = data_type.value_type
    if isinstance(data_type, Array | Map | Tuple):
        parts = [unconverted(each, unquoted, inside=True) for each in data_type.nested]
        if isinstance(data_type, Tuple):
            return replace(data_type, elements=tuple(parts))
        return Array(parts[0]) if isinstance(data_type, Array) else Map(parts[0].with_nullable(False), parts[1])
    if inside and data_type.kind in unquoted:
        return _WIDEST if data_type.kind in INTEGERS and data_type.width < _WIDEST.width else data_type
    return _TEXT if data_type.kind in ((*INTEGERS, *MOMENTS) if inside else _CHECKED) else data_type


def unwrapped(values: pa.Array | pa.ChunkedArray) -> pa.Array | pa.ChunkedArray:
    """As `plain`, but a UUID stays distinct from its 16 bytes."""
    return values if values.type == pa.uuid() else plain(values)


def leaves(values: pa.Array, data_type: DataType) -> Iterator[tuple[pa.Array, DataType]]:
    """Take apart the containers that the values and the type have in common."""
    values, data_type = unwrapped(values), data_type.value_type
    if isinstance(data_type, Array) and is_list(values.type):
        parts = [values.flatten()]
    elif isinstance(data_type, Map) and pa.types.is_map(values.type):
        parts = list(pairs_of(values))
    elif isinstance(data_type, Map) and is_list(values.type):
        parts, data_type = [values.flatten()], Array(Tuple(data_type.nested))
    elif isinstance(data_type, Tuple) and pa.types.is_struct(values.type):
        parts = values.flatten()
        named = dict(zip(values.type.names, parts, strict=True))
        if set(named) <= set(data_type.names):
            parts = [named.get(name, pa.nulls(0)) for name in data_type.names]
        elif len(parts) != len(data_type.nested) or set(named) & set(data_type.names):  # else by position
            raise ValueIsOutOfRangeOfDataType(f"The fields {', '.join(named)} do not match {data_type}")
    else:
        yield values, data_type
        return
    for part, each in zip(parts, data_type.nested, strict=True):
        yield from leaves(part, each)


def check_values(written: pa.ChunkedArray, data_type: DataType) -> None:
    """Raise ValueIsOutOfRangeOfDataType or CannotParseText unless the type holds the values as they are written."""
    for chunk in written.chunks:
        for values, leaf in leaves(chunk, data_type):
            try:
                _check_calendar(values)
                if pa.types.is_date64(values.type):
                    converted(values, _DATETIME)  # the engine reads it as one, whatever the column's type
                if is_checked(leaf) and not (values.type == leaf.arrow and leaf.arrow_is_exact):
                    _check_leaf(values.drop_null(), leaf)
            except (ValueError, OverflowError, OSError):
                raise ValueIsOutOfRangeOfDataType(f"A value does not fit {leaf}") from None


def checked_years(rows: pa.Table, schema: TableSchema) -> pa.Table:
    """Return conformed rows, unless a value is outside the calendar, as milliseconds taken for seconds are."""
    for column in schema.columns:
        for values, _ in (pair for chunk in rows[column.name].chunks for pair in leaves(chunk, column.type)):
            try:
                _check_calendar(values)
            except OverflowError:
                raise ValueIsOutOfRangeOfDataType(
                    f"A value of column {column.name!r} is outside the years 0 to 9999"
                ) from None
    return rows


def _check_leaf(values: pa.Array, leaf: DataType) -> None:
    source = values.type
    if leaf.kind is Kind.DECIMAL:
        # The engine reads `-` as 0 and 1.234.567 as 1.23. It may cut off digits beyond the scale.
        if is_text(source):
            is_valid = pc.match_substring_regex(values.cast(pa.large_binary()), _DECIMAL)
            if not pc.all(is_valid, min_count=0).as_py():
                raise CannotParseText(f"A value cannot be parsed as {leaf.with_article}")
    elif source == _WIDEST.arrow and leaf.kind in INTEGERS:
        for extreme in _extremes(values.view(pa.decimal256(76, 0))):
            _check_number(extreme, leaf)
    elif is_text(source) and not leaf.nested:
        for text in _doubtful(values.cast(pa.large_binary()), leaf).unique().to_pylist():
            _check_text(text.decode("utf-8", "replace").strip(), leaf)
    elif leaf.kind in (Kind.DATETIME, Kind.DATETIME64) and is_number(source):
        for extreme in _extremes(values.cast(pa.float64(), safe=False)):
            _check_number(Decimal(int(extreme)), leaf)
    elif leaf.kind is Kind.TIME and is_number(source):
        if any(abs(extreme) >= _LONGEST_TIME for extreme in _extremes(values.cast(pa.float64(), safe=False))):
            raise OverflowError
    elif leaf.kind in (Kind.DATETIME, Kind.DATETIME64) and pa.types.is_timestamp(source):
        converted(values.cast(pa.timestamp("s", source.tz), safe=False), leaf)  # finer fractions may be cut off
    elif leaf.conversion(source) is not None:
        converted(values, leaf)
    elif is_number(source) and not leaf.nested:
        converted(values.cast(pa.int64()), leaf)
    elif pa.types.is_temporal(source) and not (leaf.kind is Kind.TIME and pa.types.is_timestamp(source)):
        raise CannotParseText(f"A value of the Arrow type {source} is not {leaf.with_article}")


def _check_calendar(values: pa.Array) -> None:
    """Raise OverflowError for a date or timestamp outside the years 0 to 9999, which the engine would clamp."""
    if pa.types.is_date32(values.type):
        seconds = [days * _DAY_SECONDS for days in _extremes(values.view(pa.int32()))]
    elif pa.types.is_timestamp(values.type):
        seconds = [ticks // _TICKS_PER_SECOND[values.type.unit] for ticks in _extremes(values.view(pa.int64()))]
    else:
        return
    if not all(_FIRST_SECOND <= each <= LAST_SECOND for each in seconds):
        raise OverflowError


def _extremes(numbers: pa.Array) -> list[Any]:
    return [each for each in pc.min_max(numbers).as_py().values() if each is not None]


def _doubtful(texts: pa.Array, leaf: DataType) -> pa.Array:
    """Leave out, in bulk, the texts that are certainly right."""
    if leaf.is_integer:
        with suppress(pa.ArrowInvalid):
            texts.cast(leaf.arrow)
            return texts[:0]
    if leaf.kind is Kind.ENUM:  # a name may look like a number
        with suppress(ValueError):
            converted(texts, leaf)
            return texts[:0]
    valid = _VALID_MOMENT if leaf.kind in MOMENTS else r"^(\d+\.){3}\d+$|^\d\d:[0-5]\d:[0-5]\d"
    return texts.filter(pc.invert(pc.match_substring_regex(texts, valid)))


def _check_text(text: str, leaf: DataType) -> None:
    if text in ("", "+", "-") or _BAD_TIME.search(text):
        raise CannotParseText(f"{text!r} cannot be parsed as {leaf.with_article}")
    if leaf.kind in (Kind.DATE, Kind.DATE32) and (parts := _YEAR_FIRST.match(text)):
        try:
            date(*map(int, filter(None, parts.groups())))
        except ValueError:
            raise CannotParseText(f"There is no date {text!r}") from None
        return
    try:
        number = exact_number(text)
    except ValueError:
        if leaf.kind in MOMENTS and _is_ambiguous_date(text):
            raise CannotParseText(f"The date {text!r} is ambiguous") from None
    else:
        if leaf.kind not in (Kind.DATETIME, Kind.DATETIME64, Kind.TIME):  # the engine checks these
            _check_number(number, leaf)


def _is_ambiguous_date(text: str) -> bool:
    """Return whether the engine would guess the year, or the order of day and month."""
    if parts := _YEAR_LAST.match(text):
        first, second = map(int, parts.groups())
        return first != second and max(first, second) <= 12
    return not re.search(r"\d{4}", text)


def _check_number(number: Decimal, leaf: DataType) -> None:
    if not number.is_finite() or number != number.to_integral_value():
        raise CannotParseText(f"{number} cannot be parsed as {leaf.with_article}")
    if number.adjusted() > len(str(2**256)):
        raise OverflowError
    if leaf.kind is Kind.DATETIME64:
        datetime.fromtimestamp(int(number), UTC)  # milliseconds taken for seconds fall after the year 9999
    else:
        converted(pa.array([str(int(number)) if leaf.kind in INTEGERS else int(number)]), leaf)
