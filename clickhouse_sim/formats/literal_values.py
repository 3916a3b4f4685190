"""Read Values, JSONEachRow, CSV and TSV without the SQL engine, if each value has the usual spelling of its type."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import lru_cache
from itertools import islice

import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.schema import Column, DataType, Kind, TableSchema, conform
from replica.schema.types.moments import DateTime

_SPACE = r"[ \t\r\n]*+"
_WHOLE = r"(?:0|-?[1-9]\d{0,19})"
_DAY = r"(?:19[7-9]\d|20\d\d)-\d\d-\d\d"
_SECOND = rf"{_DAY} (?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d"
_UNIX_TIME = r"[1-3]\d{9}"
_JSON_KEY = re.compile(rb'"(\w++)"[ \t\r\n]*+:')
_SPELLINGS = {
    Kind.UNSIGNED: f"({_WHOLE})",
    Kind.SIGNED: f"({_WHOLE})",
    Kind.BOOL: "(true|false)",
    Kind.STRING: r"'([^'\\]*+)'",
    Kind.DATE: f"'({_DAY})'",
    Kind.UUID: r"'([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})'",
}
# In CSV and TSV. It is not empty and does not look like NULL, and the engine trims or unescapes none of it.
_FIELD_TEXT = r"""(?!NULL|['\s])([^"\\\x00-\x1f%s]++)(?<!\s)"""
_CONVERSIONS: dict[Kind, Callable[[bytes], object]] = {
    Kind.UNSIGNED: int,
    Kind.SIGNED: int,
    Kind.FLOAT: float,
    Kind.DATETIME: lambda text: int(
        text if text.isdigit() else datetime.fromisoformat(text.decode().strip("'\"") + "Z").timestamp()
    ),
}


def literal_rows(data: bytes, schema: TableSchema) -> pa.RecordBatch | None:
    """Return the conformed rows, or None if there are none or a value needs the engine or does not fit."""
    return _matched(data, _row_pattern(tuple(column.type for column in schema.columns)), schema.names, schema)


def json_literal_rows(data: bytes, schema: TableSchema) -> pa.RecordBatch | None:
    """As `literal_rows`, for objects that all have every column and no other key, in the order of the first."""
    names = tuple(key[1].decode() for key in islice(_JSON_KEY.finditer(data), len(schema.names)))
    if sorted(names) != sorted(schema.names) or len({name.lower() for name in names}) < len(names):
        return None
    stripped = data.strip(b" \t\r\n")
    is_array = stripped.startswith(b"[") and stripped.endswith(b"]")
    pattern = _object_pattern(tuple(map(schema.column, names)), "," if is_array else "")
    return _matched(stripped[1:-1] + b"," if is_array else data, pattern, names, schema)


def delimited_literal_rows(
    data: bytes, delimiter: str, names: Sequence[str], schema: TableSchema, *, is_csv: bool
) -> pa.RecordBatch | None:
    """As `literal_rows`, for lines without a header whose fields are the columns `names`."""
    pattern = _line_pattern(tuple(schema.column(name).type for name in names), delimiter, is_csv)
    return _matched(data, pattern, names, schema)


def _matched(
    data: bytes, pattern: re.Pattern[bytes] | None, names: Sequence[str], schema: TableSchema
) -> pa.RecordBatch | None:
    """The pattern matches one row, and has a group for each of the names."""
    rows, position = [], 0
    while pattern and (row := pattern.match(data, position)):
        rows.append(row.groups())
        position = row.end()
    if not rows or position < len(data):
        return None
    try:
        by_name = {name: texts for name, *texts in zip(names, *rows, strict=True)}
        arrays = [_array(by_name[each.name], each.type) for each in schema.columns]
        return conform(pa.table(arrays, schema.names), schema).to_batches()[0]
    except (ClickHouseError, ValueError, OverflowError):
        return None


def _array(texts: list[bytes | None], data_type: DataType) -> pa.Array:
    """Convert the common types here, because `conform` has a high cost for each column of text."""
    if (convert := _CONVERSIONS.get(data_type.kind)) is None:
        return pa.array(texts, pa.large_binary())
    return pa.array([None if text is None else convert(text) for text in texts], data_type.arrow)


@lru_cache(maxsize=256)
def _row_pattern(types: tuple[DataType, ...]) -> re.Pattern[bytes] | None:
    """It has a group for each value, which a NULL leaves unmatched."""
    spellings = [usual_spelling(each.value_type) for each in types]
    if not all(spellings):
        return None
    values = (f"(?:{text}|NULL)" if each.nullable else text for each, text in zip(types, spellings, strict=True))
    return re.compile(_SPACE.join(("", r"\(", f"{_SPACE},{_SPACE}".join(values), r"\)", r"(?:,|;?\Z)", "")).encode())


@lru_cache(maxsize=256)
def _object_pattern(columns: tuple[Column, ...], terminator: str) -> re.Pattern[bytes] | None:
    members = []
    for column in columns:
        if not (text := usual_spelling(column.type.value_type).replace("'", '"')):
            return None
        members.append(_SPACE.join((f'"{column.name}"', ":", f"(?:{text}|null)" if column.type.nullable else text)))
    return re.compile(_SPACE.join(("", r"\{", f"{_SPACE},{_SPACE}".join(members), r"\}", terminator, "")).encode())


@lru_cache(maxsize=256)
def _line_pattern(types: tuple[DataType, ...], delimiter: str, is_csv: bool) -> re.Pattern[bytes] | None:
    fields = []
    separator = re.escape(delimiter)
    for data_type in types:
        if not (spelling := usual_spelling(data_type.value_type)):
            return None
        field = _FIELD_TEXT % separator if data_type.kind is Kind.STRING else spelling.replace("'", "")
        if is_csv and "'" in spelling:  # it may be quoted, on both sides or on neither
            field = f'(?:"(?=[^"{separator}\\n]*")|(?![^{separator}\\n]*")){field}"?'
        fields.append(field)
    return re.compile(f"{separator.join(fields)}\n".encode())


def usual_spelling(data_type: DataType) -> str:
    """Return the pattern of a value in the Values format, or an empty one if only the engine reads the type."""
    scale = getattr(data_type, "scale", 0)
    fraction = rf"(?:\.\d{{1,{scale}}})?" if scale else ""
    if isinstance(data_type, DateTime):
        spelling = f"('{_SECOND}'|{_UNIX_TIME})" if data_type.kind is Kind.DATETIME else f"'({_SECOND}{fraction})'"
        return spelling if data_type.zone == "UTC" else ""
    if data_type.kind is Kind.DECIMAL:
        return f"({_WHOLE}{fraction})"
    if data_type.arrow == pa.float64():
        return rf"({_WHOLE}(?:\.\d{{1,20}})?)"
    return _SPELLINGS.get(data_type.kind, "")
