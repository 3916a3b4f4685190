"""Read the data of `INSERT INTO t (columns) FORMAT format` into the blocks that are deduplicated."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import chain, islice
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.batch import Batch, Document, Warn
from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from clickhouse_sim.formats.chunked_file import as_file
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.files import Reading, file_batches
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.formats.native.plain_columns import is_plain, plain_rows
from clickhouse_sim.formats.settings import numeric_setting
from clickhouse_sim.formats.small_data import single_chunk
from clickhouse_sim.formats.squashing import clickhouse_blocks
from clickhouse_sim.formats.staging import Staging
from clickhouse_sim.formats.strict import strict_blocks
from clickhouse_sim.formats.values import ValueRows, checked_values, split_values
from replica.api.errors import IllegalColumn, NoSuchColumnInTable, SqlSyntaxError
from replica.schema import TableSchema
from replica.sql_engine.engine import connect

_READ_BYTES = 1 << 20
_UNCOMPRESSED_PIECES = 64  # the engine holds a longer request compressed
# The formats that `chsim insert` reads too, and whether they have a header.
_FILE_FORMATS = {
    "csv": ("csv", None),
    "csvwithnames": ("csv", True),
    **dict.fromkeys(("tsv", "tabseparated"), ("tsv", None)),
    **dict.fromkeys(("tsvwithnames", "tabseparatedwithnames"), ("tsv", True)),
    **dict.fromkeys(("jsoneachrow", "jsonlines", "jsonl", "ndjson"), ("jsonl", None)),
    **dict.fromkeys(("arrow", "arrowstream"), ("arrow", None)),
    "parquet": ("parquet", None),
}


def read_insert_data(
    source: BinaryIO,
    format: str,
    schema: TableSchema,
    columns: Sequence[str],
    settings: Mapping[str, str],
    parameters: Mapping[str, str],
    *,
    strict: bool,
    warn: Warn = lambda _: None,
) -> Iterator[pa.Table]:
    """Yield conformed blocks of the listed columns, or of the ordinary ones if none are listed.

    `settings` are those that differ from ClickHouse's defaults. Without `strict`, values are read and blocks are cut
    as in ClickHouse, and a parsing error or an error of the source comes before the first block. With `strict`, the
    rules are those of `chsim insert`, and `warn` receives a sentence about anything skipped.
    """
    listed = listed_columns(schema, columns, settings)
    session = {**settings, **{f"param_{name}": value for name, value in parameters.items()}}
    if strict:
        target = Target(listed, cache(warn), lambda _: None)
        batches = _batches(source, format, target, settings)
        return strict_blocks(batches, target, schema, MAX_INSERT_BLOCK_SIZE, session)
    return _like_clickhouse(source, format, schema, listed, session)


def read_native_blocks(
    blocks: Iterator[Block], schema: TableSchema, listed: TableSchema, settings: Mapping[str, str]
) -> Iterator[pa.Table]:
    """As `read_insert_data` without `strict`, for Native data that is already split into blocks with rows."""
    taken, size = [], 0
    for block in blocks:
        taken.append(block)
        size += len(block.encoded())
        if size > _UNCOMPRESSED_PIECES * _READ_BYTES or not is_plain(block, listed):
            source = as_file(each.encoded() for each in chain(taken, blocks))
            return _like_clickhouse(source, "Native", schema, listed, settings)
    chunks = [plain_rows(block, listed) for block in taken]
    if chunks and _is_queued(size, settings):
        return iter([pa.Table.from_batches(chunks)])
    return clickhouse_blocks(chunks, listed, settings)


def listed_columns(schema: TableSchema, names: Sequence[str], settings: Mapping[str, str]) -> TableSchema:
    """Return the columns that an INSERT carries. Raises NoSuchColumnInTable, IllegalColumn and DuplicateColumn."""
    columns = tuple(map(schema.column, names)) or schema.ordinary.columns
    for column in columns:
        if column.default_kind == "ALIAS":
            raise NoSuchColumnInTable(f"No such column {column.name} in table: it is an ALIAS, which is not stored")
        if column.default_kind == "MATERIALIZED" and not numeric_setting(
            settings, "insert_allow_materialized_columns"
        ):
            raise IllegalColumn(f"Cannot insert column {column.name}, because it is MATERIALIZED column")
    return TableSchema(columns)


def _like_clickhouse(
    source: BinaryIO, format: str, schema: TableSchema, listed: TableSchema, settings: Mapping[str, str]
) -> Iterator[pa.Table]:
    size = 0

    def pieces() -> Iterator[bytes]:
        nonlocal size
        while piece := source.read(_READ_BYTES):
            size += len(piece)
            yield piece

    data = iter([checked_values(b"".join(pieces()))]) if format.lower() == "values" else pieces()
    head = list(islice(data, _UNCOMPRESSED_PIECES))
    if len(head) == 1 and (rows := single_chunk(head[0], format, listed, settings)):
        chunks = rows.combine_chunks().to_batches()
        yield from [rows] if _is_queued(size, settings) else clickhouse_blocks(chunks, listed, settings)
        return
    with connect() as connection:
        connection.set(settings)
        staging = Staging(connection, compress=len(head) == _UNCOMPRESSED_PIECES)
        staging.load(chain(head, data), format, listed, schema)
        if not _is_queued(size, settings):
            yield from clickhouse_blocks(staging.chunks(listed), listed, settings)
            return
        rows = staging.rows(listed)
    if rows.num_rows:  # a queued insert is one block, number 0
        yield rows


def _is_queued(size: int, settings: Mapping[str, str]) -> bool:
    is_small = size < numeric_setting(settings, "async_insert_max_data_size")
    return is_small and bool(numeric_setting(settings, "async_insert"))


def _batches(source: BinaryIO, format: str, target: Target, settings: Mapping[str, str]) -> Iterator[Batch]:
    changes_format = any(name.startswith(("format_", "input_format_")) for name in settings)
    if format.lower() == "values":
        if not (rows := list(split_values(source.read()))):
            raise SqlSyntaxError("VALUES needs a row of values, such as (1, 'a')")
        yield ValueRows("Values", rows, target.schema.names)
    elif format.lower() in _FILE_FORMATS and not changes_format:
        name, header = _FILE_FORMATS[format.lower()]
        yield from file_batches(source, name, target, Reading(MAX_INSERT_BLOCK_SIZE, name, header))
    else:
        yield Document(format, source.read())
