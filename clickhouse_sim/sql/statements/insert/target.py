"""The columns and options of an INSERT. `chsim insert` needs the columns without the modules that run queries."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain, islice

import pyarrow as pa

from clickhouse_sim.formats.staging import SchemaWithLookups
from clickhouse_sim.sql.query.sources.sources import SYSTEM, ClusterSource, described_schema
from clickhouse_sim.sql.servers import OneServer, Replica
from clickhouse_sim.sql.session.context import Context
from replica.api.commands import InsertOptions, RowSource
from replica.api.errors import TableIsReadOnly
from replica.definition.expression.engine_evaluator import looked_up
from replica.definition.sql_engine.port import Connection
from replica.schema import TableSchema


def schema_of(client: Replica, database: str, table: str) -> TableSchema:
    """Return the columns of a table to insert into. Raises UnknownTable; TableIsReadOnly for a system table."""
    if database == SYSTEM:
        raise TableIsReadOnly(f"Cannot insert into system.{table}: system tables are read-only")
    schema = described_schema(client, database, table)
    if not (read := looked_up(schema)):
        return schema
    from clickhouse_sim.sql.query.results.result import QueryResult

    @contextmanager
    def connect() -> Iterator[Connection]:
        holder = QueryResult("SELECT 1", Context(), ClusterSource(OneServer(client)))
        with holder.staged(read) as (connection, _):
            yield connection

    return SchemaWithLookups(schema.columns, connect=connect)


def queued_only_if_small(
    options: InsertOptions, blocks: Iterator[pa.Table]
) -> tuple[InsertOptions, Iterator[pa.Table]]:
    """Return the options and blocks of an INSERT, without `async_insert` when it has more than one block.

    ClickHouse likewise does not queue an INSERT whose data are large.
    """
    first = list(islice(blocks, 2)) if options.async_insert else []
    is_select = options.row_source is not RowSource.DATA
    # The chunks of a block are the blocks of its SELECT, which ClickHouse counts before joining them.
    if len(first) > 1 or (is_select and any(len(block.to_batches()) > 1 for block in first)):
        options = replace(options, async_insert=False)
    return options, chain(first, blocks)
