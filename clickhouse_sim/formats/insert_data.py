"""Read the data of `INSERT INTO t (columns) FORMAT format` into the blocks that are deduplicated."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from itertools import chain, islice
from typing import BinaryIO

import lz4.block
import pyarrow as pa

from clickhouse_sim.formats.batch import Batch, Document, Warn
from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from clickhouse_sim.formats.bulk_text import BULK_FORMATS
from clickhouse_sim.formats.chunked_file import as_file
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.files import TEXT_FORMATS, file_batches
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.formats.native.plain_columns import is_plain, plain_rows
from clickhouse_sim.formats.plain_data import computes_other_defaults, plain_chunks
from clickhouse_sim.formats.reading import AmbiguousText, Reading
from clickhouse_sim.formats.settings import engine_memory, numeric_setting
from clickhouse_sim.formats.small_data import single_chunk
from clickhouse_sim.formats.squashing import clickhouse_blocks
from clickhouse_sim.formats.staging import Staging, connect_for
from clickhouse_sim.formats.strict import strict_blocks
from clickhouse_sim.formats.text import as_utf8
from clickhouse_sim.formats.values import ValueRows, checked_values, split_values
from replica.api.errors import IllegalColumn, NoSuchColumnInTable, SqlSyntaxError
from replica.schema import TableSchema
from replica.storage.runtime.insert_memory import BLOCK_COPIES, Reservation

_READ_BYTES = 1 << 20
_UNCOMPRESSED_PIECES = 64  # a longer request is held compressed, here and in the engine
_PLAIN_COPIES = 8 * BLOCK_COPIES  # an empty string takes 8 bytes; nearer to the limit, the engine enforces it
_SKIP = "input_format_skip_unknown_fields"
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
    memory: Reservation | None = None,
) -> Iterator[pa.Table]:
    """Yield conformed blocks of the listed columns, or of the ordinary ones if none are listed.

    `settings` are those that differ from ClickHouse's defaults. Without `strict`, values are read and blocks are cut
    as in ClickHouse, and a parsing error or an error of the source comes before the first block; `memory` counts
    the data and the blocks. With `strict`, the rules are those of `chsim insert`, and `warn` receives a sentence
    about anything skipped.
    """
    listed = listed_columns(schema, columns, settings)
    session = {**settings, **{f"param_{name}": value for name, value in parameters.items()}}
    if strict:
        target = Target(listed, cache(warn), lambda _: None, settings.get(_SKIP) == "1", f"SETTINGS {_SKIP} = 1")
        batches = _batches(source, format, target, settings)
        return strict_blocks(batches, target, schema, MAX_INSERT_BLOCK_SIZE, session)
    memory = memory or Reservation()
    return _like_clickhouse(_counted(source, memory), format, schema, listed, session, memory)


def read_native_blocks(
    blocks: Iterator[Block],
    schema: TableSchema,
    listed: TableSchema,
    settings: Mapping[str, str],
    memory: Reservation | None = None,
) -> Iterator[pa.Table]:
    """As `read_insert_data` without `strict`, for Native data that is already split into blocks with rows."""
    taken, size, memory = [], 0, memory or Reservation()
    for block in blocks:
        taken.append(block)
        size += block.encoded_size()
        if size > _UNCOMPRESSED_PIECES * _READ_BYTES or not is_plain(block, listed):
            source = as_file(each.encoded() for each in chain(taken, blocks))
            return _like_clickhouse(_counted(source, memory), "Native", schema, listed, settings, memory)
    memory.add_data(size)
    chunks = [plain_rows(block, listed) for block in taken]
    if chunks and _is_queued(size, settings):
        return _queued(pa.Table.from_batches(chunks), memory)
    return clickhouse_blocks(chunks, listed, settings, memory)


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


def _counted(source: BinaryIO, memory: Reservation) -> Iterator[bytes]:
    while piece := source.read(_READ_BYTES):
        memory.add_data(len(piece))
        yield piece


def _like_clickhouse(
    pieces: Iterator[bytes],
    format: str,
    schema: TableSchema,
    listed: TableSchema,
    settings: Mapping[str, str],
    memory: Reservation,
) -> Iterator[pa.Table]:
    # Receiving everything before parsing refuses an oversized request quickly.
    head = list(islice(pieces, _UNCOMPRESSED_PIECES))
    size, tail = sum(map(len, head)), deque[bytes]()
    for piece in pieces:
        size += len(piece)
        tail.append(lz4.block.compress(piece))
    data: Iterable[bytes] = chain(head, (lz4.block.decompress(tail.popleft()) for _ in range(len(tail))))
    if format.lower() == "values":
        memory.hold_block(size)  # it is checked in one piece
    if not tail and (chunks := _without_table(head, format, schema, listed, settings, memory)):
        yield from (
            _queued(pa.Table.from_batches(chunks), memory)
            if _is_queued(size, settings)
            else clickhouse_blocks(chunks, listed, settings, memory)
        )
        return
    if format.lower() == "values":
        data = [checked_values(b"".join(data))]
    with connect_for(schema) as connection:
        connection.set({**settings, **engine_memory(settings, memory)})
        staging = Staging(connection, compress=len(head) == _UNCOMPRESSED_PIECES)
        staging.load(data, format, listed, schema)
        if size * BLOCK_COPIES > memory.left:  # exporting a chunk only to refuse it is costly
            memory.hold_block(staging.largest_chunk_bytes(listed))
        if not _is_queued(size, settings):
            yield from clickhouse_blocks(staging.chunks(listed), listed, settings, memory)
            return
        rows = staging.rows(listed)
    yield from _queued(rows, memory)


def _without_table(
    pieces: Sequence[bytes],
    format: str,
    schema: TableSchema,
    listed: TableSchema,
    settings: Mapping[str, str],
    memory: Reservation,
) -> list[pa.RecordBatch]:
    """Return the chunks, or none if the data needs a temporary table."""
    if len(pieces) > 1 and format.lower() not in ("rowbinary", "native", *BULK_FORMATS):
        return []
    data = b"".join(pieces)
    if len(data) * _PLAIN_COPIES < memory.left and (chunks := plain_chunks(data, format, listed, schema, settings)):
        return chunks
    if computes_other_defaults(listed, schema):
        return []
    rows = single_chunk(data, format, listed, {**settings, **engine_memory(settings, memory)})
    return rows.combine_chunks().to_batches() if rows else []


def _queued(rows: pa.Table, memory: Reservation) -> Iterator[pa.Table]:
    """A queued insert is one block, number 0."""
    memory.hold_block(rows.nbytes)
    return iter([rows] if rows.num_rows else [])


def _is_queued(size: int, settings: Mapping[str, str]) -> bool:
    is_small = size < numeric_setting(settings, "async_insert_max_data_size")
    return is_small and bool(numeric_setting(settings, "async_insert"))


def _batches(source: BinaryIO, format: str, target: Target, settings: Mapping[str, str]) -> Iterator[Batch]:
    changes_format = any(name.startswith(("format_", "input_format_")) for name in settings)
    if format.lower() == "values":
        if not (rows := list(split_values(as_utf8(source).read()))):
            raise SqlSyntaxError("VALUES needs a row of values, such as (1, 'a')")
        yield ValueRows("Values", rows, target.schema.names)
    elif format.lower() in _FILE_FORMATS and not changes_format:
        name, header = _FILE_FORMATS[format.lower()]
        if name in TEXT_FORMATS:
            source = as_utf8(source)
        # The statement names ClickHouse's own TSV, so there is no doubt about its escapes.
        reading = Reading(format=name, header=header, escapes=True)
        try:
            yield from file_batches(source, name, target, reading)
        except AmbiguousText as doubt:
            raise AmbiguousText(f"{doubt.message} These are options of `chsim insert`.") from None
    else:
        yield Document(format, source.read())
