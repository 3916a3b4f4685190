"""The result of a query as Python values."""

from __future__ import annotations

import datetime
import json
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from clickhouse_sim.sql.named_tuple import NamedTuple
from replica.api.errors import ClickHouseError
from replica.schema import DataType, Kind, parse_type
from replica.schema.types.containers import Tuple
from replica.schema.types.moments import DateTime64
from replica.sql_engine.port import Connection

LOSSLESS_JSON = {
    "date_time_output_format": "simple",
    "output_format_json_quote_64bit_integers": "0",
    "output_format_json_quote_decimals": "1",
    "output_format_json_quote_denormals": "1",
    "output_format_json_named_tuples_as_objects": "0",
    "output_format_json_map_as_array_of_tuples": "0",
    "output_format_json_validate_utf8": "0",
}
_SCALARS: dict[Kind, Callable[[Any], Any]] = {
    **dict.fromkeys((Kind.SIGNED, Kind.UNSIGNED, Kind.WIDE), int),
    **dict.fromkeys((Kind.FLOAT, Kind.BFLOAT), float),
    **dict.fromkeys((Kind.DATE, Kind.DATE32), datetime.date.fromisoformat),
    **dict.fromkeys((Kind.DATETIME, Kind.DATETIME64), datetime.datetime.fromisoformat),
    Kind.BOOL: lambda value: value in (True, "true"),
    Kind.DECIMAL: Decimal,
    Kind.UUID: uuid.UUID,
    Kind.VARIANT: str,
    Kind.EMPTY_TUPLE: lambda _: "()",
}


@dataclass(frozen=True, slots=True)
class Answer:
    """Column names and rows. Times are local to their column's zone; bytes that are not UTF-8 are lone surrogates."""

    columns: tuple[str, ...]
    rows: tuple[tuple[Any, ...], ...]

    def records(self) -> list[dict[str, Any]]:
        """Return a dictionary for each row. Of columns with equal names, the last one is used."""
        return [dict(zip(self.columns, row, strict=True)) for row in self.rows]


def answer_text(connection: Connection, sql: str) -> bytes:
    """Run a query, and return a line of JSON for its names, its types and each of its rows."""
    connection.set(LOSSLESS_JSON)
    return connection.query(sql, "JSONCompactEachRowWithNamesAndTypes").data


def row_count(text: bytes) -> int:
    """Return the number of rows in the result of `answer_text`."""
    return sum(1 for line in text.split(b"\n")[2:] if line)


def decode_answer(text: bytes) -> Answer:
    """Decode the result of `answer_text`."""
    lines = text.decode("utf-8", "surrogateescape").split("\n")
    names, types, *rows = map(json.loads, filter(None, lines))
    converters = [_converter_of(text) for text in types]
    converted = (tuple(convert(value) for convert, value in zip(converters, row, strict=True)) for row in rows)
    return Answer(tuple(names), tuple(converted))


def _converter_of(text: str) -> Callable[[Any], Any]:
    try:
        return _converter(parse_type(text))
    except ClickHouseError:  # a type that tables cannot store, such as an interval
        return _unchanged


def _converter(data_type: DataType) -> Callable[[Any], Any]:
    convert = _value_converter(data_type.value_type)

    def converted(value: Any) -> Any:
        try:
            return None if value is None else convert(value)
        except ValueError:  # such as year 0, which Python lacks
            return value

    return converted


def _value_converter(data_type: DataType) -> Callable[[Any], Any]:
    inner = [_converter(each) for each in data_type.nested]
    if data_type.kind is Kind.ARRAY:
        return lambda values: [inner[0](each) for each in values]
    if data_type.kind is Kind.MAP:
        key = _unchanged if data_type.nested[0].value_type.nested else inner[0]
        return lambda pairs: {key(name): inner[1](value) for name, value in pairs.items()}
    if isinstance(data_type, Tuple):
        return lambda values: _tuple(data_type, [convert(each) for convert, each in zip(inner, values, strict=True)])
    if (isinstance(data_type, DateTime64) and data_type.scale > 6) or data_type.width > 16:
        return str  # nanoseconds and 256-bit numbers
    return _SCALARS.get(data_type.kind, _unchanged)


def _tuple(data_type: Tuple, values: list[Any]) -> Any:
    return NamedTuple(zip(data_type.names, values, strict=True)) if data_type.names else tuple(values)


def _unchanged(value: Any) -> Any:
    return value
