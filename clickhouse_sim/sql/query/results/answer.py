"""The result of a query as Python values, decoded without the modules of the type system, which are slow to import.

The text has a line of JSON for the column names, one for their shapes, and one for each row. A shape is a key of
`_SCALARS`, `["array", element]`, `["map", key, value]` or `["tuple", names, element, …]`.
"""

from __future__ import annotations

import datetime
import json
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from clickhouse_sim.sql.query.results.named_tuple import NamedTuple

Shape = str | list[Any]

NO_ROWS = "The query returned no rows."

_SCALARS: dict[str, Callable[[Any], Any]] = {
    "int": int,
    "float": float,
    "date": datetime.date.fromisoformat,
    "datetime": datetime.datetime.fromisoformat,
    "bool": lambda value: value in (True, "true"),
    "decimal": Decimal,
    "uuid": uuid.UUID,
    "text": str,
    "empty tuple": lambda _: "()",
    "json": lambda value: value,
}


@dataclass(frozen=True, slots=True)
class Answer:
    """Column names and rows. Times are local to their column's zone; bytes that are not UTF-8 are lone surrogates."""

    columns: tuple[str, ...]
    rows: tuple[tuple[Any, ...], ...]

    def records(self) -> list[dict[str, Any]]:
        """Return a dictionary for each row. Of columns with equal names, the last one is used."""
        return [dict(zip(self.columns, row, strict=True)) for row in self.rows]


def decode_answer(text: bytes) -> Answer:
    lines = text.decode("utf-8", "surrogateescape").split("\n")
    names, shapes, *rows = json.loads(f"[{','.join(filter(None, lines))}]")
    columns = map(_converted_column, shapes, zip(*rows, strict=True))
    return Answer(tuple(names), tuple(zip(*columns, strict=True)))


def _converted_column(shape: Shape, values: Sequence[Any]) -> Sequence[Any]:
    if shape == "json":
        return values
    if isinstance(shape, str) and None not in values:
        with suppress(ValueError):  # the usual case needs no Python call for each value
            return list(map(_SCALARS[shape], values))
    return list(map(_converter(shape), values))


def row_count(text: bytes) -> int:
    """Return the number of rows without decoding them."""
    return sum(1 for line in text.split(b"\n")[2:] if line)


def first_rows(text: bytes, count: int) -> bytes:
    """Return the text without the rows after the first `count`."""
    return b"\n".join(text.split(b"\n", 2 + count)[: 2 + count])


def _converter(shape: Shape) -> Callable[[Any], Any]:
    convert = _SCALARS[shape] if isinstance(shape, str) else _container_converter(*shape)

    def converted(value: Any) -> Any:
        try:
            return None if value is None else convert(value)
        except ValueError:  # such as year 0, which Python lacks
            return value

    return converted


def _container_converter(container: str, *parts: Any) -> Callable[[Any], Any]:
    if container == "array":
        element = _converter(parts[0])
        return lambda values: list(map(element, values))
    if container == "map":
        key, value = map(_converter, parts)
        return lambda pairs: {key(name): value(item) for name, item in pairs.items()}
    names, elements = parts[0], list(map(_converter, parts[1:]))

    def as_tuple(values: list[Any]) -> Any:
        items = [convert(item) for convert, item in zip(elements, values, strict=True)]
        return NamedTuple(zip(names, items, strict=True)) if names else tuple(items)

    return as_tuple
