"""Restate the engine's parsing errors in terms of the row, column and value."""

from __future__ import annotations

import re

from clickhouse_sim.formats.ranges import INTEGERS, MOMENTS
from clickhouse_sim.formats.separators import SEPARATOR_ADVICE
from replica.api.errors import CannotParseText, ClickHouseError, UnknownElementOfEnum, ValueIsOutOfRangeOfDataType
from replica.protocol.quoting import abbreviated
from replica.schema import Column, Kind

_NOT_ABOUT_DATA = ("ABORTED", "TIMEOUT_EXCEEDED", "QUERY_WAS_CANCELLED", "NO_SUCH_COLUMN_IN_TABLE")
_OUT_OF_RANGE = re.compile(r"OUT_OF_|OVERFLOW|TOO_LARGE_STRING")
_UNPARSED = re.compile(r"CANNOT_(PARSE|READ)|INCORRECT_DATA|UNEXPECTED_DATA|AFTER_EOF")
_DIAGNOSTICS = re.compile(r"^Row 1: |(: +\(?at row \d|: [Ww]hile executing|\n).*", re.S)


def is_about_data(error: ClickHouseError) -> bool:
    """Return whether fewer rows might parse without the error."""
    return error.name not in _NOT_ABOUT_DATA


def row_error(number: int, cause: ClickHouseError) -> ClickHouseError:
    return cause.at_row(number, f": {_DIAGNOSTICS.sub('', cause.message)}")


def value_error(number: int, column: Column, text: str, cause: ClickHouseError, *, is_text: bool) -> ClickHouseError:
    data_type = column.type
    found = f": {abbreviated(repr(text)) if is_text else text} in column {column.name!r}"
    if data_type.kind is Kind.ENUM:
        return UnknownElementOfEnum.at_row(number, f"{found} is not an element of {data_type}.")
    if _OUT_OF_RANGE.search(cause.name) or (data_type.kind in INTEGERS and re.fullmatch(r"-\d+", text)):
        if data_type.range_text:
            return ValueIsOutOfRangeOfDataType.at_row(
                number, f"{found} is out of range of {data_type}: {data_type.range_text}."
            )
        return ValueIsOutOfRangeOfDataType.at_row(number, f"{found} does not fit {data_type}.")
    if _UNPARSED.search(cause.name):
        return CannotParseText.at_row(
            number, f"{found} cannot be parsed as {data_type.with_article}.{_advice(text, column)}"
        )
    return cause.at_row(number, f"{found}, which is {data_type}: {_DIAGNOSTICS.sub('', cause.message)}")


def _advice(text: str, column: Column) -> str:
    if column.type.kind in MOMENTS and re.search(r"\d", text) and not re.match(r"\d{4}\D\d\d?\D\d", text):
        return " Write dates as YYYY-MM-DD; other forms can be ambiguous."
    if (column.type.is_number or column.type.kind is Kind.DECIMAL) and re.search(r"\d[,'\s]\d", text):
        return f" {SEPARATOR_ADVICE}"
    if column.type.kind in INTEGERS and re.fullmatch(r"-?\d+\.0", text):
        return " pandas writes integers so if one is missing: convert with astype('Int64'), or use a Float column."
    return ""
