"""Read a large TSV or CSV insert with Arrow's parser, which saves the trip to the SQL engine's process.

The two parsers differ on unusual text, such as 0x10 or 007. So one pass of RE2 first proves that there is none.
"""

from __future__ import annotations

import codecs

import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from clickhouse_sim.formats.literal_values import usual_spelling
from replica.api.errors import ClickHouseError
from replica.schema import DataType, Kind, TableSchema, conform

_DELIMITERS = {"tsv": "\t", "tabseparated": "\t", "csv": ","}
BULK_FORMATS = (*_DELIMITERS, *(f"{name}withnames" for name in _DELIMITERS))

_TSV_TEXT = r"[^\\\x00-\x1f]*"
# Without quotes, the engine trims spaces and takes an empty field for the default.
_CSV_EDGE = r"""[^\\\x00-\x20"',]"""
_CSV_TEXT = rf'"(?:[^\\\x00-\x1f"]|"")*"|{_CSV_EDGE}(?:[^\\\x00-\x1f",]*{_CSV_EDGE})?'


def bulk_rows(data: bytes, format: str, schema: TableSchema) -> pa.RecordBatch | None:
    """Return the conformed rows. Return None for unusual types or text, and for no or several chunks."""
    from pyarrow import csv  # every SQL statement loads this module

    delimiter, has_header = _DELIMITERS[format.removesuffix("withnames")], format.endswith("withnames")
    is_csv = delimiter == ","
    fields = [_field_pattern(column.type, is_csv=is_csv) for column in schema.columns]
    start = _start_of_rows(data, delimiter, schema, has_header)
    if start is None or not all(fields):
        return None
    text, line = pa.py_buffer(data)[start:], delimiter.join(fields)
    offsets = pa.array([0, text.size], pa.int64()).buffers()[1]
    whole = pa.Array.from_buffers(pa.large_binary(), 1, [None, offsets, text])
    try:
        if not pc.match_substring_regex(whole, rf"^{line}(?:\n{line})*\n?$")[0].as_py():
            return None
        rows = csv.read_csv(
            pa.BufferReader(text),
            csv.ReadOptions(column_names=schema.names, use_threads=False, block_size=len(data) + 1),
            csv.ParseOptions(delimiter=delimiter, quote_char='"' if is_csv else False, ignore_empty_lines=False),
            csv.ConvertOptions(
                column_types={column.name: _parsed_type(column.type) for column in schema.columns},
                null_values=["\\N"],
                strings_can_be_null=True,
            ),
        )
        if not 0 < rows.num_rows <= MAX_INSERT_BLOCK_SIZE:
            return None
        return conform(rows, schema).combine_chunks().to_batches()[0]
    except (pa.ArrowException, ClickHouseError):
        return None


def _start_of_rows(data: bytes, delimiter: str, schema: TableSchema, has_header: bool) -> int | None:
    """Return None for any other header than the usual one. The engine detects one, and a byte order mark."""
    start = data.find(b"\n") + 1 if has_header else 0
    if has_header and not (all(map(str.isidentifier, schema.names)) and _line_at(data, 0, delimiter) == schema.names):
        return None
    if data.startswith(codecs.BOM_UTF8, start):
        return None
    names = {name.lower() for name in schema.names}
    return None if any(field.lower() in names for field in _line_at(data, start, delimiter)) else start


def _line_at(data: bytes, start: int, delimiter: str) -> tuple[str, ...]:
    end = data.find(b"\n", start)
    line = data[start : end if end >= 0 else None].decode("utf-8", "replace")
    return tuple(field.strip('"') if delimiter == "," else field for field in line.split(delimiter))


def _field_pattern(data_type: DataType, *, is_csv: bool) -> str:
    """Return an empty pattern for a type that only the engine reads."""
    value_type = data_type.value_type
    spelling = usual_spelling(value_type)
    if not spelling or value_type.kind is Kind.UUID:
        return ""
    if value_type.kind is Kind.STRING:
        choices = [_CSV_TEXT if is_csv else _TSV_TEXT]
    else:
        choices = [spelling.replace("'", "")]
        if is_csv and "'" in spelling:
            choices.append(spelling.replace("'", '"'))
    if value_type.kind is Kind.FLOAT:
        choices.append(r"-0\.\d{1,20}")
    if data_type.nullable:
        choices.append(r"\\N")
    return f"(?:{'|'.join(choices)})"


def _parsed_type(data_type: DataType) -> pa.DataType:
    """Arrow reads a time without an offset only into a type without a zone."""
    return pa.timestamp(data_type.arrow.unit) if pa.types.is_timestamp(data_type.arrow) else data_type.arrow
