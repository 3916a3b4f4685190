"""Ask the engine which columns a SELECT or a column list stands for."""

from __future__ import annotations

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query.result import QueryResult
from clickhouse_sim.sql.query.sources import ClusterSource
from clickhouse_sim.sql.servers import OneServer, Replica
from replica.api.commands import ColumnDefinition
from replica.protocol.quoting import backquote
from replica.schema import TableSchema
from replica.sql_engine.engine import connect
from replica.sql_engine.rows import describe


def select_columns(select: str, context: Context, server: Replica) -> list[ColumnDefinition]:
    """Return the names and types of a query's result, without reading its tables."""
    with QueryResult(select, context, ClusterSource(OneServer(server), has_rows=False)).staged() as (connection, sql):
        return [ColumnDefinition(*each) for each in describe(connection, sql)]


def matched_columns(matchers: str, schema: TableSchema) -> tuple[str, ...]:
    """Expand a list such as `* EXCEPT a` or `COLUMNS('^x')`."""
    columns = ", ".join(f"0 AS {backquote(name)}" for name in schema.ordinary.names)
    with connect() as connection:
        return tuple(name for name, _ in describe(connection, f"SELECT {matchers} FROM (SELECT {columns})"))
