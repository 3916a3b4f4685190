"""Read the file of `--expect`, with the readers of `chsim insert`."""

from __future__ import annotations

import io
import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

import pyarrow as pa

from clickhouse_sim.formats.batch import Batch
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.files import TEXT_FORMATS, file_batches, format_of
from clickhouse_sim.formats.reading import Reading
from clickhouse_sim.formats.streams import decompressed
from clickhouse_sim.formats.strict import strict_blocks
from clickhouse_sim.formats.text import as_utf8
from replica.api.errors import BadArguments, CannotParseText, ClickHouseError, NoSuchColumnInTable
from replica.schema import TableSchema

_READING = Reading(escapes=True, decimal_mark="point")  # as a query prints its rows


class _NoKnownColumn(NoSuchColumnInTable):
    """The first line of a CSV or TSV file is then a row."""


class _ExactTarget(Target):
    """A misspelled column would not be compared, so it is an error."""

    def no_match(self, names: Sequence[str], advice: str = "") -> NoSuchColumnInTable:
        return _NoKnownColumn(super().no_match(names).message)

    def skip(self, names: Sequence[str], missing: Sequence[str]) -> None:
        if names := [each for each in names if each.strip()]:  # a trailing delimiter gives an empty name
            raise NoSuchColumnInTable(
                f"The table does not store the columns {self._listed(names)} Rename or remove them"
            )

    def skip_element(self, key: str) -> None:
        self.skip([key], [])


def file_format(path: Path) -> str:
    """Raises BadArguments."""
    try:
        return format_of(path, Reading())
    except BadArguments:
        raise BadArguments("the file name must end in .csv, .tsv, .json, .jsonl, .parquet or .arrow") from None


def read_expected(path: Path, table: TableSchema) -> tuple[pa.Table, TableSchema]:
    """Return the rows of a file and the columns that it has. Raises ClickHouseError and OSError.

    An empty file has all stored columns. A CSV or TSV file without a header has those of an INSERT.
    """
    format = file_format(path)
    with path.open("rb") as source:
        content = decompressed(source)
        data = (as_utf8(content) if format in TEXT_FORMATS else content).read()
    if not data.strip():
        return table.stored.arrow_schema.empty_table(), table.stored
    try:
        return _parsed(data, format, table, _READING)
    except _NoKnownColumn as unknown:
        if format not in ("csv", "tsv"):
            raise
        try:
            return _parsed(data, format, table, replace(_READING, header=False))
        except ClickHouseError as error:
            raise type(error)(f"{unknown.message} If the file has no header: {error.message}") from None


def _parsed(data: bytes, format: str, table: TableSchema, reading: Reading) -> tuple[pa.Table, TableSchema]:
    schema = table.stored if reading.header else table.ordinary
    missing: list[str] = []
    target = _ExactTarget(schema, lambda _: None, missing.extend, skip_unknown=True)  # `skip` refuses them
    batches = list(file_batches(io.BytesIO(data), format, target, reading))
    blocks = list(strict_blocks(batches, target, table, reading.block_rows, {}))
    if not blocks:
        return schema.arrow_schema.empty_table(), schema
    if format == "jsonl":
        named = set(map(target.column_for, _json_keys(batches)))
        missing = [name for name in schema.names if name not in named]
        if len(missing) == len(schema.names):
            raise CannotParseText("the rows have no columns")
    present = TableSchema(tuple(each for each in schema.columns if each.name not in missing))
    return pa.concat_tables(blocks).select(present.names), present


def _json_keys(batches: Iterable[Batch]) -> set[str]:
    decoder, keys = json.JSONDecoder(parse_int=str, strict=False), set[str]()
    for number, row in enumerate((row for batch in batches for row in batch.rows), start=1):
        try:
            keys.update(decoder.decode(row.decode(errors="surrogateescape")))
        except (ValueError, RecursionError) as problem:
            raise CannotParseText(f"Row {number} is not a JSON object: {problem}") from None
    return keys
