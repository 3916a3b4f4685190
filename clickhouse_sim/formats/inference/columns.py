"""Infer column names and types from every row of a file, one batch at a time.

Rows are split by the readers of `chsim insert`. Malformed ones are not all reported here: the caller finds them by
reading the file with the inferred columns.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import BinaryIO

from clickhouse_sim.formats.batch import Warn
from clickhouse_sim.formats.column_names import Target, named_columns, positional_name
from clickhouse_sim.formats.columnar import opened_columnar
from clickhouse_sim.formats.delimited import Lines, delimited_batches
from clickhouse_sim.formats.files import Reading, format_of, opened
from clickhouse_sim.formats.inference.arrow_types import ArrowType
from clickhouse_sim.formats.inference.header import header_names
from clickhouse_sim.formats.inference.reasons import string_warnings
from clickhouse_sim.formats.inference.text_types import InferredType, JsonNumber, field_types
from clickhouse_sim.formats.json_rows import json_records
from clickhouse_sim.formats.separators import DECIMAL_COMMA, THOUSANDS_COMMA, has_number, point_warning
from replica.api.errors import BadArguments, CannotParseText, DuplicateColumn
from replica.protocol.quoting import abbreviated
from replica.schema import Column, TableSchema, parse_type

_BATCH_ROWS = 10_000
_MAX_JSON_KEYS = 1000  # bounds memory when the keys are data, such as ids
_DECODER = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=JsonNumber, parse_float=JsonNumber, parse_constant=JsonNumber, strict=False
)


def infer_schema(path: Path, reading: Reading, warn: Warn) -> TableSchema:
    """Return columns that hold every value of a regular file.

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
        header = header_names(file, warn, is_csv=is_csv, has_header=bool(reading.header))
    if not header:
        return {}
    if values := [name for name in header if field_types(name)]:
        warn(f"The column name {values[0]!r} looks like a value. If the file has no header, use --no-header.")
    names = _column_names(header)
    as_text = Target(_schema(dict.fromkeys(names, "Nullable(String)")), lambda _: None, lambda _: None)
    columns: defaultdict[str, InferredType] = defaultdict(InferredType)
    has_decimal_comma = may_have_decimal_comma = False
    with opened(path, reading) as file:
        for lines in delimited_batches(
            file, as_text, _BATCH_ROWS, is_csv=is_csv, header=reading.header, null_texts=reading.null_texts
        ):
            _add_lines(lines, columns)
            has_decimal_comma = has_decimal_comma or has_number(DECIMAL_COMMA, lines.rows, lines.dialect)
            # Either sign alone leaves 1.200 in doubt. Spreadsheets write semicolons where the comma is decimal.
            signs = [lines.dialect.delimiter == b";", has_number(THOUSANDS_COMMA, lines.rows, lines.dialect)]
            has_decimal_comma |= all(signs)
            may_have_decimal_comma |= any(signs)
    for name in set(columns) - set(header):
        if reading.header and columns[name].candidates is None:
            del columns[name]  # neither a name nor a value, as after a trailing delimiter
    unnamed = [name for name in names[1:] if name in columns and name not in header]  # the first may be an index
    if reading.header and unnamed:
        warn(f"The header has no name for {named_columns(unnamed)}. If it is a title, delete that line.")
    doubtful = [name for name, column in columns.items() if column.may_have_thousands_points]
    if has_decimal_comma:
        for name in doubtful:
            columns[name].candidates, columns[name].misfit = [], columns[name].thousands_point
    elif may_have_decimal_comma and doubtful:
        warn(point_warning(doubtful))
    if escaped := [name for name, column in columns.items() if column.has_escape]:
        warn(f"TSV reads the backslashes in {named_columns(escaped)} as escapes. To keep them, save the file as CSV.")
    return _type_names(columns, warn, has_null_option=True)


def _add_lines(lines: Lines, columns: defaultdict[str, InferredType]) -> None:
    """Add each distinct field to its column. Blank rows do not count: `insert` skips those that do not fit."""
    dialect = lines.dialect
    rows = [dialect.fields(row) for row in lines.rows if row.strip(b" \t" + dialect.delimiter)]
    for name, fields in zip(lines.columns, zip_longest(*rows, fillvalue=b""), strict=False):
        if name is None:
            continue
        column = columns[name]
        if column.candidates == [] and b"\\" not in b"".join(fields):
            continue  # in a String column, only a NULL or an escape matters
        for field in dict.fromkeys(fields):
            is_null = (field.strip() if dialect.is_csv else field) == b"\\N"
            if not dialect.is_csv and not is_null and b"\\" in field:
                column.has_escape = True
            column.add_field(None if is_null else dialect.text(field).decode("utf-8", "replace"))


def _json_types(source: BinaryIO, warn: Warn) -> dict[str, str]:
    columns: defaultdict[str, InferredType] = defaultdict(InferredType)
    rows_with_key: Counter[str] = Counter()
    row_count = 0
    for records in json_records(source, _BATCH_ROWS):
        for record in records:
            row_count += 1
            values = _json_object(record, row_count)
            for key, value in values.items():
                columns[key].add_json(value)
                rows_with_key[key] += 1
            if len(columns) > _MAX_JSON_KEYS:
                raise BadArguments(f"the rows have over {_MAX_JSON_KEYS:,} keys: create the table with chsim sql")
    if row_count == 1 and values and all(isinstance(value, tuple) for value in values.values()):
        warn('The file is one row of nested objects. From pandas, use to_json(orient="records").')
    for key, column in columns.items():
        if not key or key.encode("utf-8", "replace").decode() != key:
            raise BadArguments(f"the key {abbreviated(key)!r} is empty or not UTF-8: rename it")
        if rows_with_key[key] < row_count:
            column.has_null = True
        if "." in key and column.elements:
            column.candidates = []  # arrays named n.a and n.b would form a Nested, and need equal lengths
    return _type_names(columns, warn, has_null_option=False)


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


def _type_names(columns: Mapping[str, InferredType], warn: Warn, *, has_null_option: bool) -> dict[str, str]:
    """Return each column's type, and explain those that are unexpectedly String."""
    misfits = {name: column.misfit for name, column in columns.items() if column.misfit is not None}
    for sentence in string_warnings(misfits, has_null_option=has_null_option):
        warn(sentence)
    return {name: column.to_sql() for name, column in columns.items()}


def _schema(types: Mapping[str, str]) -> TableSchema:
    return TableSchema(tuple(Column(name, parse_type(type_name)) for name, type_name in types.items()))
