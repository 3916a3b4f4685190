"""system.data_skipping_indices. Indices are not built, so their sizes are 0."""

from __future__ import annotations

from replica.definition.sql_engine.syntax import children, parse_expressions, to_sql
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    table String
    name String
    type String
    type_full String
    expr String
    granularity UInt64
    data_compressed_bytes UInt64
    data_uncompressed_bytes UInt64
    marks_bytes UInt64
""")


async def _rows(asked: Asked) -> list[Row]:
    definitions = [table.definition for table in asked.tables]
    return await asked.share.environment.workers.run(
        "scan",
        lambda: [
            {
                "database": table.database,
                "table": table.table,
                "name": index.name,
                "type": index.type.partition("(")[0],
                "type_full": index.type,
                "expr": _elements(index.expression),
                "granularity": index.granularity,
            }
            for table in definitions
            for index in table.indices
        ],
    )


def _elements(expression: str) -> str:
    (node,) = parse_expressions(expression)
    is_tuple = node["type"] == "Function" and node["name"] == "tuple"
    return ", ".join(map(to_sql, children(node, "arguments"))) if is_tuple else expression


DATA_SKIPPING_INDICES = SystemTable(_COLUMNS, _rows)
