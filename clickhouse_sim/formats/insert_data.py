"""Read the data of `INSERT INTO t (columns) FORMAT format` into the blocks that are deduplicated."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE, cut
from clickhouse_sim.formats.squashing import squashed
from clickhouse_sim.formats.staging import Staging
from clickhouse_sim.formats.values import checked_values
from replica.api.errors import IllegalColumn, NoSuchColumnInTable
from replica.schema import TableSchema, conform
from replica.sql_engine.engine import connect

_READ_BYTES = 1 << 20
_DEFAULTS = {
    "async_insert": 1,
    "async_insert_max_data_size": 10_485_760,
    "insert_allow_materialized_columns": 0,
    "min_insert_block_size_bytes": 268_402_944,
    "min_insert_block_size_rows": MAX_INSERT_BLOCK_SIZE,
    "use_strict_insert_block_limits": 0,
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
    warn: Callable[[str], None] = lambda _: None,
) -> Iterator[pa.Table]:
    """Yield conformed blocks of the listed columns, or of the ordinary ones if none are listed.

    `settings` are those that differ from ClickHouse's defaults. Without `strict`, values are read and blocks are cut
    as in ClickHouse, and an error in the data or the source comes before the first block. With `strict`, the rules
    are those of `chsim insert`, and `warn` receives a sentence about anything skipped.
    """
    listed = listed_columns(schema, columns, settings)
    session = {**settings, **{f"param_{name}": value for name, value in parameters.items()}}
    if strict:
        return cut(
            (
                b
                for t in _like_clickhouse(source, format, schema, listed, session)
                for b in t.replace_schema_metadata().to_batches()
            ),
            MAX_INSERT_BLOCK_SIZE,
        )
    return _like_clickhouse(source, format, schema, listed, session)


def listed_columns(schema: TableSchema, names: Sequence[str], settings: Mapping[str, str]) -> TableSchema:
    """Return the columns that an INSERT carries. Raises NoSuchColumnInTable, IllegalColumn and DuplicateColumn."""
    columns = tuple(map(schema.column, names)) or schema.ordinary.columns
    for column in columns:
        if column.default_kind == "ALIAS":
            raise NoSuchColumnInTable(f"No such column {column.name} in table: it is an ALIAS, which is not stored")
        if column.default_kind == "MATERIALIZED" and not _number(settings, "insert_allow_materialized_columns"):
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

    number = partial(_number, settings)
    data = [checked_values(b"".join(pieces()))] if format.lower() == "values" else pieces()
    numbered_after_joining = bool(number("use_strict_insert_block_limits"))
    with connect() as connection:
        connection.set(settings)
        rows = conform(Staging(connection, numbered_after_joining).parse(data, format, listed, schema), listed)
    chunks = [chunk for chunk in rows.to_batches() if chunk.num_rows]
    is_queued = number("async_insert") and size < number("async_insert_max_data_size")
    if len(chunks) == 1 or (chunks and is_queued):
        yield rows
    elif numbered_after_joining:
        yield from (pa.Table.from_batches([chunk]) for chunk in chunks)
    else:
        yield from squashed(
            chunks, listed, number("min_insert_block_size_rows"), number("min_insert_block_size_bytes")
        )


def _number(settings: Mapping[str, str], name: str) -> int:
    text = settings.get(name, str(_DEFAULTS[name]))
    if text.isdecimal():
        return int(text)
    with connect() as connection:  # for spellings such as `true` and `10M`
        connection.set({name: text})
        return int(connection.query(f"SELECT toUInt64(getSetting('{name}'))").text)
