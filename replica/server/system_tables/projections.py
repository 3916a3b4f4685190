"""system.projections (StorageSystemProjections.cpp)."""

from __future__ import annotations

from replica.definition.sql_engine.syntax import Node, children, copied, parse, settings_of, to_sql, walk
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    table String
    name String
    type Enum8('Normal' = 0, 'Aggregate' = 1)
    sorting_key Array(String)
    query String
    settings Map(String, String)
""")


async def _rows(asked: Asked) -> list[Row]:
    definitions = [table.definition for table in asked.tables]
    return await asked.share.environment.workers.run(
        "scan",
        lambda: [
            {"database": table.database, "table": table.table, **_described(projection)}
            for table in definitions
            for projection in table.projections
        ],
    )


def _described(text: str) -> Row:
    (projection,) = children(parse(f"CREATE TABLE t (PROJECTION {text})")["columns_list"], "projections")
    query = projection.get("query", {})
    if "index" in projection:
        key = children(projection, "index")
    elif order := query.get("order_by"):
        key = children(order, "arguments") if (order["type"], order.get("name")) == ("Function", "tuple") else [order]
    else:
        key = children(query, "group_by")
    aliases = {column["alias"]: column for column in children(query, "select") if "alias" in column}
    return {
        "name": projection["name"],
        "type": "Normal" if "index" in projection or "order_by" in query else "Aggregate",
        "sorting_key": [_column_name(aliases.get(element.get("name"), element)) for element in key],
        "query": to_sql(query or projection["index"]),
        "settings": list(settings_of(projection.get("with_settings")).items()),
    }


def _column_name(expression: Node) -> str:
    """Return the name that ClickHouse gives the column of an expression: `plus(k, 1)` for `k + 1`."""
    if expression["type"] == "Identifier":
        return str(expression["name"])
    spelled = copied(expression)
    for node in walk(spelled):
        node.pop("is_operator", None)
        node.pop("alias", None)
    return to_sql(spelled)


PROJECTIONS = SystemTable(_COLUMNS, _rows)
