"""The subcolumns that DESCRIBE lists under describe_include_subcolumns (InterpreterDescribeQuery.cpp)."""

from __future__ import annotations

import json

from clickhouse_sim.sql.query.results.answer import Answer
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import ANY_TYPE


def with_subcolumns(description: Answer) -> Answer:
    """Append a row for each subcolumn, and the column `is_subcolumn`.

    A subcolumn shows the comment and TTL of its column, and also the codec unless it holds sizes or a null map.
    """
    rows = description.rows
    # The columns are named by position, because those of a query can have equal names.
    columns = ", ".join(f"`{position}` {data_type} CODEC(NONE)" for position, (_, data_type, *_) in enumerate(rows))
    with connect() as connection:
        connection.query(
            f"SET {ANY_TYPE}, flatten_nested = 0, print_pretty_type_names = 0, describe_include_subcolumns = 1"
        )
        connection.query(f"CREATE TEMPORARY TABLE described ({columns}) ENGINE = Memory")
        lines = connection.query("DESCRIBE TABLE described", "JSONCompactEachRow").data.splitlines()
    listed = [(*row, 0) for row in rows]
    for name, data_type, _, _, _, has_codec, _, _ in map(json.loads, lines[len(rows) :]):
        position, _, path = name.partition(".")
        column, *_, comment, codec, ttl = rows[int(position)]
        listed.append((f"{column}.{path}", data_type, "", "", comment, codec if has_codec else "", ttl, 1))
    return Answer((*description.columns, "is_subcolumn"), tuple(listed))
