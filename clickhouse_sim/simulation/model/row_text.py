"""Rows as a reader of SQL expects them, such as `(1, 'a', NULL)`."""

from __future__ import annotations

from collections.abc import Iterable


def row_text(values: Iterable[object]) -> str:
    return f"({', '.join(map(value_text, values))})"


def value_text(value: object) -> str:
    """Return a value from Arrow as text. Different values of one column have different texts."""
    match value:
        case None:
            return "NULL"
        case bytes():
            return value_text(value.decode("utf-8", "surrogateescape"))
        case str():
            return repr(value)
        case list():
            return f"[{', '.join(map(value_text, value))}]"
        case dict():
            return row_text(value.values())
        case tuple():
            return row_text(value)
    return str(value)
