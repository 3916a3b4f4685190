"""Split a JSON, JSON lines, CSV or TSV file into records."""

from __future__ import annotations

import csv
import gzip
import io
import json
import lzma
import re
import zlib
from collections.abc import Iterator
from typing import Any

from clickhouse_sim.formats.text import text_of
from clickhouse_sim.inspector.sources.snapshot import Row
from replica.protocol.quoting import unescape

_SEPARATORS = re.compile(r"\s*")
_HEADER = re.compile(r"^(?!\s*[\[{])(?=.*\bpath\b)(?=.*\bvalue(_hex)?\b).*", re.MULTILINE | re.IGNORECASE)


def records(content: bytes) -> Iterator[Any]:
    """Yield the records. Bytes that are not UTF-8 become surrogates. Raises ValueError and CannotParseText."""
    # An export of system.zookeeper has the binary values of znodes, such as checksums, unescaped.
    text = text_of(_decompressed(content), errors="surrogateescape").lstrip("\r\n ")
    if not text:
        raise ValueError("the file is empty")
    return _json_records(text) if text.lstrip()[:1] in "[{" else _delimited_records(text)


def _decompressed(content: bytes) -> bytes:
    try:
        if content.startswith(b"\x1f\x8b"):
            return gzip.decompress(content)
        return lzma.decompress(content) if content.startswith(b"\xfd7zXZ") else content
    except (OSError, EOFError, zlib.error, lzma.LZMAError):
        raise ValueError("its compressed data is truncated or corrupted") from None


def _json_records(text: str) -> Iterator[Any]:
    decoder, position = json.JSONDecoder(), 0
    while (blank := _SEPARATORS.match(text, position)) and blank.end() < len(text):
        try:
            value, position = decoder.raw_decode(text, blank.end())
        except json.JSONDecodeError as error:
            raise ValueError(f"invalid or truncated JSON at line {error.lineno}, column {error.colno}") from None
        match value:
            case {"exception": message}:
                raise ValueError(f"the query that exported it failed: {message}")
            case {"meta": list(columns), "data": [list(), *_] as rows}:  # JSONCompact
                yield from (dict(zip((each["name"] for each in columns), row, strict=True)) for row in rows)
            case {"data": list(items)} | list(items):
                yield from items
            case _:
                yield value


def _delimited_records(text: str) -> Iterator[Row]:
    header = _HEADER.search(text[:4096])
    if header is None:
        raise ValueError("it is neither JSON nor a table whose header names the columns path and value")
    delimiter = max("\t,;|", key=header[0].count)
    text = text[header.start() :]
    csv.field_size_limit(max(csv.field_size_limit(), len(text)))
    # Where line ends were converted, so were those inside quoted values.
    lines = io.StringIO(text, newline=None if "\r" in header[0] else "")
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=f"{delimiter} " in header[0])
    try:
        names = [name.strip() for name in next(reader)]
        rows = [(reader.line_num, row) for row in reader if any(map(str.strip, row)) and row != names]
    except csv.Error as error:
        raise ValueError(f"line {reader.line_num}: {error}") from None
    # Every table has values with line breaks. TabSeparated escapes them, and a spreadsheet keeps the escapes.
    is_escaped = not any("\n" in value for _, row in rows for value in row)
    for number, row in rows:
        if len(row) < len(names) or any(row[len(names) :]):
            raise ValueError(f"line {number} has {len(row)} fields instead of {len(names)}")
        record = dict(zip(names, map(unescape, row) if is_escaped else row, strict=False))
        if record.get("path") != "String":  # the second line of the WithNamesAndTypes formats
            yield record
