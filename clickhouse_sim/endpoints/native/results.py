"""The blocks that the server sends: the result of a query, and the header of an INSERT."""

from __future__ import annotations

import json
from collections.abc import Generator, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache

from clickhouse_sim.endpoints.native.protocol import ServerPacket
from clickhouse_sim.formats.native.aggregate_states import without_state_versions
from clickhouse_sim.formats.native.block import Block, blocks_in
from clickhouse_sim.sql.query.result import QueryResult
from clickhouse_sim.sql.request import Summary
from replica.schema import DataType, Kind, TableSchema
from replica.sql_engine.engine import connect
from replica.sql_engine.port import Connection
from replica.sql_engine.rows import create_table, describe

Columns = Sequence[tuple[str, str]]


def result_blocks(result: QueryResult) -> Generator[Summary | tuple[ServerPacket, Block]]:
    """Run the query. Yield a header, the rows, and any totals and extremes, with increments of progress."""
    with result.staged() as (connection, sql):
        if sql.startswith("EXPLAIN"):
            blocks = list(blocks_in(connection.query(sql, "Native").data))
            header = Block.header((each.name, each.type) for block in blocks[:1] for each in block.columns)
            yield from ((ServerPacket.DATA, block) for block in (header, *blocks))
            return
        columns = [(name, without_state_versions(type_text)) for name, type_text in describe(connection, sql)]
        yield ServerPacket.DATA, Block.header(columns)
        has_extras = "WITH TOTALS" in sql or result.context.is_on("extremes")
        is_streamed = " FROM " in sql and not has_extras
        for output in connection.stream(sql, "Native") if is_streamed else [connection.query(sql, "Native")]:
            yield Summary(output.read_rows, output.read_bytes)
            yield from ((ServerPacket.DATA, _as(columns, block)) for block in blocks_in(output.data) if block.rows)
        if has_extras:
            yield from _totals_and_extremes(connection, sql, columns)


def insert_header(listed: TableSchema) -> Block:
    return Block.header((column.name, _type_name(column.type)) for column in listed.columns)


def _type_name(data_type: DataType) -> str:
    is_opaque = any(each.kind is Kind.OPAQUE for each in data_type.walk())
    return _as_the_engine_spells(data_type.text) if is_opaque else data_type.text


@lru_cache(maxsize=256)
def _as_the_engine_spells(type_text: str) -> str:
    """Clients parse names such as `Dynamic(max_types=1)` strictly, and a table may spell them differently."""
    with connect() as connection:
        create_table(connection, "spelling", f"c {type_text}")
        return without_state_versions(describe(connection, "SELECT c FROM spelling")[0][1])


def _as(columns: Columns, block: Block) -> Block:
    """Give a block the header's names, and the zone of DateTime, which the engine omits."""
    renamed = (
        replace(column, name=name, type=type_text if column.type == "DateTime" else column.type)
        for column, (name, type_text) in zip(block.columns, columns, strict=True)
    )
    return Block(tuple(renamed), block.rows)


def _totals_and_extremes(connection: Connection, sql: str, columns: Columns) -> Iterator[tuple[ServerPacket, Block]]:
    """The Native format omits them, so the query runs again, over the same copy of its tables, in a text format."""
    connection.set({"date_time_output_format": "iso"})
    document = json.loads(connection.query(sql, "JSONCompactStrings").text)
    if totals := document.get("totals"):
        yield ServerPacket.TOTALS, _parsed([totals], columns)
    if extremes := document.get("extremes"):
        yield ServerPacket.EXTREMES, _parsed([extremes["min"], extremes["max"]], columns)


def _parsed(rows: list[list[str]], columns: Columns) -> Block:
    lines = "\n".join(json.dumps(row, ensure_ascii=False) for row in rows).encode(errors="surrogateescape")
    with connect() as connection:
        connection.set({"date_time_input_format": "best_effort"})
        create_table(connection, "extras", ", ".join(f"c{at} {each[1]}" for at, each in enumerate(columns)))
        connection.load("INSERT INTO extras", "JSONCompactStringsEachRow", [lines])
        return _as(columns, next(blocks_in(connection.query("SELECT * FROM extras", "Native").data)))
