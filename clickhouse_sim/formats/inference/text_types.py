"""Choose the type of a column of CSV, TSV or JSON values.

Each value has a list of the types that hold it unchanged, best first. A column gets the first type that is in the
lists of all its values, or else String:

    1       Int64, UInt64, Float64
    2.5     Float64                   the column is Float64 so far
    007     (none)                    the column is String

ClickHouse's own inference is not used, because it reads a sample and rounds long numbers.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal

from clickhouse_sim.formats.inference.shapes import shape_of
from clickhouse_sim.formats.separators import Points

_INTEGER = re.compile(r"0|-?[1-9]\d{0,19}", re.ASCII)
# An exponent needs a decimal point or a sign, because 1e5 may be a hexadecimal id.
_FLOAT = re.compile(r"-?(?!0\d)((\d+\.\d*|\.\d+)([eE][-+]?\d{1,3})?|\d+[eE][-+]\d{1,3})", re.ASCII)
_JSON_EXPONENT = re.compile(r"-?\d+[eE]\d{1,3}")
_NOT_FINITE = ("nan", "NaN", "inf", "-inf", "Infinity", "-Infinity")
_BOOLEANS = ("true", "false", "True", "False", "TRUE", "FALSE")
_YEAR_FIRST = re.compile(
    r"(?P<year>\d{4})(?P<separator>[-/._ ])(?P<month>\d\d?)(?P=separator)(?P<day>\d\d?)"
    r"(?P<time>[ T]([01]?\d|2[0-3]):[0-5]\d(:[0-5]\d(\.(?P<fraction>\d{1,9}))?)?(Z|\+00:00)?)?",
    re.ASCII,
)
# Such as $1,200 or 2 Jan 2024 or 1/2/2024 3:04 PM.
_LOOKS_TYPED = re.compile(r"(\W*\d[\dTZ\W]*|\d\d?\W[A-Za-z]{3,9}\W\d\d[\d :]*)([AP]M)?")
_NULL_LIKE = re.compile(r"[A-Za-z#!?/.-]{1,8}")
_MAX_ARRAY_DEPTH = 8


class JsonNumber(str):
    """A JSON number as it is written, before any rounding."""


@dataclass(slots=True)
class InferredType:
    """The type that holds all values added so far."""

    candidates: list[str] | None = None  # None before the first scalar; empty once only String is left
    has_null: bool = False
    has_empty: bool = False  # an empty field is '' in a String column, and NULL in any other
    elements: InferredType | None = None  # the type inside JSON arrays, if there were any
    misfit: str | None = None  # the value that forced String on a column that looks like numbers or dates
    leading_text: str | None = None  # a first value such as n/a, until the next one shows whether it is a misfit
    points: Points = field(default_factory=Points)
    by_decimals: dict[int, str] = field(default_factory=dict)  # a value for each length, if possible with a final 0
    _shapes: set[str] = field(default_factory=set)
    _unsorted: list[tuple[str, str]] = field(default_factory=list)  # values whose shapes are not among those yet

    @property
    def is_text(self) -> bool:
        """Whether only a NULL can still change the type."""
        return self.candidates == [] and not self.leading_text

    @property
    def repeatable_text(self) -> str | None:
        """A first field such as NA, of which any number may precede the first value."""
        return self.leading_text if self.leading_text and _NULL_LIKE.fullmatch(self.leading_text) else None

    def add_field(self, text: str | None) -> None:
        """Add a CSV or TSV field without its quotes, or None for NULL."""
        if text is None:
            self.has_null = True
        elif not text:
            self.has_empty = True
        elif not self.is_text and text != self.repeatable_text:
            self._narrow(field_types(text), text)
            if self.candidates and "Float64" in self.candidates:
                self._add_spelling(text)

    def _add_spelling(self, number: str) -> None:
        self.points.add(number)
        decimals = number.partition(".")[2]
        if decimals.isdigit() and not self.by_decimals.get(len(decimals), "").endswith("0"):
            self.by_decimals[len(decimals)] = number

    def keep_doubtful_numbers_as_text(self, *, has_comma_signs: bool) -> None:
        """Choose String, after the last field, if the spelling of the numbers may be part of their meaning."""
        if not self.candidates:
            return
        misfit = self.points.doubtful_value(has_comma_signs=has_comma_signs)
        for decimals in (2, 3):
            # Programs pad all numbers or none, so 3.10 beside 3.9 may be a version, and differ from 3.1.
            if self.by_decimals.get(decimals, "").endswith("0") and min(self.by_decimals) < decimals:
                misfit = misfit or self.by_decimals[decimals]
        if misfit:
            self.candidates, self.misfit = [], misfit

    def add_shape(self, text: str, quote: str = "") -> None:
        """Record that such a value was added, as the file spells it."""
        if self.candidates:
            self._unsorted.append((text, quote))

    def shapes(self) -> list[str]:
        """Return patterns for scalars that would not change a type other than String."""
        for text, quote in self._unsorted:
            if shape := shape_of(text):
                self._shapes.add(f"{quote}(?:{shape}){quote}")
        self._unsorted.clear()
        return sorted(self._shapes) if self.candidates else []

    def add_json(self, value: object, depth: int = 0) -> None:
        """Add a decoded JSON value. A string may be a date, but never a number. An object is kept as text."""
        if value is None:
            self.has_null = True
        elif self.is_text:
            return
        elif isinstance(value, bool):
            self._narrow(["Bool"], str(value).lower())
            self.add_shape("true")
        elif isinstance(value, JsonNumber):
            self._narrow(_float_types(value) if _JSON_EXPONENT.fullmatch(value) else field_types(value), value)
            self.add_shape(value)
        elif isinstance(value, str):
            self._narrow(_date_types(value), value)
            self.add_shape(value, quote='"')
        elif isinstance(value, list) and depth < _MAX_ARRAY_DEPTH:
            self.elements = self.elements or InferredType()
            for element in value:
                self.elements.add_json(element, depth + 1)
        else:
            self.candidates = []

    def to_sql(self) -> str:
        """Return the type's name. Arrays mixed with NULLs or scalars are kept as text: an Array holds neither."""
        if self.elements and self.candidates is None and not self.has_null:
            return f"Array({self.elements.to_sql()})"
        if self.elements or not self.candidates:
            return "Nullable(String)" if self.has_null else "String"
        best = self.candidates[0]
        return f"Nullable({best})" if self.has_null or self.has_empty else best

    def _narrow(self, types: list[str], text: str) -> None:
        if self.leading_text:
            self.misfit = self.leading_text if types else None
            self.leading_text = None
            return
        if types == self.candidates:
            return
        if self.candidates is not None:
            types = [name for name in self.candidates if name in types]
        if not types and (self.candidates or _LOOKS_TYPED.fullmatch(text)):
            self.misfit = text
        elif not types:
            self.leading_text = text
        self.candidates = types


def field_types(text: str) -> list[str]:
    """Return the types other than String that hold a CSV or TSV field unchanged, best first."""
    if _INTEGER.fullmatch(text):
        return _integer_types(int(text))
    if _FLOAT.fullmatch(text):
        return _float_types(text)
    if text in _NOT_FINITE:
        return ["Float64"]
    if text in _BOOLEANS:
        return ["Bool"]
    return _date_types(text)


def looks_typed(text: str) -> bool:
    """Return whether a person would take a field for a number, date or boolean, even if no type holds it."""
    return bool(field_types(text) or _LOOKS_TYPED.fullmatch(text))


def _integer_types(number: int) -> list[str]:
    types = []
    if -(2**63) <= number < 2**63:
        types.append("Int64")
    if 0 <= number < 2**64:
        types.append("UInt64")
    if abs(number) <= 2**53:
        types.append("Float64")
    return types


def _float_types(text: str) -> list[str]:
    """Accept a number if the nearest Float64 prints as the same number, in its shortest form or with as many digits.

    Thus 0.10000000000000001, which is how printf("%.17g") writes 0.1, is a Float64, but 0.10000000000000004 is not.
    """
    number = float(text)
    if repr(number) == text:
        return ["Float64"]
    written = Decimal(text)
    if written == Decimal(repr(number)):
        return ["Float64"]
    if abs(number) > 2**53 and "e" not in text.lower():
        return []  # may be an id, and a query would print other digits
    return ["Float64"] if written == Decimal(f"{number:.{len(written.as_tuple().digits) - 1}e}") else []


def _date_types(text: str) -> list[str]:
    """Accept a year-first date, with or without a time, in the years that a type covers completely.

    Times are in UTC, because the server's time zone may skip an hour for daylight saving.
    """
    match = _YEAR_FIRST.fullmatch(text)
    if match is None:
        return []
    try:
        year = date(int(match["year"]), int(match["month"]), int(match["day"])).year
    except ValueError:
        return []
    if match["time"]:
        digits = len(match["fraction"] or "")
        years = {} if digits else {"DateTime('UTC')": range(1970, 2106)}
        years |= {f"DateTime64({scale}, 'UTC')": range(1900, 2262) for scale in (0, 3, 6, 9) if scale >= digits}
    else:
        years = {"Date": range(1970, 2149), "Date32": range(1900, 2300)}
    return [name for name, covered in years.items() if year in covered]
