"""The blocks that the server sends: the result of a query, and the header of an INSERT."""

from __future__ import annotations

import json
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from functools import lru_cache, partial

from clickhouse_sim.endpoints.native.protocol import ServerPacket
from clickhouse_sim.formats.native.aggregate_states import without_state_versions
from clickhouse_sim.formats.native.block import Block, blocks_in
from clickhouse_sim.sql.execute.progress import Summary
from clickhouse_sim.sql.query.planning.staging import TOTALS_MARK
from clickhouse_sim.sql.query.results.native_blocks import native_blocks, with_header
from clickhouse_sim.sql.query.results.result import QueryResult
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.port import Connection, Output
from replica.definition.sql_engine.rows import create_table, describe
from replica.schema import DataType, Kind, TableSchema


def result_blocks(
    result: QueryResult, check: Callable[[Block], None]
) -> Generator[Summary | tuple[ServerPacket, Block]]:
    """Run the query. Yield a header, the rows, and any totals and extremes, with increments of progress.

    `check` first receives the header.
    """
    with closing(result.remembered("packets", partial(_packets, result))) as items:
        for position, item in enumerate(items):
            if isinstance(item, Output):
                yield Summary(item.read_rows, item.read_bytes)
                continue
            if position == 0:
                check(item[1])
            yield item


def _packets(result: QueryResult) -> Generator[Output | tuple[ServerPacket, Block]]:
    with result.staged() as (connection, sql):
        header, items = native_blocks(connection, sql, result.context)
        yield ServerPacket.DATA, header
        for item in items:
            yield (ServerPacket.DATA, item) if isinstance(item, Block) else item
        if not sql.startswith("EXPLAIN") and (sql.endswith(TOTALS_MARK) or result.context.is_on("extremes")):
            yield from _totals_and_extremes(connection, sql, header)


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


def _totals_and_extremes(connection: Connection, sql: str, header: Block) -> Iterator[tuple[ServerPacket, Block]]:
    """The Native format omits them, so the query runs again, over the same copy of its tables, in a text format."""
    connection.set({"date_time_output_format": "iso"})
    document = json.loads(connection.query(sql, "JSONCompactStrings").text)
    if totals := document.get("totals"):
        yield ServerPacket.TOTALS, _parsed([totals], header)
    if extremes := document.get("extremes"):
        yield ServerPacket.EXTREMES, _parsed([extremes["min"], extremes["max"]], header)


def _parsed(rows: list[list[str]], header: Block) -> Block:
    lines = "\n".join(json.dumps(row, ensure_ascii=False) for row in rows).encode(errors="surrogateescape")
    with connect() as connection:
        connection.set({"date_time_input_format": "best_effort"})
        create_table(connection, "extras", ", ".join(f"c{at} {each.type}" for at, each in enumerate(header.columns)))
        connection.load("INSERT INTO extras", "JSONCompactStringsEachRow", [lines])
        return with_header(header, next(blocks_in(connection.query("SELECT * FROM extras", "Native").data)))
