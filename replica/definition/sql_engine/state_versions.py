"""The version in which aggregate function states are encoded."""

from __future__ import annotations

import json
from functools import lru_cache

from replica.definition.sql_engine.engine import connect
from replica.protocol.quoting import string_literal
from replica.schema import DataType


@lru_cache(maxsize=1024)
def versioned_name(data_type: DataType) -> str:
    """Return, as a string literal, the name that a table gives the type.

    Without an explicit version, an AggregateFunction column has the latest one, but CAST assumes an older one.
    """
    if not data_type.text.startswith("AggregateFunction"):
        return string_literal(data_type.text)
    with connect() as connection:
        connection.query(f"CREATE TEMPORARY TABLE states (state {data_type}) ENGINE = Memory")
        return string_literal(json.loads(connection.query("DESCRIBE states", "JSONEachRow").text)["type"])
