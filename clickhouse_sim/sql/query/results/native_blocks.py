"""The result of a query as Native blocks, for a client that names a protocol revision.

The engine writes only revision 0, so its output is split into columns, which the caller frames again.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.formats.native.aggregate_states import without_state_versions
from clickhouse_sim.formats.native.block import Block, blocks_in
from clickhouse_sim.sql.query.results.result import is_streamable
from clickhouse_sim.sql.session.context import Context
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.port import Connection, Output
from replica.definition.sql_engine.rows import describe

_BINARY_TYPES = "output_format_native_encode_types_in_binary_format"


def native_blocks(connection: Connection, sql: str, context: Context) -> tuple[Block, Iterator[Output | Block]]:
    """Return the header of a staged query, and its blocks with rows. An `Output` reports the progress before them."""
    if context.is_on(_BINARY_TYPES):
        raise NotImplementedInModel(f"Setting {_BINARY_TYPES} is not supported with a protocol revision: set it to 0")
    if sql.startswith("EXPLAIN"):
        blocks = list(blocks_in(connection.query(sql, "Native").data))
        return Block.header((each.name, each.type) for block in blocks[:1] for each in block.columns), iter(blocks)
    header = Block.header((name, without_state_versions(type_text)) for name, type_text in describe(connection, sql))

    def items() -> Iterator[Output | Block]:
        streams = is_streamable(sql, context)
        for output in connection.stream(sql, "Native") if streams else [connection.query(sql, "Native")]:
            yield output
            yield from (with_header(header, block) for block in blocks_in(output.data) if block.rows)

    return header, items()


def with_header(header: Block, block: Block) -> Block:
    """Give a block the header's names, and the zone of DateTime, which revision 0 omits (`NativeWriter.cpp`)."""
    renamed = (
        replace(column, name=declared.name, type=declared.type if column.type == "DateTime" else column.type)
        for column, declared in zip(block.columns, header.columns, strict=True)
    )
    return Block(tuple(renamed), block.rows)
