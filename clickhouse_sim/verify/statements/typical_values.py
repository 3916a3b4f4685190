"""Write a plausible value of a ClickHouse type as a literal."""

from __future__ import annotations

import json
import math
import time
import uuid
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from replica.protocol.quoting import string_literal
from replica.schema.types.grammar import Number, Text, TypeName

_STARTED = int(time.time())  # read once, so that all rows of a process share their partitions
_WINDOW_SECONDS = 300  # all times are in the last full window: past, within one hour, and too recent for a TTL
_FUTURE_DAYS = 30
_SLOT_STEP = 10  # keeps the first values of two columns apart
_LARGEST = {"Int8": 127, "UInt8": 127, "BFloat16": 127}  # primes, so that slots stay distinct
_LARGEST_OF_OTHERS = 32749
_WRAPPERS = ("Nullable", "LowCardinality", "SimpleAggregateFunction", "Variant")
_NUMBERS = ("Int", "UInt", "Float", "BFloat", "Decimal")
_HOLDS_EPOCH = ("32", "64", "128", "256")


@dataclass(frozen=True, slots=True)
class Place:
    """Where a value goes. Columns with different `slot` get different values, and so do rows."""

    name: str
    slot: int
    row: int
    days_ago: int = 0

    @property
    def number(self) -> int:
        return self.slot * _SLOT_STEP + self.row


@dataclass(frozen=True, slots=True)
class Moment:
    """A value that is used as a time. A number counts `per_second` ticks since 1970, and a string may be a UUID."""

    per_second: float = 1
    is_future: bool = False
    is_uuid: bool = False


@dataclass(frozen=True, slots=True)
class Length:
    """An array or a string of this size."""

    size: int


@dataclass(frozen=True, slots=True)
class Between:
    """A number within these inclusive bounds. Without any, it stands for any value that is not empty."""

    low: float = -math.inf
    high: float = math.inf


Wanted = Moment | Length | Between | TypeName | str | float | list["Wanted"] | dict[str, "Wanted"] | None
"""A constant (None is NULL), or a kind of value. A type is what a string is converted to. A list has elements of
an array, and a dict has entries of a Map or of JSON."""
ANY = Between()


def unwrapped(data_type: TypeName) -> TypeName:
    while data_type.name in _WRAPPERS:
        data_type = _inner_types(data_type)[-1]
    return data_type


def typical_literal(data_type: TypeName, place: Place, wanted: Wanted = ANY) -> str:
    """Return text for the Values format, or an empty string for a type that has no literal, such as a state."""
    data_type = unwrapped(data_type)
    inner = _inner_types(data_type)
    if wanted is None:
        return "NULL"
    if data_type.name in ("Array", "Map") and wanted == "":
        return "[]" if data_type.name == "Array" else "{}"
    match data_type.name:
        case "Array" if isinstance(wanted, Length):
            return _enclosed("[]", [typical_literal(inner[0], place)] * wanted.size)
        case "Array":  # by default one element, so that the arrays of a Nested column have equal lengths
            items = wanted if isinstance(wanted, list) else [wanted]
            return _enclosed("[]", [typical_literal(inner[0], place, each) for each in items])
        case "Nested":
            return _enclosed("[]", [typical_literal(replace(data_type, name="Tuple"), place)])
        case "Tuple":
            places = (replace(place, name=f"{place.name}{at}", slot=place.slot + at) for at in range(len(inner)))
            return _enclosed("()", list(map(typical_literal, inner, places)))
        case "Map":
            entries = wanted if isinstance(wanted, dict) else {}
            pairs = [(typical_literal(inner[0], place, key), value) for key, value in entries.items()]
            pairs = pairs or [(typical_literal(inner[0], replace(place, name="key")), ANY)]
            values = [typical_literal(inner[1], place, value) for _, value in pairs]
            texts = [value and f"{key}:{value}" for (key, _), value in zip(pairs, values, strict=True)]
            return _enclosed("{}", texts)
        case "JSON":
            return string_literal(json.dumps(_json(wanted if isinstance(wanted, dict) else {"key": ANY}, place)))
    if data_type.name.startswith((*_NUMBERS, "Bool")):
        return _number(data_type, place, wanted)
    text = _text(data_type, place, wanted)
    return "" if text is None else string_literal(text)


def _inner_types(data_type: TypeName) -> list[TypeName]:
    return [each for each in data_type.arguments or () if isinstance(each, TypeName)]


def _enclosed(brackets: str, elements: list[str]) -> str:
    return f"{brackets[0]}{','.join(elements)}{brackets[1]}" if all(elements) else ""


def _number(data_type: TypeName, place: Place, wanted: Wanted) -> str:
    if isinstance(wanted, int | float):
        return str(int(wanted) if isinstance(wanted, bool) else wanted)
    if isinstance(wanted, str) and wanted.isdecimal():
        return wanted
    if data_type.name == "Bool":
        return str((place.slot + place.row) % 2)
    if isinstance(wanted, Moment) and data_type.name.endswith(_HOLDS_EPOCH):
        return str(int(_seconds(place, wanted) * wanted.per_second))
    largest = _LARGEST.get(data_type.name, _LARGEST_OF_OTHERS)
    match data_type:
        case TypeName("Decimal", (Number(precision), Number(scale))):
            largest = min(largest, 10 ** (precision - scale) - 1)
    number = (place.number - 1) % largest + 1 if largest else 0
    if isinstance(wanted, Between) and not wanted.low <= number <= wanted.high:
        bound = wanted.low if number < wanted.low else wanted.high
        stepped = bound + place.row if number < wanted.low else bound - place.row
        return str(stepped if max(wanted.low, 0) <= stepped <= wanted.high else bound)
    return str(number)


def _text(data_type: TypeName, place: Place, wanted: Wanted) -> str | None:
    name, arguments = data_type.name, data_type.arguments or ()
    if name.startswith("Enum"):
        elements = [each for each in arguments if isinstance(each, Text)]
        chosen = [each for each in elements if wanted in (each.value, each.number)] or elements
        return chosen[place.number % len(chosen)].value
    if isinstance(wanted, str | int | float):
        return str(wanted)
    if name in ("String", "FixedString", "Dynamic"):
        text = _string(place, wanted)
        if name == "FixedString" and isinstance(size := arguments[0], Number):
            return text if len(text.encode()) == size.value else _digits(place, size.value)
        return text
    seconds = _seconds(place, wanted)
    match name:
        case "DateTime" | "DateTime64":
            return str(seconds)  # the same moment in every time zone
        case "Date" | "Date32":
            days = _FUTURE_DAYS if isinstance(wanted, Moment) and wanted.is_future else -place.days_ago
            return str(datetime.fromtimestamp(_STARTED, UTC).date() + timedelta(days=days))
        case "Time" | "Time64":
            return f"{datetime.fromtimestamp(place.number, UTC):%T}"
        case "UUID":  # of version 7, from which a key can take a time
            milliseconds = _seconds(replace(place, slot=0, row=0), wanted) * 1000
            return str(uuid.UUID(f"{milliseconds:012x}70008000{place.number:012x}"))
        case "IPv4":
            return f"10.{place.slot % 256}.{place.row // 256 % 256}.{place.row % 256}"
        case "IPv6":
            return f"fd00::{place.slot:x}:{place.row % 65536:x}"
    return None


def _string(place: Place, wanted: Wanted) -> str:
    if isinstance(wanted, dict | list):
        return json.dumps(_json(wanted, place))
    if isinstance(wanted, Length):
        return _digits(place, wanted.size)
    if isinstance(wanted, Moment) and wanted.is_uuid:
        wanted = TypeName("UUID")
    if isinstance(wanted, Moment):
        return f"{datetime.fromtimestamp(_seconds(place, wanted), UTC):%F %T}"
    if isinstance(wanted, TypeName) and (converted := typical_literal(wanted, place)):
        return converted.strip("'")
    if isinstance(wanted, Between) and wanted != ANY:
        return _number(TypeName("Int64"), place, wanted)
    return f"{place.name}-{place.row}"


def _digits(place: Place, size: int) -> str:
    return f"{place.number:0{size}x}"[-size:] if size else ""


def _json(wanted: Wanted, place: Place) -> object:
    if isinstance(wanted, dict):
        return {key: _json(value, place) for key, value in wanted.items()}
    if isinstance(wanted, list):
        return [_json(each, place) for each in wanted]
    return _string(place, wanted) if isinstance(wanted, Moment | Length | Between | TypeName) else wanted


def _seconds(place: Place, wanted: Wanted) -> int:
    seconds = (_STARTED // _WINDOW_SECONDS - 1) * _WINDOW_SECONDS + (place.slot + place.row) % _WINDOW_SECONDS
    if isinstance(wanted, Moment) and wanted.is_future:
        seconds += int(timedelta(days=_FUTURE_DAYS).total_seconds())
    return seconds
