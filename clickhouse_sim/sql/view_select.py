"""The query engine of materialized views: DuckDB, over the one block that a view is given."""

from __future__ import annotations

from functools import lru_cache

import duckdb
import pyarrow as pa

from clickhouse_sim.sql.select import SHUT_IN, TableName, parse_select
from clickhouse_sim.sql.selected import Selected
from replica.api.errors import NotImplementedInModel
from replica.schema import TableSchema


class DuckDbEngine:
    """One DuckDB for all views. A SELECT runs on a cursor of its own, on one thread so that rows keep an order."""

    def __init__(self) -> None:
        self._duckdb = duckdb.connect(config={**SHUT_IN, "threads": "1"})

    def select(
        self, select: str, source: tuple[str, str], rows: pa.Table, schema: TableSchema, target: TableSchema
    ) -> pa.Table:
        """See `replica.runtime.environment.QueryEngine`."""
        query = _parsed(select)
        table = TableName(*source)
        if query.tables != (table,):
            raise NotImplementedInModel(f"the SELECT of a view can read only its source, {table}: {select}")
        selected = Selected.by(query, {table: (rows.select(query.needed(schema)), schema)}, self._duckdb)
        return selected.into(target, selected.rows.column_names)


_parsed = lru_cache(maxsize=100)(parse_select)
"""Views are few, and their SELECTs run often."""
