"""Ask the engine which columns a SELECT or a column list stands for."""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.sources import ClusterSource
from clickhouse_sim.sql.servers import OneServer, Replica
from clickhouse_sim.sql.session.context import Context
from replica.api.commands import ColumnDefinition
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import ANY_TYPE, describe
from replica.protocol.quoting import backquote, string_literal
from replica.schema import TableSchema


def select_columns(select: str, context: Context, server: Replica) -> list[ColumnDefinition]:
    """Return the names and types of a query's result, without reading its tables."""
    with QueryResult(select, context, ClusterSource(OneServer(server), has_rows=False)).staged() as (connection, sql):
        return [ColumnDefinition(*each) for each in describe(connection, sql)]


def with_pretty_types(description: Answer, context: Context) -> Answer:
    """Apply `print_pretty_type_names` to the result of DESCRIBE: each element of a named tuple gets a line."""
    if context.profile.ddl_on_cluster or not context.is_on("print_pretty_type_names", default=True):
        return description
    return replace(description, rows=tuple((row[0], _pretty(str(row[1])), *row[2:]) for row in description.rows))


@lru_cache(maxsize=1024)
def _pretty(data_type: str) -> str:
    if "Tuple(" not in data_type:
        return data_type
    with connect() as connection:
        connection.query(f"SET {ANY_TYPE}")
        sql = f"SELECT toTypeName(defaultValueOfTypeName({string_literal(data_type)}))"
        return connection.query(sql, "RawBLOB").text


def matched_columns(matchers: str, schema: TableSchema) -> tuple[str, ...]:
    """Expand a list such as `* EXCEPT a` or `COLUMNS('^x')`."""
    columns = ", ".join(f"0 AS {backquote(name)}" for name in schema.ordinary.names)
    with connect() as connection:
        return tuple(name for name, _ in describe(connection, f"SELECT {matchers} FROM (SELECT {columns})"))
