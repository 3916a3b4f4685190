"""Read Values without the SQL engine, if each value is a literal in the usual spelling of its column's type."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from functools import lru_cache

import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.schema import DataType, Kind, TableSchema, conform
from replica.schema.types.moments import DateTime

_SPACE = r"[ \t\r\n]*+"
_WHOLE = r"(?:0|-?[1-9]\d{0,19})"
_DAY = r"(?:19[7-9]\d|20\d\d)-\d\d-\d\d"
_SECOND = rf"{_DAY} (?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d"
_SPELLINGS = {
    Kind.UNSIGNED: f"({_WHOLE})",
    Kind.SIGNED: f"({_WHOLE})",
    Kind.BOOL: "(true|false)",
    Kind.STRING: r"'([^'\\]*+)'",
    Kind.DATE: f"'({_DAY})'",
    Kind.UUID: r"'([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})'",
}
_CONVERSIONS: dict[Kind, Callable[[bytes], object]] = {
    Kind.UNSIGNED: int,
    Kind.SIGNED: int,
    Kind.FLOAT: float,
    Kind.DATETIME: lambda text: int(datetime.fromisoformat(f"{text.decode()}Z").timestamp()),
}


def literal_rows(data: bytes, schema: TableSchema) -> pa.RecordBatch | None:
    """Return the conformed rows, or None if there are none or a value needs the engine or does not fit."""
    pattern = _row_pattern(tuple(column.type for column in schema.columns))
    rows, position = [], 0
    while pattern and (row := pattern.match(data, position)):
        rows.append(row.groups())
        position = row.end()
    if not rows or position < len(data):
        return None
    try:
        arrays = [_array(texts, each.type) for each, *texts in zip(schema.columns, *rows, strict=True)]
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
    spellings = [_spelling(each.value_type) for each in types]
    if not all(spellings):
        return None
    values = (f"(?:{text}|NULL)" if each.nullable else text for each, text in zip(types, spellings, strict=True))
    return re.compile(_SPACE.join(("", r"\(", f"{_SPACE},{_SPACE}".join(values), r"\)", r"(?:,|;?\Z)", "")).encode())


def _spelling(data_type: DataType) -> str:
    scale = getattr(data_type, "scale", 0)
    fraction = rf"(?:\.\d{{1,{scale}}})?" if scale else ""
    if isinstance(data_type, DateTime):
        return f"'({_SECOND}{fraction})'" if data_type.zone == "UTC" else ""
    if data_type.kind is Kind.DECIMAL:
        return f"({_WHOLE}{fraction})"
    if data_type.arrow == pa.float64():
        return rf"({_WHOLE}(?:\.\d{{1,20}})?)"
    return _SPELLINGS.get(data_type.kind, "")
