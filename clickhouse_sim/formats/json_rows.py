"""Find the rows of a JSON file: objects one after another, or an array of them."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import reduce
from typing import BinaryIO

import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.formats import lines
from clickhouse_sim.formats.batch import Batch, Records, split_by
from clickhouse_sim.formats.column_names import Target
from replica.api.errors import CannotParseText

_MAX_DEPTH = 64
_OBJECT = reduce(
    lambda inner, _: rb'\{(?>[^{}"]++|"[^"\\]*+(?>\\.[^"\\]*+)*+"|%b)*+\}' % inner, range(_MAX_DEPTH), b"(?!)"
)
_SHALLOW_OBJECT = reduce(
    lambda inner, _: rf'\{{(?:[^{{}}"\r\n]|"(?:[^"\\\r\n]|\\[^\r\n])*"|{inner})*\}}', range(6), r"\{\}"
)
_BULK_BYTES = 1 << 16
_KEY = re.compile(r'\s*[{,]\s*("(?:[^"\\]|\\.)*")\s*:\s*')
_DECODER = json.JSONDecoder(parse_int=str, parse_float=str, strict=False)


@dataclass(frozen=True)
class JsonRows(Batch):
    target: Target

    def data(self) -> bytes:
        return b"\n".join(self.rows)

    def cells(self) -> Iterator[tuple[str, str, Batch]]:
        text, at, seen = self.rows[0].decode("utf-8", "surrogateescape"), 0, set()
        try:
            _DECODER.decode(text)
        except RecursionError:
            raise CannotParseText(" is nested too deeply. Flatten the value.") from None
        except ValueError as problem:
            raise CannotParseText(f" is not a JSON object: {problem}") from None
        while key := _KEY.match(text, at):
            value, at = _DECODER.raw_decode(text, key.end())
            if name := self.target.column_for(_DECODER.decode(key[1])):
                if name in seen:
                    raise CannotParseText(f" has column {name!r} twice.")
                seen.add(name)
                alone = f"{{{text[key.start(1) : at]}}}".encode("utf-8", "surrogateescape")
                shown = value if isinstance(value, str) else text[key.end() : at]
                yield name, shown, JsonRows(self.format, [alone], self.target)


def json_batches(source: BinaryIO, target: Target, block_rows: int) -> Iterator[Batch]:
    """Yield the rows of UTF-8 text. Raises CannotParseText for anything else, after the rows before it."""
    for rows in json_records(source, block_rows):
        yield JsonRows("JSONEachRow", rows, target)


def json_records(source: BinaryIO, block_rows: int) -> Iterator[list[bytes]]:
    """Yield the text of the objects, in batches. Raises as `json_batches`."""
    first = b""

    def split(data: bytes, _: bool) -> tuple[list[bytes], bytes]:
        nonlocal first
        if not first:
            first, data = data.lstrip()[:1], data.lstrip().removeprefix(b"[")
        return _object_lines(data) or split_by(rb"[\s,;]*+(%b)" % _OBJECT, data)

    records, count = Records(source, split, block_rows, lines.MAX_LINE_LENGTH), 0
    for rows in records:
        count += len(rows)
        yield rows
    rest = records.rest.strip(b" \t\r\n,;")
    if rest == (b"]" if first == b"[" else b"") and not records.is_too_long:
        return
    if records.is_too_long and b"\n" not in rest[: len(rest) // 2]:
        raise lines.line_too_long(count + 1)
    if not rest:
        raise CannotParseText("the array of rows is never closed: is the file truncated?")
    reason = f" (it is not closed, or has more than {_MAX_DEPTH} levels)" if rest.startswith(b"{") else ""
    beginning = rest[:50].decode("utf-8", "replace")
    raise CannotParseText.at_row(count + 1, f" is not a JSON object{reason}: {beginning!r}")


def _object_lines(data: bytes) -> tuple[list[bytes], bytes] | None:
    """Split a large input if each of its lines is an object. Arrow's RE2 checks that many times faster than `re`."""
    end = data.rfind(b"\n") + 1
    if end < _BULK_BYTES:
        return None
    text = data[:end].lstrip(b"\r\n")
    if not pc.match_substring_regex(pa.scalar(text, pa.large_binary()), rf"^(?:{_SHALLOW_OBJECT}\r?\n)*$").as_py():
        return None
    return text.splitlines(), data[end:]
