"""Find the column names of a CSV or TSV file when there is no table to compare them with."""

from __future__ import annotations

import re
from collections.abc import Sequence
from statistics import mode
from typing import BinaryIO, NamedTuple

from clickhouse_sim.formats.delimited import HEAD_LINES, NOT_TEXT, dialects_for, head_of, lists_types
from clickhouse_sim.formats.dialects import Dialect
from clickhouse_sim.formats.inference.text_types import looks_typed
from clickhouse_sim.formats.reading import AmbiguousText, Reading
from replica.api.errors import CannotParseText
from replica.protocol.quoting import abbreviated

_YEAR = re.compile(r"(19|20)\d\d")
_NUMBER = re.compile(r"\W*\d[\d.,' ]*([eE][-+]?\d+)?\W*")
_USUAL_NULL_TEXTS = ("na", "n/a", "#n/a", "null", "#null!", "none", "-", "?", ".", "\\n")


class _Row(NamedTuple):
    """A record that is not blank."""

    line: int
    fields: list[str]
    is_set_off: bool  # there is a blank line above it, but none below


class _Sample(NamedTuple):
    """The first rows in one dialect, from the likeliest header on."""

    rows: list[_Row]
    rival: _Row | None = None  # the first row of the file, if it may be the header instead


def header_names(source: BinaryIO, reading: Reading, *, is_csv: bool) -> list[str]:
    """Return the name of each field, "" if it has none, and no names for an empty file.

    Raises CannotParseText, and AmbiguousText if it is unclear which line is the header.
    """
    head = head_of(source, reading)
    if not head.strip():
        return []
    if reading.header and b"\0" in head.lstrip().splitlines()[0]:
        raise CannotParseText(NOT_TEXT)
    dialects = dialects_for(reading, is_csv=is_csv, has_header=bool(reading.header))
    is_sought = reading.header and reading.header_line is None
    samples = [_Sample(_rows(head, dialect)) for dialect in dialects]
    if is_sought:
        samples = [
            _without_title(sample.rows, reading, is_usual=dialect.delimiter in b",\t")
            for sample, dialect in zip(samples, dialects, strict=True)
        ]
    rows, rival = max(filter(_has_several_columns, samples), key=_regularity, default=samples[0])
    if not rows and not dialects[0].records(head.lstrip(), True)[0]:
        raise CannotParseText(f"The first line: {dialects[0].problem(head.lstrip())}.")
    if not rows:
        return []
    if not reading.header:
        return [""] * len(rows[0].fields)
    if is_sought:
        _refuse_doubtful_header(rows[0], rows[1:], rival)
    return rows[0].fields


def _refuse_doubtful_header(header: _Row, below: list[_Row], rival: _Row | None) -> None:
    if rival is not None:
        raise AmbiguousText(
            f"line {rival.line} may be a title or the header. Use --header-line {header.line} if the columns are "
            f"{_shown(header)}, or --header-line {rival.line} if they are {_shown(rival)}."
        )
    if _has_values(header, below):
        raise AmbiguousText(
            f"line {header.line} looks like data: {_shown(header)}. Use --no-header if it is, or "
            f"--header-line {header.line} if it names the columns."
        )
    if not _names_every_value(header, below):
        raise AmbiguousText(
            f"line {header.line} does not name every column: {_shown(header)}. Use --header-line {header.line} if it "
            "is the header, another number if it is a title, or --no-header if it is data."
        )


def _shown(row: _Row) -> str:
    return repr(abbreviated(", ".join(row.fields)))


def _rows(head: bytes, dialect: Dialect) -> list[_Row]:
    records = dialect.records(head, True)[0][: 3 * HEAD_LINES]
    lines = [[text.strip() for text in dialect.names(record)] for record in records]
    rows, line = [], 1
    for at, (record, fields) in enumerate(zip(records, lines, strict=True)):
        if any(fields):
            is_set_off = at > 0 and not any(lines[at - 1]) and all(map(any, lines[at + 1 : at + 2]))
            rows.append(_Row(line, fields, is_set_off))
        line += len(record.splitlines()) or 1
    if rows[1:] and lists_types(rows[0].fields, rows[1].fields, rows[2].fields if rows[2:] else []):
        del rows[1]
    return rows


def _has_several_columns(sample: _Sample) -> bool:
    """Return whether the delimiter occurs in the first row and, if there are others, in one of them."""
    widths = [len(row.fields) for row in sample.rows]
    if not widths or widths[0] == 1:
        return False
    return len(widths) == 1 or max(widths[1:]) > 1


def _regularity(sample: _Sample) -> tuple[int, ...]:
    """Rank a dialect. In a tie, as for `town;price, net` above `Oslo;1,5`, the comma is more likely to be text."""
    header = sample.rows[0].fields
    irregular_rows = sum(len(row.fields) != len(header) for row in sample.rows)
    unquoted_names = sum('"' not in name for name in header)
    has_other_delimiter = any(delimiter in name for name in header for delimiter in ";\t|")
    return -irregular_rows, len(sample.rows), unquoted_names, not has_other_delimiter


def _without_title(rows: list[_Row], reading: Reading, *, is_usual: bool) -> _Sample:
    """Look for a header below the first row. One sign of it is a doubt, and two are proof.

    `is_usual` is false for a delimiter that may be text in a file of one column.
    """
    found = _Sample(rows)
    full_rows = 0
    for position, row in enumerate(rows[:HEAD_LINES]):
        above, below = rows[:position], rows[position + 1 :]
        if not _is_full(row, below):
            continue
        if above and not _has_values(row, below):
            is_above_values = _is_above_values(row, below, reading)
            if full_rows == 0:
                signs = _title_signs(above, row, is_usual) + row.is_set_off + is_above_values
            elif full_rows == 1 and len(row.fields) <= 2:  # as after "Exported,today"
                signs = row.is_set_off + is_above_values
            else:  # lines that look like the table's are never skipped on a guess
                follows_text = not any(_has_values(each, below) for each in above[1:])
                signs = is_above_values and (row.is_set_off or follows_text)
            if signs >= 2:
                return _Sample(rows[position:])
            if signs and found.rival is None:
                found = _Sample(rows[position:], rival=rows[0])
        full_rows += 1
        if full_rows > 2:
            break
    return found


def _title_signs(title: list[_Row], header: _Row, is_usual: bool) -> int:
    """Spreadsheets save a title as one text in the first cell. Any lines half as wide as the header are one sign."""
    first, *padding = title[0].fields
    if first and not any(padding) and (padding or is_usual):
        return 2
    return all(2 * sum(map(bool, row.fields)) <= sum(map(bool, header.fields)) for row in title)


def _is_full(row: _Row, below: list[_Row]) -> bool:
    """Return whether a row has the shape of a header."""
    if not below or len(row.fields) != mode(len(later.fields) for later in reversed(below)):
        return False
    return _names_every_value(row, below)


def _names_every_value(row: _Row, below: list[_Row]) -> bool:
    """The first column may have no name, as with the index of pandas."""
    return all(name or not column for name, column in _columns(row, below)[1:])


def _has_values(row: _Row, below: list[_Row]) -> bool:
    """Return whether a row looks like data. Statistics often have a column of numbers for each year or date."""
    has_years = len(set(filter(_YEAR.fullmatch, row.fields))) > 1
    for name, column in _columns(row, below):
        if has_years and _YEAR.fullmatch(name):
            is_value = bool(column) and all(map(_YEAR.fullmatch, column))
        elif _NUMBER.fullmatch(name):
            is_value = True
        else:
            is_value = looks_typed(name) and not any(map(_NUMBER.fullmatch, column))
        if is_value:
            return True
    return False


def _is_above_values(row: _Row, below: list[_Row], reading: Reading) -> bool:
    """Return whether a text of the row has only numbers, dates or booleans below it, and is no missing value."""
    for name, column in _columns(row, below):
        is_name = name and name.lower() not in _USUAL_NULL_TEXTS and name not in reading.null_texts
        if is_name and column and all(map(looks_typed, column)):
            return True
    return False


def _columns(row: _Row, below: Sequence[_Row]) -> list[tuple[str, list[str]]]:
    """Pair each field with the nonempty fields below it."""
    return [
        (name, [later.fields[at] for later in below if at < len(later.fields) and later.fields[at]])
        for at, name in enumerate(row.fields)
    ]
