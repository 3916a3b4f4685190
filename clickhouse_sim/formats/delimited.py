"""Find the header and the rows of a CSV or TSV file, and pass them on in the form that ClickHouse expects."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import BinaryIO

from clickhouse_sim.formats.batch import Batch, Records
from clickhouse_sim.formats.column_names import Target, positional_name
from clickhouse_sim.formats.dialects import CSV_DIALECTS, MAX_RECORD_BYTES, TSV, Dialect
from clickhouse_sim.formats.separators import DECIMAL_COMMA, THOUSANDS_POINT, has_number, point_warning
from clickhouse_sim.formats.streams import prepended
from replica.api.errors import CannotParseText
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated
from replica.schema import DataType, Kind

HEAD_BYTES = 1 << 20
HEAD_LINES = 30
NOT_TEXT = "the file is not text: check its compression, --input-format and --encoding"
_TEXT = (Kind.STRING, Kind.FIXED_STRING)
_NO_HEADER = " If the file has no header, use --no-header."
_QUOTES_IN_TSV = "Quotes in TSV are part of the value. If they enclose fields, use --input-format csv."


@dataclass(frozen=True)
class Lines(Batch):
    """`columns` has the column of each field: None for a skipped one, and repeated for the elements of a Tuple."""

    dialect: Dialect
    header: bytes
    columns: Sequence[str | None]

    def data(self) -> bytes:
        return b"\n".join([self.header, *self.rows, b""])

    def cells(self) -> Iterator[tuple[str, str, Batch]]:
        dialect, fields = self.dialect, self.dialect.fields(self.rows[0])
        if len(fields) != len(self.columns):
            problem = f" has {counted(len(fields), 'field')}, expected {len(self.columns)}."
            if not dialect.is_csv and any(field.startswith(b'"') for field in fields):
                problem += f" {_QUOTES_IN_TSV}"
            raise CannotParseText(problem)
        for name in dict.fromkeys(filter(None, self.columns)):
            cell = dialect.delimiter.join(f for f, each in zip(fields, self.columns, strict=True) if each == name)
            yield name, ",".join(dialect.names(cell)), replace(self, rows=[cell], header=dialect.header([name]))


def delimited_batches(
    source: BinaryIO, target: Target, block_rows: int, *, is_csv: bool, header: bool | None, null_texts: Sequence[str]
) -> Iterator[Lines]:
    """Yield the rows of UTF-8 text. If `header` is None, the first line is a header only if it names all columns.

    Raises NoSuchColumnInTable, and CannotParseText for wrong quoting, after the rows before it.
    """
    head = source.read(HEAD_BYTES)
    if not head and header is not None:
        raise CannotParseText("the file is empty" + (": a header line is required" if header else ""))
    dialects = CSV_DIALECTS if is_csv else (TSV,)
    columns: Sequence[str | None] = target.schema.names
    if header or (header is None and _names_all_columns(head, dialects[0], target)):
        dialect, names, head = _find_header(head, (*dialects, *CSV_DIALECTS), target)
        columns = target.match(names)
    else:
        fitting = [each for each in dialects if len(_first_fields(head, each)) == len(columns) > 1]
        dialect = fitting[0] if fitting else dialects[0]
        if header is False and len(fitting) > 1:
            chosen, other = (each.delimiter.decode() for each in fitting[:2])
            target.warn(f"Split the rows at {chosen!r}, but {other!r} fits too. To choose, add a header line.")
    layout = _layout(head, dialect, columns, target)
    records, count = Records(prepended(head, source), dialect.records, block_rows, MAX_RECORD_BYTES), 0
    for rows in records:
        rows = _with_nulls(_without_blanks(rows, layout, target), layout, target, null_texts)
        _warn_about_quotes(rows, dialect, target)
        _warn_about_points(rows, layout, target)
        count += len(rows)
        yield replace(layout, rows=rows)
    if records.rest:
        raise CannotParseText.at_row(count + 1, f": {dialect.problem(records.rest)}.")


def _first_record(data: bytes, dialect: Dialect) -> bytes:
    for size in (1 << 10, 1 << 15, len(data)):
        if records := dialect.records(data[:size], size >= len(data))[0]:
            return records[0]
    return b""


def _first_fields(data: bytes, dialect: Dialect) -> list[str]:
    return dialect.names(_first_record(data.lstrip(b"\r\n"), dialect))


def _names_all_columns(head: bytes, dialect: Dialect, target: Target) -> bool:
    return sorted(_first_fields(head, dialect)) == sorted(target.schema.names)


def _find_header(head: bytes, dialects: Sequence[Dialect], target: Target) -> tuple[Dialect, list[str], bytes]:
    """Choose the first line and dialect that name the most columns. Return the names and the bytes after them."""
    best, found = 0, None
    for line in islice(re.finditer(rb"[^\r\n]+", head), HEAD_LINES):
        for dialect in dialects:
            record = _first_record(head[line.start() :], dialect)
            names = dialect.names(record)
            named = (name or positional_name(position) for position, name in enumerate(names))
            matches = len(set(filter(None, map(target.column_for, named))))
            if matches > best and any(map(target.column_for, names)):
                best, found = matches, (dialect, names, line.start(), line.start() + len(record))
        if found and best in (len(found[1]), len(target.schema.names)):
            break
    if found is None:
        if b"\0" in head:
            raise CannotParseText(NOT_TEXT)
        if head.strip() and not _first_record(head.lstrip(), dialects[0]):
            raise CannotParseText(f"The header: {dialects[0].problem(head.lstrip())}.")
        raise target.no_match(_first_fields(head, dialects[0]), _NO_HEADER)
    dialect, names, start, end = found
    if title := head[:start].strip():
        target.warn(f"Skipped the text above the header: {abbreviated(title.decode('utf-8', 'replace'))!r}.")
    return dialect, names, head[end:].removeprefix(b"\r").removeprefix(b"\n")


def _layout(head: bytes, dialect: Dialect, columns: Sequence[str | None], target: Target) -> Lines:
    """In CSV, a Tuple has a field for each element, as ClickHouse writes it, or one field such as "(1,2)"."""
    unknown = "_" + max(target.schema.names, key=len).replace(".", "_")
    header = dialect.header([name or f"{unknown}{at}" for at, name in enumerate(columns)])
    spread = [name for name in columns for _ in range(_width(target.schema.column(name).type) if name else 1)]
    is_spread = dialect.is_csv and len(columns) < len(spread) == len(_first_fields(head, dialect))
    settings = {
        "format_csv_delimiter": dialect.delimiter.decode(),
        "input_format_csv_allow_whitespace_or_tab_as_delimiter": str(int(dialect.delimiter == b"\t")),
        "input_format_csv_deserialize_separate_columns_into_tuple": str(int(is_spread)),
    }
    format = "CSVWithNames" if dialect.is_csv else "TSVWithNames"
    return Lines(format, [], dialect, header, spread if is_spread else columns, settings=settings)


def _width(data_type: DataType) -> int:
    is_spread = data_type.kind is Kind.TUPLE and not data_type.nullable
    return sum(map(_width, data_type.value_type.nested)) if is_spread else 1


def _without_blanks(rows: list[bytes], layout: Lines, target: Target) -> list[bytes]:
    """A row of delimiters alone is data if every column can be empty. So is a blank line, given one column."""
    types = [target.schema.column(name).type for name in filter(None, layout.columns)]
    can_be_empty = all(each.nullable or each.kind in _TEXT for each in types)
    blank = b" \t" + layout.dialect.delimiter
    filled = [row for row in rows if row.strip(blank)]
    if len(filled) == len(rows):
        return rows
    delimiters = len(layout.columns) - 1
    whole = [row for row in rows if row.strip(blank) or row.count(layout.dialect.delimiter) == delimiters]
    if len(whole) > len(filled):
        kept = "Kept rows whose fields are all empty, because every column accepts an empty value."
        target.warn(kept if can_be_empty else "Skipped rows whose fields are all empty.")
    return whole if can_be_empty else filled


def _with_nulls(rows: list[bytes], layout: Lines, target: Target, null_texts: Sequence[str]) -> list[bytes]:
    """Write `null_texts` in Nullable columns as NULL, and an empty text that is no String too: the engine reads 0."""
    dialect, nulls = layout.dialect, {text.encode("utf-8", "surrogateescape") for text in null_texts}
    types = {at: target.schema.column(name).type for at, name in enumerate(layout.columns) if name}
    nullable = [at for at, each in types.items() if each.nullable and nulls]
    never_empty = [
        at for at, each in types.items() if each.kind not in (*_TEXT, Kind.ENUM, Kind.OPAQUE, Kind.VARIANT)
    ]
    empty, marks = (b'""', [b'""']) if dialect.is_csv else (b"", [rb"\t\t", rb"^\t", rb"\t$", b"^$"])
    mark = re.compile(b"|".join([*marks, *map(re.escape, nulls)]), re.MULTILINE)

    def rewritten(row: bytes) -> bytes:
        fields = dialect.fields(row)
        if len(fields) != len(layout.columns):
            return row
        for at in never_empty:
            if fields[at].strip() == empty:
                fields[at] = b"\\N"
        for at in nullable:
            if fields[at] in nulls or dialect.text(fields[at]) in nulls:
                fields[at] = b"\\N"
        return dialect.delimiter.join(fields)

    if not mark.search(b"\n".join(rows)):
        return rows
    return [rewritten(row) if mark.search(row) else row for row in rows]


def _warn_about_quotes(rows: list[bytes], dialect: Dialect, target: Target) -> None:
    if not dialect.is_csv and re.search(rb'\t"[^\t]*"\t', b"\t".join([b"", *rows, b""])):
        target.warn(_QUOTES_IN_TSV)


def _warn_about_points(rows: list[bytes], layout: Lines, target: Target) -> None:
    """Report a value such as 1.200 that is read as 1.2, although other fields have decimal commas."""
    dialect, point = layout.dialect, re.compile(THOUSANDS_POINT.encode())
    fractional = {each.name for each in target.schema.columns if each.type.kind in (Kind.FLOAT, Kind.DECIMAL)}
    if not fractional or not has_number(DECIMAL_COMMA, rows, dialect):
        return
    doubtful = [
        name
        for name, fields in zip(layout.columns, zip(*map(dialect.fields, rows), strict=False), strict=False)
        if name in fractional and any(point.fullmatch(dialect.text(field)) for field in fields)
    ]
    if doubtful:
        target.warn(point_warning(doubtful))
