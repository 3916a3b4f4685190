"""Infer column names and types from every row of a file, one batch at a time.

Rows are split by the readers of `chsim insert`. Malformed ones are not all reported here: the caller finds them by
reading the file with the inferred columns.
"""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import BinaryIO

from clickhouse_sim.formats.batch import Warn
from clickhouse_sim.formats.column_names import Target, named_columns, positional_name, quoted_list
from clickhouse_sim.formats.columnar import opened_columnar
from clickhouse_sim.formats.delimited import Lines, delimited_batches
from clickhouse_sim.formats.files import format_of, opened
from clickhouse_sim.formats.inference.arrow_types import ArrowType
from clickhouse_sim.formats.inference.header import header_names
from clickhouse_sim.formats.inference.row_patterns import line_pattern, object_pattern
from clickhouse_sim.formats.inference.shapes import novel_rows
from clickhouse_sim.formats.inference.text_types import InferredType, JsonNumber, field_types
from clickhouse_sim.formats.json_rows import json_records
from clickhouse_sim.formats.reading import AmbiguousText, Reading
from clickhouse_sim.formats.separators import (
    DECIMAL_MARK_OPTIONS,
    SEPARATOR_ADVICE,
    has_comma_signs,
    with_decimal_point,
)
from replica.api.errors import BadArguments, CannotParseText, DuplicateColumn
from replica.protocol.quoting import abbreviated
from replica.schema import Column, TableSchema, parse_type

_BATCH_ROWS = 100_000
_MAX_JSON_KEYS = 1000  # bounds memory when the keys are data, such as ids
_DECODER = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=JsonNumber, parse_float=JsonNumber, parse_constant=JsonNumber, strict=False
)

_CHOOSE = "first create the table with chsim sql."
_DATE = r"\d\d?([-/. ])(\d\d?|[A-Za-z]{3,9})\1\d\d(\d\d)?([ T].*)?"
_SEPARATED = r"\W*(\d[\d.'\s]*,\d[\d,.]*|[1-9]\d{0,2}([.'\s]\d{3})+)\W*"


def infer_schema(path: Path, reading: Reading, warn: Warn) -> TableSchema:
    """Return columns that hold every value of a regular file. `warn` receives the reasons for surprising types.

    Raises BadArguments if it has no rows, DuplicateColumn, TypeMismatch, and the errors of `read_blocks`.
    """
    format = format_of(path, reading)
    if format in ("csv", "tsv"):
        types = _delimited_types(path, reading, warn, is_csv=format == "csv")
    else:
        with opened(path, reading) as file:
            if format == "jsonl":
                types = _json_types(file, warn)
            else:
                types = _columnar_types(file, warn, is_parquet=format == "parquet")
    if not types:
        raise BadArguments("the file has no rows to infer columns from: add one, or create the table with chsim sql")
    return _schema(types)


def _delimited_types(path: Path, reading: Reading, warn: Warn, *, is_csv: bool) -> dict[str, str]:
    with opened(path, reading) as file:
        header = header_names(file, reading, is_csv=is_csv)
    if not header:
        return {}
    as_text = Target(
        _schema(dict.fromkeys(_column_names(header), "Nullable(String)")), lambda _: None, lambda _: None
    )
    columns: defaultdict[str, InferredType] = defaultdict(InferredType)
    has_signs = False
    with opened(path, reading) as file:
        for lines in delimited_batches(file, as_text, replace(reading, block_rows=_BATCH_ROWS), is_csv=is_csv):
            for positions in novel_rows(lines.rows, partial(line_pattern, lines, columns)):
                _add_lines(replace(lines, rows=[lines.rows[at] for at in positions]), columns, reading)
            has_signs = has_signs or has_comma_signs(lines.rows, lines.dialect)
    for name in set(columns) - set(header):
        if reading.header and columns[name].candidates is None:
            del columns[name]  # neither a name nor a value, as after a trailing delimiter
    if reading.decimal_mark is None:
        for column in columns.values():
            column.keep_doubtful_numbers_as_text(has_comma_signs=has_signs)
    return _type_names(columns, warn, is_json=False)


def _add_lines(lines: Lines, columns: defaultdict[str, InferredType], reading: Reading) -> None:
    """Add each distinct field to its column. Blank rows do not count: `insert` skips those that do not fit."""
    dialect = lines.dialect
    rows = [dialect.fields(row) for row in lines.rows if row.strip(b" \t" + dialect.delimiter)]
    for name, fields in zip(lines.columns, zip_longest(*rows, fillvalue=b""), strict=False):
        if name is None:
            continue
        column = columns[name]
        for field in dict.fromkeys(fields):
            if (field.strip() if dialect.is_csv else field) == b"\\N":
                column.add_field(None)
            elif not column.is_text:
                text = dialect.text(field).decode("utf-8", "replace")
                column.add_field(with_decimal_point(text) if reading.decimal_mark == "comma" else text)
                column.add_shape(text)


def _json_types(source: BinaryIO, warn: Warn) -> dict[str, str]:
    found = _JsonColumns()
    first_row = 1
    for records in json_records(source, _BATCH_ROWS):
        for positions in novel_rows(records, partial(object_pattern, found.key_order, found.columns)):
            for at in positions:
                values = _json_object(records[at], first_row + at)
                found.add(values, is_first=first_row + at == 1)
        first_row += len(records)
    if first_row == 2 and _is_by_column(values):
        raise AmbiguousText(
            "the file may be one row of objects, or a table by column, as pandas writes it. For a table, use "
            'to_json(orient="records"). For one row, first create the table with chsim sql.'
        )
    for key, column in found.columns.items():
        if "." in key and column.elements:
            column.candidates = []  # arrays named n.a and n.b would form a Nested, and need equal lengths
    return _type_names(found.columns, warn, is_json=True)


class _JsonColumns:
    """The keys of the rows so far, and their types."""

    def __init__(self) -> None:
        self.columns: dict[str, InferredType] = {}  # in the order of their first appearance
        self.key_order: list[str] = []  # within a row, as far as the rows agree
        self._always_present: set[str] = set()

    def add(self, values: Mapping[str, object], *, is_first: bool) -> None:
        previous = None
        for key, value in values.items():
            if key not in self.columns:
                self._add_column(key, previous)
                self.columns[key].has_null = not is_first
            self.columns[key].add_json(value)
            previous = key
        if is_first:
            self._always_present = set(values)
        for key in self._always_present - values.keys():
            self.columns[key].has_null = True
            self._always_present.remove(key)

    def _add_column(self, key: str, previous: str | None) -> None:
        if not key or key.encode("utf-8", "replace").decode() != key:
            raise BadArguments(f"the key {abbreviated(key)!r} is empty or not UTF-8: rename it")
        if len(self.columns) == _MAX_JSON_KEYS:
            raise BadArguments(f"the rows have over {_MAX_JSON_KEYS:,} keys: create the table with chsim sql")
        self.columns[key] = InferredType()
        self.key_order.insert(0 if previous is None else self.key_order.index(previous) + 1, key)


def _is_by_column(row: Mapping[str, object]) -> bool:
    """Return whether all values are objects with the same keys, which may be the labels of rows."""
    if not all(isinstance(value, tuple) for value in row.values()):
        return False
    labels = {tuple(dict(value)) for value in row.values() if isinstance(value, tuple)}
    return len(labels) == 1 and (len(row) > 1 or "0" in labels.pop())


def _json_object(record: bytes, row: int) -> dict[str, object]:
    text = record.decode("utf-8", "surrogateescape")
    try:
        pairs = _DECODER.decode(text)
    except RecursionError:
        raise CannotParseText.at_row(row, " is nested too deeply. Flatten the value.") from None
    except ValueError as problem:
        raise CannotParseText.at_row(row, f" is not a JSON object: {problem}") from None
    values = dict(pairs)
    if len(values) < len(pairs):
        [(key, _)] = Counter(key for key, _ in pairs).most_common(1)
        raise DuplicateColumn.at_row(row, f" has the key {abbreviated(key)!r} twice. Remove one.")
    return values


def _columnar_types(source: BinaryIO, warn: Warn, *, is_parquet: bool) -> dict[str, str]:
    columns: dict[str, ArrowType] = {}
    with opened_columnar(source, is_parquet=is_parquet) as (schema, batches):
        names = _column_names(schema.names)
        for batch in filter(len, batches):
            batch.validate()
            for name, values in zip(names, batch.columns, strict=True):
                if name not in columns:
                    columns[name] = ArrowType(values)
                columns[name].add(values)
    if emptied := [name for name, column in columns.items() if column.has_null_container]:
        warn(f"In {named_columns(emptied)}, NULL for an Array, Map or Tuple is stored as an empty one.")
    return {name: column.to_sql() for name, column in columns.items()}


def _column_names(header: Sequence[str]) -> list[str]:
    """Name the unnamed columns by position. Raises DuplicateColumn."""
    names = [name or positional_name(position) for position, name in enumerate(header)]
    for name, count in Counter(names).items():
        if count > 1:
            raise DuplicateColumn(
                f"the header names column {abbreviated(name)!r} twice: rename one, or use --no-header if it is data"
            )
    return names


def _type_names(columns: Mapping[str, InferredType], warn: Warn, *, is_json: bool) -> dict[str, str]:
    """Return each column's type, and explain those that are unexpectedly String."""
    misfits = {name: column.misfit for name, column in columns.items() if column.misfit is not None}
    for sentence in _string_notes(misfits, is_json=is_json):
        warn(sentence)
    return {name: column.to_sql() for name, column in columns.items()}


def _schema(types: Mapping[str, str]) -> TableSchema:
    return TableSchema(tuple(Column(name, parse_type(type_name)) for name, type_name in types.items()))


# --- why a column is a String --------------------------------------------------------------------------------


def _string_notes(misfits: Mapping[str, str], *, is_json: bool) -> Iterator[str]:
    """Explain why columns that look like numbers or dates are strings, in one note for each cause.

    `misfits` has the value that forced String on each column.
    """
    by_cause: defaultdict[str, list[str]] = defaultdict(list)
    for name, text in misfits.items():
        by_cause[_json_cause(text) if is_json else _field_cause(text)].append(name)
    for cause, names in by_cause.items():
        values = list(dict.fromkeys(abbreviated(misfits[name], 40) for name in names))
        yield f"Chose String for {named_columns(names)}, because of {quoted_list(values)}. {cause}"


def _field_cause(text: str) -> str:
    if not field_types(text) and not re.search(r"[1-9]|^\W*0", text):
        return f"If that is a missing value, use --null {text!r}."
    if re.fullmatch(r"-?[1-9]\d{0,2}\.\d{3}", text):
        return f"The point may separate thousands. {DECIMAL_MARK_OPTIONS}"
    if re.fullmatch(r"-?[\d.]+,\d+|-?\d{1,3}(\.\d{3}){2,}", text):
        return f"If commas separate decimals, use --decimal-mark comma. Otherwise: {SEPARATOR_ADVICE}"
    if re.fullmatch(r"-?\d{1,15}\.\d\d?0", text) and field_types(text):
        return "Others have fewer decimals, as with versions 3.9 and 3.10. For numbers, use --decimal-mark point."
    return _cause(text)


def _json_cause(text: str) -> str:
    if not isinstance(text, JsonNumber) and re.fullmatch(r"-?\d+(\.\d+)?", text):
        return f"A number in quotes is a JSON string. To store numbers, remove the quotes, or {_CHOOSE}"
    return _cause(text)


def _cause(text: str) -> str:
    if re.fullmatch(_DATE, text):
        return "Dates must start with the year, because other forms can be ambiguous. Write them as YYYY-MM-DD."
    if re.fullmatch(_SEPARATED, text):
        return f"A comma or point may separate decimals or thousands. {SEPARATOR_ADVICE}"
    if re.fullmatch(r"-?(?!0\d)[\d.]{17,}", text):
        return f"A Float64 would lose digits. For a Decimal or Int128, {_CHOOSE}"
    return f"No other inferred type fits every value. To choose one, {_CHOOSE}"
