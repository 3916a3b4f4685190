"""Read a file or standard input as `chsim insert` does."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext
from functools import cache
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.batch import Batch, Warn
from clickhouse_sim.formats.chunked_file import arriving_chunks, as_file, chunks_of
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.columnar import columnar_batches
from clickhouse_sim.formats.delimited import delimited_batches
from clickhouse_sim.formats.json_rows import json_batches
from clickhouse_sim.formats.reading import AmbiguousText, Reading
from clickhouse_sim.formats.spool import Spool
from clickhouse_sim.formats.streams import decompressed
from clickhouse_sim.formats.strict import strict_blocks
from clickhouse_sim.formats.text import as_utf8, decoded
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.errors import BadArguments, ClickHouseError, NoSuchColumnInTable, NotEnoughSpace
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
    after the complete blocks before it. Text that needs another option is refused before the first block, since that
    option could change the earlier rows too. A pipe is not held back.
    """
    is_text = format_of(path, reading) in TEXT_FORMATS

    def blocks() -> Iterator[pa.Table]:
        with nullcontext(standard_input()) if path == STDIN else path.open("rb") as source:
            is_held_back = is_text and source.seekable()
            if is_held_back and reading.encoding != _BINARY:
                _check_text(source, reading)
            target = Target(schema.ordinary, cache(warn), tell_missing, reading.skip_unknown)
            parsed = parsed_blocks(source, format_of(path, reading), target, schema, reading)
            yield from _held_back(parsed) if is_held_back else parsed

    return blocks()


def parsed_blocks(
    source: BinaryIO, format: str, target: Target, schema: TableSchema, reading: Reading
) -> Iterator[pa.Table]:
    """As `read_blocks`, but yield each block as soon as it is parsed."""
    batches = file_batches(_content(source, format, reading), format, target, reading)
    return strict_blocks(batches, target, schema, reading.block_rows, {})


def _held_back(blocks: Iterator[pa.Table]) -> Iterator[pa.Table]:
    with closing(Spool()) as spool:
        try:
            for block in blocks:
                spool.add(block)
        except (AmbiguousText, NoSuchColumnInTable, NotEnoughSpace):
            raise
        except ClickHouseError:
            yield from spool
            raise
        yield from spool


@contextmanager
def opened(path: Path, reading: Reading) -> Iterator[BinaryIO]:
    """Open a file for the reader of its format: decompressed and, if it is text, in UTF-8."""
    with path.open("rb") as source:
        yield _content(source, format_of(path, reading), reading)


def format_of(path: Path, reading: Reading) -> str:
    """Return the name of the format. Raises BadArguments for an unknown one, and for options that do not apply."""
    name = reading.format or _by_extension(path)
    is_delimited = not reading.header or reading.header_line or reading.null_texts or reading.decimal_mark
    if is_delimited and name not in ("csv", "tsv"):
        raise BadArguments("--no-header, --header-line, --null and --decimal-mark apply only to CSV and TSV")
    if reading.header_line and not reading.header:
        raise BadArguments("--header-line and --no-header exclude each other")
    if reading.delimiter and name != "csv":
        raise BadArguments("--delimiter applies only to CSV")
    if reading.escapes is not None and name != "tsv":
        raise BadArguments("--escapes and --no-escapes apply only to TSV")
    if reading.encoding is not None:
        _check_encoding(reading.encoding, name)
    return name


def file_batches(source: BinaryIO, format: str, target: Target, reading: Reading) -> Iterator[Batch]:
    """Split uncompressed data of one of the formats that `format_of` returns. Text must be in UTF-8."""
    rows = reading.block_rows
    match format:
        case "csv" | "tsv":
            return delimited_batches(source, target, reading, is_csv=format == "csv")
        case "parquet" | "arrow":
            return columnar_batches(source, target, rows, is_parquet=format == "parquet")
        case "jsonl":
            return json_batches(source, target, rows)
    raise BadArguments(f"unknown input format {format!r}")


def _content(source: BinaryIO, format: str, reading: Reading) -> BinaryIO:
    data = decompressed(source)
    if format in TEXT_FORMATS and reading.encoding != _BINARY:
        data = as_utf8(data, reading.encoding or "utf-8", advice=_ENCODING_ADVICE)
    if reading.escapes is False:
        data = as_file(chunk.replace(b"\\", b"\\\\") for chunk in arriving_chunks(data))
    return data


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
