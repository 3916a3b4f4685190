"""Find the header and the rows of a CSV or TSV file, and pass them on in the form that ClickHouse expects."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice, repeat
from typing import BinaryIO

from clickhouse_sim.formats.batch import Batch, Records
from clickhouse_sim.formats.column_names import Target, positional_name
from clickhouse_sim.formats.dialects import CSV_DIALECTS, MAX_RECORD_BYTES, TSV, Dialect
from clickhouse_sim.formats.reading import AmbiguousText, Reading
from clickhouse_sim.formats.separators import DECIMAL_MARK_OPTIONS, Points, has_comma_signs, with_decimal_point
from clickhouse_sim.formats.streams import prepended
from replica.api.errors import CannotParseText, ClickHouseError
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated
from replica.schema import DataType, Kind, TableSchema, parse_type

_HEAD_BYTES = 1 << 20
HEAD_LINES = 30
NOT_TEXT = "the file is not text: check its compression, --input-format and --encoding"
_TEXT = (Kind.STRING, Kind.FIXED_STRING)
_NO_HEADER = " If the file has no header, use --no-header."

_BACKSLASH_OPTIONS = (
    r"Use --no-escapes to keep backslashes, or --escapes if \n is a line break, as ClickHouse writes it."
)
_QUOTE_OPTIONS = "Use --input-format csv if quotes enclose fields, or --no-escapes if they are part of the value."

_THREE_DECIMALS = re.compile(rb"\.\d{3}\b")
_QUOTED = re.compile(rb'".*"|"[^"]+', re.DOTALL)  # or up to a line break or tab inside the quotes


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
                problem += f" {_QUOTE_OPTIONS}"
            raise CannotParseText(problem)
        for name in dict.fromkeys(filter(None, self.columns)):
            cell = dialect.delimiter.join(f for f, each in zip(fields, self.columns, strict=True) if each == name)
            yield name, ",".join(dialect.names(cell)), replace(self, rows=[cell], header=dialect.header([name]))


def delimited_batches(source: BinaryIO, target: Target, reading: Reading, *, is_csv: bool) -> Iterator[Lines]:
    """Yield the rows of UTF-8 text.

    Raises NoSuchColumnInTable, AmbiguousText, and CannotParseText for wrong quoting, after the rows before it.
    """
    head, header = head_of(source, reading), reading.header
    if not head and header is not None:
        raise CannotParseText("the file is empty" + (": a header line is required" if header else ""))
    dialects = dialects_for(reading, is_csv=is_csv, has_header=False)
    columns: Sequence[str | None] = target.schema.names
    if header or (header is None and _names_all_columns(head, dialects[0], target)):
        dialects = dialects_for(reading, is_csv=is_csv, has_header=True)
        dialect, names, head = _find_header(head, dialects, target, 1 if reading.header_line else HEAD_LINES)
        head = _without_types(head, dialect, names, target)
        columns = target.match(_with_positional_names(names, _first_fields(head, dialect)))
    else:
        fitting = [each for each in dialects if len(_first_fields(head, each)) == len(columns) > 1]
        dialect = fitting[0] if fitting else dialects[0]
        if header is False and len(fitting) > 1:
            options = (f"--delimiter '{each.delimiter.decode()}'".replace("'\t'", "tab") for each in fitting)
            raise AmbiguousText(f"several delimiters fit the first row. Use {' or '.join(options)}.")
    layout = _layout(head, dialect, columns, target)
    doubts = _Doubts(dialect, layout.columns, target.schema, reading)
    records, count = Records(prepended(head, source), dialect.records, reading.block_rows, MAX_RECORD_BYTES), 0
    # Spreadsheets pad the end with rows of delimiters. In ClickHouse's own output, every row is one.
    for rows in records if reading.escapes or len(columns) == 1 else _without_padding(records, dialect, target):
        rows = _without_blanks(rows, layout, target)
        doubts.check(rows, count + 1)
        rows = _with_nulls(rows, layout, target, reading.null_texts)
        if reading.decimal_mark == "comma":
            rows = _with_decimal_points(rows, layout, target)
        count += len(rows)
        yield replace(layout, rows=rows)
    if records.rest:
        advice = "" if dialect.is_csv else f" {_BACKSLASH_OPTIONS}"
        raise CannotParseText.at_row(count + 1, f": {dialect.problem(records.rest)}.{advice}")


def head_of(source: BinaryIO, reading: Reading) -> bytes:
    """Read the beginning of a file, without the lines above --header-line. Raises CannotParseText."""
    head = source.read(_HEAD_BYTES)
    if reading.header_line is None:
        return head
    head = b"".join(head.splitlines(keepends=True)[reading.header_line - 1 :])
    if not head[:1].strip(b"\r\n"):
        raise CannotParseText(f"line {reading.header_line} is empty or missing: check --header-line")
    return head


def dialects_for(reading: Reading, *, is_csv: bool, has_header: bool) -> Sequence[Dialect]:
    """Return the dialects that a file may have, the usual one first."""
    if reading.delimiter:
        return [Dialect(b"\t" if reading.delimiter == "tab" else reading.delimiter.encode())]
    if is_csv:
        return CSV_DIALECTS
    if has_header and reading.escapes is not False:  # its names may show that the fields are quoted
        return [TSV, *CSV_DIALECTS]
    return [TSV]


def _first_record(data: bytes, dialect: Dialect) -> bytes:
    for size in (1 << 10, 1 << 15, len(data)):
        if records := dialect.records(data[:size], size >= len(data))[0]:
            return records[0]
    return b""


def _first_fields(data: bytes, dialect: Dialect) -> list[str]:
    return dialect.names(_first_record(data.lstrip(b"\r\n"), dialect))


def _names_all_columns(head: bytes, dialect: Dialect, target: Target) -> bool:
    return sorted(_first_fields(head, dialect)) == sorted(target.schema.names)


def _find_header(
    head: bytes, dialects: Sequence[Dialect], target: Target, lines: int
) -> tuple[Dialect, list[str], bytes]:
    """Choose the first line and dialect that name the most columns. Return the names and the bytes after them."""
    best, found = 0, None
    for line in islice(re.finditer(rb"[^\r\n]+", head), lines):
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
    if head[:start].strip():
        _skip_title(head[:start].splitlines(), dialect, names, target)
    return dialect, names, head[end:].removeprefix(b"\r").removeprefix(b"\n")


def lists_types(names: Sequence[str], fields: Sequence[str], next_fields: Sequence[str]) -> bool:
    """Return whether the row below a header has the columns' types, as in ClickHouse's CSVWithNamesAndTypes."""
    if len(names) < 2 or len(fields) != len(names) or not all(names):
        return False
    return all(map(_is_type, fields)) and not (next_fields and all(map(_is_type, next_fields)))


def _is_type(text: str) -> bool:
    """Aliases such as `text` are ordinary words, and ClickHouse never writes them."""
    try:
        return text.startswith(parse_type(text).text.partition("(")[0])
    except ClickHouseError:
        return False


def _without_types(head: bytes, dialect: Dialect, names: list[str], target: Target) -> bytes:
    record = _first_record(head, dialect)
    rest = head[len(record) :].removeprefix(b"\r").removeprefix(b"\n")
    if not lists_types(names, dialect.names(record), _first_fields(rest, dialect)):
        return head
    target.warn(f"Skipped the line of types: {abbreviated(record.decode('utf-8', 'replace'))!r}.")
    return rest


def _with_positional_names(names: list[str], first_row: list[str]) -> list[str]:
    """Name the unnamed fields, except for the index of pandas and for empty ones, as after a trailing delimiter."""
    filled = {at for at, field in enumerate(first_row) if field and at}
    return [positional_name(at) if not name and at in filled else name for at, name in enumerate(names)]


def _skip_title(lines: list[bytes], dialect: Dialect, names: list[str], target: Target) -> None:
    """Report the lines above the header. Raises AmbiguousText if the last one may be a row."""
    title = repr(abbreviated(b"\n".join(lines).strip().decode("utf-8", "replace")))
    fields = _first_fields(lines[-1], dialect)
    if len(fields) == len(names) and all(field or not name for field, name in zip(fields, names, strict=True)):
        raise AmbiguousText(
            f"the text above the header may be a title or rows: {title}. Use --header-line {len(lines) + 1} to skip "
            "it, or --no-header if every line is a row."
        )
    target.warn(f"Skipped the text above the header: {title}.")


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


def _without_padding(batches: Iterable[list[bytes]], dialect: Dialect, target: Target) -> Iterator[list[bytes]]:
    """Hold back empty rows until another row follows."""
    empty: list[bytes] = []
    for rows in batches:
        end = len(rows)
        while end and not rows[end - 1].strip(b" \t" + dialect.delimiter):
            end -= 1
        if end:
            yield empty + rows[:end]
            empty = []
        empty += rows[end:]
    if any(dialect.delimiter in row for row in empty):
        target.warn("Skipped the rows at the end, whose fields are all empty.")


def _without_blanks(rows: list[bytes], layout: Lines, target: Target) -> list[bytes]:
    """A row of delimiters alone is data if every column can be empty. So is a blank line, given one column."""
    types = [target.schema.column(name).type for name in filter(None, layout.columns)]
    can_be_empty = all(each.nullable or each.kind in _TEXT for each in types)
    blank = b" \t" + layout.dialect.delimiter
    if all(map(bytes.strip, rows, repeat(blank))):
        return rows
    filled = [row for row in rows if row.strip(blank)]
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


def _with_decimal_points(rows: list[bytes], layout: Lines, target: Target) -> list[bytes]:
    """Rewrite values such as 1.234,5 in numeric columns."""
    types = {at: target.schema.column(name).type for at, name in enumerate(layout.columns) if name}
    numeric = [at for at, each in types.items() if each.is_number or each.kind is Kind.DECIMAL]
    dialect = layout.dialect

    def rewritten(row: bytes) -> bytes:
        fields = dialect.fields(row)
        if len(fields) != len(layout.columns):
            return row
        for at in numeric:
            text = dialect.text(fields[at]).decode("latin-1")
            if (number := with_decimal_point(text)) != text:
                fields[at] = number.encode()
        return dialect.delimiter.join(fields)

    return list(map(rewritten, rows)) if numeric else rows


# --- ambiguous rows ------------------------------------------------------------------------------------------


class _Doubts:
    """Refuses rows that their writer and ClickHouse may read differently, such as `1.234` or a backslash in TSV.

    It checks the batches of one file in order. `columns` has the column of each field, or None.
    """

    def __init__(
        self, dialect: Dialect, columns: Sequence[str | None], schema: TableSchema, reading: Reading
    ) -> None:
        self._dialect, self._columns = dialect, columns
        self._checks_escapes = not dialect.is_csv and reading.escapes is None
        self._points = {
            at: Points()
            for at, name in enumerate(columns)
            if name and not reading.decimal_mark and schema.column(name).type.kind in (Kind.FLOAT, Kind.DECIMAL)
        }

    def check(self, rows: Sequence[bytes], first_row: int) -> None:
        """Raise AmbiguousText for the first ambiguous value in the rows."""
        if self._checks_escapes:
            self._check_tsv(rows, first_row)
        if self._points:
            self._check_points(rows)

    def _check_tsv(self, rows: Sequence[bytes], first_row: int) -> None:
        data = b"\t".join([b"", *rows, b""])
        if b'\t"' not in data and not re.search(rb"\\(?:(?<!\t\\)|(?!N\t))", data):  # other than in a NULL
            return
        for number, row in enumerate(rows, first_row):
            for field in self._dialect.fields(row):
                if _QUOTED.fullmatch(field):
                    raise AmbiguousText(f"Row {number}: {_shown(field)} is in quotes. {_QUOTE_OPTIONS}")
                if b"\\" in field and field != b"\\N":
                    raise AmbiguousText(f"Row {number}: {_shown(field)} has a backslash. {_BACKSLASH_OPTIONS}")

    def _check_points(self, rows: Sequence[bytes]) -> None:
        if not _THREE_DECIMALS.search(b"\n".join(rows)):
            rows = rows[:100]  # none is in doubt, and the first usually show that a column has decimal points
        for row in rows:
            fields = self._dialect.fields(row)
            for at, points in list(self._points.items()):
                points.add(self._dialect.text(b"".join(fields[at : at + 1])).decode("latin-1"))
                if points.is_decimal:
                    del self._points[at]
            if not self._points:
                return
        has_signs = has_comma_signs(rows, self._dialect)
        for at, points in self._points.items():
            if value := points.doubtful_value(has_comma_signs=has_signs):
                raise AmbiguousText(
                    f"The point of {value!r} in column {self._columns[at]!r} may separate thousands. "
                    f"{DECIMAL_MARK_OPTIONS}"
                )


def _shown(field: bytes) -> str:
    """Quote the first line of a field without doubling its backslashes."""
    return "'" + abbreviated(field.splitlines()[0].decode("utf-8", "replace")) + "'"
