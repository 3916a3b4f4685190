"""system.dictionaries. Reading it loads nothing."""

from __future__ import annotations

from replica.replication.state.dictionary import Dictionary
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    name String
    uuid UUID
    status Enum8('NOT_LOADED' = 0, 'LOADED' = 1, 'FAILED' = 2, 'LOADING' = 3, 'FAILED_AND_RELOADING' = 4,
        'LOADED_AND_RELOADING' = 5, 'NOT_EXIST' = 6)
    origin String
    type String
    key.names Array(String)
    key.types Array(String)
    attribute.names Array(String)
    attribute.types Array(String)
    bytes_allocated UInt64
    element_count UInt64
    source String
    lifetime_min UInt64
    lifetime_max UInt64
    loading_start_time DateTime
    last_successful_update_time DateTime
    last_exception String
    comment String
""")


async def _rows(asked: Asked) -> list[Row]:
    rows: list[Row] = []
    for table in sorted(asked.memory, key=lambda each: each.full_name):
        if not isinstance(table, Dictionary):
            continue
        definition, arguments = table.definition, table.definition.arguments
        keys = int(arguments["keys"])
        row: dict[str, object] = {
            "database": definition.database,
            "name": definition.table,
            "uuid": definition.uuid,
            "origin": definition.uuid,
            "status": "FAILED" if table.error else "NOT_LOADED",
            "last_exception": table.error.message if table.error else "",
            "comment": definition.comment,
        }
        for part, columns in (("key", definition.columns[:keys]), ("attribute", definition.columns[keys:])):
            row[f"{part}.names"], row[f"{part}.types"] = [c.name for c in columns], [c.type for c in columns]
        if table.loaded_at is not None:
            row |= {
                "status": "LOADED",
                "type": arguments["layout"].title().replace("_", ""),
                "bytes_allocated": table.rows().nbytes,
                "element_count": await table.workers.run("scan", table.element_count),
                "source": arguments["source"],
                **{name: int(arguments[name]) for name in ("lifetime_min", "lifetime_max")},
                **dict.fromkeys(("loading_start_time", "last_successful_update_time"), int(table.loaded_at)),
            }
        rows.append(row)
    return rows


DICTIONARIES = SystemTable(_COLUMNS, _rows)
