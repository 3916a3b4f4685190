"""Find the column names of a CSV or TSV file when there is no table to compare them with."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from statistics import mode
from typing import BinaryIO

from clickhouse_sim.formats.batch import Warn
from clickhouse_sim.formats.delimited import HEAD_BYTES, HEAD_LINES, NOT_TEXT
from clickhouse_sim.formats.dialects import CSV_DIALECTS, TSV, Dialect
from clickhouse_sim.formats.inference.text_types import field_types, looks_typed
from replica.api.errors import CannotParseText

_Rows = list[list[str]]
_YEAR = re.compile(r"(19|20)\d\d")


def header_names(source: BinaryIO, warn: Warn, *, is_csv: bool, has_header: bool) -> list[str]:
    """Return the name of each field, "" if it has none, and no names for an empty file. Raises CannotParseText."""
    head = source.read(HEAD_BYTES).lstrip(b"\r\n")
    if not head.strip():
        return []
    dialects: Sequence[Dialect] = CSV_DIALECTS
    if not is_csv:
        dialects = (TSV, *CSV_DIALECTS) if has_header else (TSV,)
    samples = [_sample(head, dialect, has_header) for dialect in dialects]
    rows = max(filter(_has_several_columns, samples), key=_regularity, default=samples[0])
    if has_header and b"\0" in head.splitlines()[0]:
        raise CannotParseText(NOT_TEXT)
    if not rows and not dialects[0].records(head, True)[0]:
        raise CannotParseText(f"The first line: {dialects[0].problem(head)}.")
    if not rows:
        return []
    if not has_header:
        return [""] * len(rows[0])
    if len(rows[0]) == 1 and any(mode(map(len, sample[1:])) > 1 for sample in samples if sample[1:]):
        warn("The header has one name, but later lines have several fields. If it is a title, delete that line.")
    return rows[0]


def _sample(head: bytes, dialect: Dialect, has_header: bool) -> _Rows:
    """Return the first nonblank rows, without any title."""
    records, _ = dialect.records(head, True)
    rows = [[text.strip() for text in dialect.names(record)] for record in records[: 3 * HEAD_LINES]]
    if has_header:
        rows = rows[_title_length(rows) or _lone_title_length(rows) :]
    return [row for row in rows if any(row)]


def _has_several_columns(rows: _Rows) -> bool:
    """Return whether the delimiter occurs in the first row and, if there are others, in one of them."""
    if not rows or len(rows[0]) == 1:
        return False
    return len(rows) == 1 or any(len(row) > 1 for row in rows[1:])


def _regularity(rows: _Rows) -> tuple[int, ...]:
    """Rank a dialect. In a tie, as for `town;price, net` above `Oslo;1,5`, the comma is more likely to be text."""
    header = rows[0]
    irregular_rows = sum(len(row) != len(header) for row in rows)
    unquoted_names = sum('"' not in name for name in header)
    has_other_delimiter = any(delimiter in name for name in header for delimiter in ";\t|")
    return -irregular_rows, len(rows), unquoted_names, not has_other_delimiter


def _title_length(rows: _Rows) -> int:
    """Count the lines above the header. When in doubt return 0, so that no data is skipped.

    A later line is the header only with two of these three signs:
    - It has at least twice as many names as any line above it.
    - It follows a blank line, or Excel's `sep=;`.
    - One of its columns has only numbers, dates or booleans below it.
    """
    widest_title = 0
    for position, row in enumerate(rows[:HEAD_LINES]):
        name_count = sum(map(bool, row))
        below = [later for later in rows[position + 1 :] if any(later)]
        is_wider = name_count >= 2 * widest_title
        if 0 < widest_title <= name_count and _can_be_header(_years_as_names(row) if is_wider else row, below):
            above = rows[position - 1]
            is_separated = not any(above) or above[0].startswith("sep=")
            complete = [later for later in below if len(later) == len(row)]
            has_typed_column = any(map(_is_typed, row, zip(*complete, strict=True)))
            if sum([is_wider, is_separated, has_typed_column]) >= 2:
                return position
        widest_title = max(widest_title, name_count)
        if name_count and not row[0] and all(row[1:]):
            break  # a header with an unnamed index column, as pandas writes it
        if name_count and _can_be_header(row, below):
            has_typed_row = any(map(field_types, rows[position + 1]))
            if name_count != 2 or has_typed_row:  # two texts may be a label and its value
                break
    return 0


def _lone_title_length(rows: _Rows) -> int:
    """Count the lines above the header if the first is one text, followed by empty fields or by a blank line.

    Spreadsheets save a title that way. It is so unlike a header that no other sign is needed, and that years may
    name the columns below it. A text after an empty field is no such title: pandas leaves the first name empty.
    """
    first = next(filter(any, rows), [""])
    if not first[0] or any(first[1:]):
        return 0
    for position, (row, following) in enumerate(pairwise(rows[: HEAD_LINES + 1])):
        below = [later for later in rows[position + 1 :] if any(later)]
        if any(row[1:]) and _can_be_header(_years_as_names(row), below):
            return position
        if row[-1] and any(following):
            break
    return 0


def _years_as_names(row: list[str]) -> list[str]:
    """Statistics often have a column for each year. A label with one year is more likely a line of a title."""
    if len(row) <= 2:
        return row
    return row[:1] + ["year" if _YEAR.fullmatch(name) else name for name in row[1:]]


def _is_typed(name: str, fields: Sequence[str]) -> bool:
    """Return whether all fields are values, unlike their name. Below a plain word, 37% and 1,5 are values too."""
    is_value = field_types if looks_typed(name) else looks_typed
    return any(fields) and all(is_value(text) for text in fields if text)


def _can_be_header(row: list[str], below: _Rows) -> bool:
    """Return whether a row has a name above every value. The first column may be an unnamed index."""
    if not below or len(row) != mode(map(len, reversed(below))) or any(map(field_types, row)):
        return False
    return all(name for later in below for name, text in zip(row[1:], later[1:], strict=False) if text)
