"""Convert the result of a SELECT to a table's types, for INSERT … SELECT and materialized views."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE, cut
from clickhouse_sim.formats.insert_data import listed_columns
from clickhouse_sim.formats.ranges import is_random
from clickhouse_sim.formats.settings import engine_memory, numeric_setting
from clickhouse_sim.formats.squashing import clickhouse_blocks
from clickhouse_sim.formats.staging import Staging
from replica.api.errors import NumberOfColumnsDoesntMatch
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.rows import describe
from replica.definition.sql_engine.syntax import children, parse, to_sql
from replica.protocol.plurals import counted
from replica.schema import Column, TableSchema, conform, parse_type
from replica.storage.runtime.insert_memory import Reservation

_NUMBER = re.compile(r"(?:(?:Nullable|LowCardinality)\()*(U?Int(?:8|16|32|64)|Float\d+|Decimal\(\d+, \d+\))\)*")


def selected_rows(connection: Connection, select: str, columns: TableSchema) -> pa.Table:
    """Run a SELECT and cast its columns, by position, as ClickHouse does for a view: a NULL needs a Nullable."""
    connection.set({"insert_null_as_default": "0"})
    staging = Staging(connection)
    staging.select(select, columns)
    return staging.rows(columns)


def selected_blocks(
    connection: Connection,
    select: str,
    schema: TableSchema,
    columns: Sequence[str],
    settings: Mapping[str, str],
    *,
    strict: bool,
    memory: Reservation | None = None,
) -> Iterator[pa.Table]:
    """Return the blocks of INSERT … SELECT. Raises NumberOfColumnsDoesntMatch, and as `listed_columns`.

    With `strict`, blocks are cut by row count alone, and a number that does not fit its integer column is refused.
    The connection must stay open while the blocks are read.
    """
    listed, types = listed_columns(schema, columns, settings), [text for _, text in describe(connection, select)]
    names, width = listed.names, len(types)
    if width != len(names):
        raise NumberOfColumnsDoesntMatch(
            f"The SELECT returns {counted(width, 'column')}, but the INSERT expects {len(names)} "
            f"({', '.join(names)})."
        )
    staging, memory = Staging(connection), memory or Reservation()
    connection.set(engine_memory(settings, memory))
    if strict:
        _refuse_wrapping(staging, select, listed, types)
    # A block's id has the number of its last chunk, so it depends on the parts that the SELECT reads.
    staging.select(select, listed, schema, 0 if strict else numeric_setting(settings, "max_block_size"))
    chunks = staging.chunks(listed)
    return cut(chunks, MAX_INSERT_BLOCK_SIZE) if strict else clickhouse_blocks(chunks, listed, settings, memory)


def _refuse_wrapping(staging: Staging, select: str, listed: TableSchema, types: Sequence[str]) -> None:
    """If any number is cast to an integer, run the SELECT without those casts and check the whole parts."""
    uncast = {
        column.name: parse_type(number[1]).with_nullable(True)
        for column, text in zip(listed.columns, types, strict=True)
        if column.type.is_integer and (number := _NUMBER.fullmatch(text)) and number[1] != column.type.base
    }
    for name in _random_columns(select, listed.names):
        uncast.pop(name, None)
    if not uncast:
        return
    schema = TableSchema(tuple(Column(each.name, uncast.get(each.name, each.type)) for each in listed.columns))
    staging.select(select, schema)
    rows = staging.rows(TableSchema(tuple(map(schema.column, uncast))))
    for name, source in uncast.items():
        whole = rows[name] if source.is_integer else pc.trunc(rows[name])
        conform(pa.table({name: whole.fill_null(source.zero)}), listed)


def _random_columns(select: str, names: Sequence[str]) -> list[str]:
    items = children(children(parse(select), "list_of_selects")[0], "select") if is_random(select) else []
    if len(items) != len(names):
        return []
    return [name for name, item in zip(names, items, strict=True) if is_random(to_sql(item))]
