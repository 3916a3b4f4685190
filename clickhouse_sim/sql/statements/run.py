"""Run single statements over connections to replicas. `dispatch` chooses among these functions."""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, BinaryIO

import pyarrow as pa

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.select import Query
from clickhouse_sim.sql.query.selected import selected_blocks
from clickhouse_sim.sql.query.sources.sources import ClusterSource, GivenSource
from clickhouse_sim.sql.servers import OneServer, Replica, Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.query_settings import engine_settings
from clickhouse_sim.sql.statements.alter.optimize import Optimization
from clickhouse_sim.sql.statements.insert.insert import INPUT, ClientBlocks, InsertSelect, InsertStatement
from clickhouse_sim.sql.statements.insert.target import schema_of
from clickhouse_sim.sql.statements.show.show import ExistsTable
from replica.api.commands import Command, DescribeTable, ListTables, OptimizeTable, ShowCreateTable
from replica.api.errors import ClickHouseError
from replica.definition.expression.engine_evaluator import looked_up
from replica.definition.sql_engine.syntax import Node, parse
from replica.schema import TableSchema
from replica.storage.runtime.insert_memory import Reservation

OPTIMIZE_COLUMNS = ("partition_id", "new_part", "reason")

RowCheck = Callable[[Sequence[Mapping[str, Any]]], None]
"""Raises ClickHouseError if the rows of a command mean that it failed."""


@dataclass(frozen=True, slots=True)
class DdlOutcome:
    """The result of a statement on one replica. `error` is None if it succeeded."""

    replica: str
    error: ClickHouseError | None


def run_on_each(
    statement: Command, clients: Mapping[str, Replica], check: RowCheck = lambda rows: None
) -> list[DdlOutcome]:
    """Run a command on each replica in turn, continuing after errors."""
    return [DdlOutcome(name, _error_of(client, statement, check)) for name, client in clients.items()]


def _error_of(client: Replica, statement: Command, check: RowCheck) -> ClickHouseError | None:
    try:
        check(client.execute(statement))
    except ClickHouseError as error:
        return error
    return None


def inserted_blocks(
    statement: InsertStatement,
    schema: TableSchema,
    servers: Servers,
    data: BinaryIO | ClientBlocks,
    cancellation: Cancellation,
    memory: Reservation | None = None,
) -> Generator[pa.Table]:
    memory = memory or Reservation()
    if not isinstance(statement, InsertSelect):
        yield from statement.blocks(schema, data, memory)
        return
    context = statement.query.context
    result = result_of(statement.query, servers, cancellation)
    if statement.input is not None:
        given, structure = statement.input
        blocks = memory.kept(given.blocks(structure, data, memory))
        rows = pa.concat_tables([structure.arrow_schema.empty_table(), *blocks])
        result = replace(result, source=GivenSource({INPUT: (rows, structure)}, result.source))
    # The size of a row decides where blocks end, and so their deduplication ids.
    with result.staged(looked_up(schema), keeps_blocks=True) as (connection, sql):
        settings, strict = engine_settings(context.effective_settings), context.profile.strict_input
        yield from selected_blocks(
            connection, sql, schema, statement.listed(schema), settings, strict=strict, memory=memory
        )


def result_of(query: Query, servers: Servers, cancellation: Cancellation) -> QueryResult:
    return query.result(ClusterSource(servers, query.sequential_consistency), cancellation)


def answer(query: Query, client: Replica) -> Answer:
    """Run a query over the tables of one replica."""
    return result_of(query, OneServer(client), Cancellation()).answer()


def optimize_command(statement: Optimization, client: Replica) -> OptimizeTable:
    command = statement.command
    if statement.all_but is None and not statement.matchers:
        return command
    return statement.over(schema_of(client, command.database, command.table))


def show_tables(database: str, client: Replica) -> Answer:
    """Return the names of a database's tables."""
    names = sorted(row["name"] for row in client.execute(ListTables()) if row["database"] == database)
    return Answer(("name",), tuple((name,) for name in names))


def exists(statement: ExistsTable, client: Replica) -> Answer:
    """Return 1 if the server has the table, and 0 otherwise."""
    return Answer(("result",), ((int(has_table(client, statement.database, statement.table)),),))


def has_table(client: Replica, database: str, table: str) -> bool:
    return any((row["database"], row["name"]) == (database, table) for row in client.execute(ListTables()))


def describe(statement: DescribeTable | ShowCreateTable, client: Replica) -> Answer:
    """Return one row for each column of a table, or the one row of SHOW CREATE."""
    rows = client.execute(statement)
    return Answer(tuple(rows[0]), tuple(tuple(row.values()) for row in rows))


def stored_tree(replica: Replica, database: str, table: str) -> Node:
    """Return the syntax tree of a table's stored definition. Raises UnknownTable."""
    return parse(replica.execute(ShowCreateTable(database, table))[0]["statement"])
