"""Read a file or standard input as `chsim insert` does."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.batch import Batch, Warn
from clickhouse_sim.formats.chunked_file import chunks_of
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.columnar import columnar_batches
from clickhouse_sim.formats.delimited import delimited_batches
from clickhouse_sim.formats.json_rows import json_batches
from clickhouse_sim.formats.streams import decompressed
from clickhouse_sim.formats.strict import strict_blocks
from clickhouse_sim.formats.text import as_utf8, decoded
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.errors import BadArguments
from replica.schema import TableSchema

STDIN = Path("-")
TEXT_FORMATS = ("csv", "tsv", "jsonl")

_FORMAT_OF = {
    ".csv": "csv",
    ".parquet": "parquet",
    ".tsv": "tsv",
    ".json": "jsonl",
    ".jsonl": "jsonl",
    ".ndjson": "jsonl",
    ".arrow": "arrow",
    ".arrows": "arrow",
    ".feather": "arrow",
}
_COMPRESSED = (".gz", ".gzip", ".zst", ".zstd", ".lz4")
_OTHER_COMPRESSED = (".bz2", ".xz", ".br", ".zip")
_BINARY = "binary"  # the encoding of a file whose strings are bytes
_ENCODING_ADVICE = f"Name its encoding, as in --encoding cp1252, or keep the bytes with --encoding {_BINARY}"


@dataclass(frozen=True, slots=True)
class Reading:
    """How to read a file. Without a `format`, the file's extension decides.

    `header` and `null_texts` apply to CSV and TSV; see `delimited_batches`. `encoding` applies to text formats.
    """

    block_rows: int
    format: str | None = None
    header: bool | None = True
    null_texts: Sequence[str] = ()
    encoding: str | None = None


def read_blocks(
    path: Path,
    schema: TableSchema,
    reading: Reading,
    tell_missing: Callable[[Sequence[str]], None] = lambda _: None,
    warn: Warn = warnings.warn,
) -> Iterator[pa.Table]:
    """Yield the rows of a file, or of standard input for `-`, in blocks with all ordinary columns of the table.

    As with INSERT INTO t FORMAT …, missing columns get their defaults before anything is hashed. `tell_missing`
    receives their names, except for JSON, where each row has its own. `warn` receives a sentence about anything
    skipped. The same rows and `block_rows` give the same blocks. Raises as `format_of` at once, and for a bad row
    after the complete blocks before it. Text that does not decode is refused before the first block, unless it
    comes from a pipe, which can be read only once.
    """
    format, target = format_of(path, reading), Target(schema.ordinary, cache(warn), tell_missing)

    def blocks() -> Iterator[pa.Table]:
        with nullcontext(standard_input()) if path == STDIN else path.open("rb") as source:
            if format in TEXT_FORMATS and reading.encoding != _BINARY and source.seekable():
                _check_text(source, reading)
            batches = file_batches(_content(source, format, reading), format, target, reading)
            yield from strict_blocks(batches, target, schema, reading.block_rows, {})

    return blocks()


@contextmanager
def opened(path: Path, reading: Reading) -> Iterator[BinaryIO]:
    """Open a file for the reader of its format: decompressed and, if it is text, in UTF-8."""
    with path.open("rb") as source:
        yield _content(source, format_of(path, reading), reading)


def format_of(path: Path, reading: Reading) -> str:
    """Return the name of the format. Raises BadArguments for an unknown one, and for options that do not apply."""
    name = reading.format or _by_extension(path)
    if name not in ("csv", "tsv") and (not reading.header or reading.null_texts):
        raise BadArguments("--no-header and --null apply only to CSV and TSV")
    if reading.encoding is not None:
        _check_encoding(reading.encoding, name)
    return name


def file_batches(source: BinaryIO, format: str, target: Target, reading: Reading) -> Iterator[Batch]:
    """Split uncompressed data of one of the formats that `format_of` returns. Text must be in UTF-8."""
    rows = reading.block_rows
    match format:
        case "csv" | "tsv":
            return delimited_batches(
                source, target, rows, is_csv=format == "csv", header=reading.header, null_texts=reading.null_texts
            )
        case "parquet" | "arrow":
            return columnar_batches(source, target, rows, is_parquet=format == "parquet")
        case "jsonl":
            return json_batches(source, target, rows)
    raise BadArguments(f"unknown input format {format!r}")


def _content(source: BinaryIO, format: str, reading: Reading) -> BinaryIO:
    data = decompressed(source)
    if format not in TEXT_FORMATS or reading.encoding == _BINARY:
        return data
    return as_utf8(data, reading.encoding or "utf-8", advice=_ENCODING_ADVICE)


def _check_text(source: BinaryIO, reading: Reading) -> None:
    """Decode the whole file and rewind it. With another encoding, the blocks before a bad byte could differ too."""
    start = source.tell()
    for _ in decoded(chunks_of(decompressed(source)), reading.encoding or "utf-8", advice=_ENCODING_ADVICE):
        pass
    source.seek(start)


def _check_encoding(encoding: str, format: str) -> None:
    if format not in TEXT_FORMATS:
        raise BadArguments("--encoding applies only to CSV, TSV and JSON")
    if encoding == _BINARY:
        return
    try:
        "".encode(encoding)  # unlike `codecs.lookup`, this refuses codecs that are not for text, such as hex
    except (LookupError, ValueError):
        raise BadArguments(f"unknown --encoding {encoding!r}: use a name such as cp1252 or utf-16-le") from None


def _by_extension(path: Path) -> str:
    suffix = (path.with_suffix("") if path.suffix.lower() in _COMPRESSED else path).suffix.lower()
    if suffix in _OTHER_COMPRESSED:
        raise BadArguments(f"{suffix} files are not supported: decompress into a pipe and use - with --input-format")
    if suffix not in _FORMAT_OF:
        *others, last = _FORMAT_OF
        raise BadArguments(
            f"the file name must end in {', '.join(others)} or {last}; otherwise specify --input-format"
        )
    return _FORMAT_OF[suffix]
