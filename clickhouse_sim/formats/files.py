"""Read a file or standard input as `chsim insert` does."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.batch import Batch, Warn
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.columnar import columnar_batches
from clickhouse_sim.formats.delimited import delimited_batches
from clickhouse_sim.formats.json_rows import json_batches
from clickhouse_sim.formats.streams import decompressed
from clickhouse_sim.formats.strict import strict_blocks
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.errors import BadArguments
from replica.schema import TableSchema

STDIN = Path("-")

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


@dataclass(frozen=True, slots=True)
class Reading:
    """How to read a file. Without a `format`, the file's extension decides.

    `header` and `null_texts` apply to CSV and TSV; see `delimited_batches`.
    """

    block_rows: int
    format: str | None = None
    header: bool | None = True
    null_texts: Sequence[str] = ()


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
    after the complete blocks before it.
    """
    format, target = format_of(path, reading), Target(schema.ordinary, cache(warn), tell_missing)

    def blocks() -> Iterator[pa.Table]:
        with nullcontext(standard_input()) if path == STDIN else path.open("rb") as source:
            batches = file_batches(decompressed(source), format, target, reading)
            yield from strict_blocks(batches, target, schema, reading.block_rows, {})

    return blocks()


def format_of(path: Path, reading: Reading) -> str:
    """Return the name of the format. Raises BadArguments for an unknown one, and for options that do not apply."""
    name = reading.format or _by_extension(path)
    if name not in ("csv", "tsv") and (not reading.header or reading.null_texts):
        raise BadArguments("--no-header and --null apply only to CSV and TSV")
    return name


def file_batches(source: BinaryIO, format: str, target: Target, reading: Reading) -> Iterator[Batch]:
    """Split uncompressed data of one of the formats that `format_of` returns."""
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
