"""The definitions and rows of one session's temporary tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pyarrow as pa

from clickhouse_sim.sql.servers import BlockSink
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from replica.api.commands import (
    BlockOutcome,
    Command,
    CreateMemoryTable,
    DescribeStorage,
    DescribeTable,
    DropPartition,
    DropTable,
    InsertOptions,
    ListTables,
    ShowCreateTable,
)
from replica.api.commands.inserts import accepted
from replica.api.errors import (
    IncorrectQuery,
    NotImplementedInModel,
    TableAlreadyExists,
    TableNotEmpty,
    UnknownDatabase,
    UnknownTable,
)
from replica.api.rows import Scan
from replica.dedup.mode import Deduplication
from replica.definition.expression.constraints import rows_to_store
from replica.definition.expression.defaults import with_columns
from replica.definition.metadata.clauses import described_column, engine_name
from replica.definition.metadata.create_statement import create_table_query, laid_out
from replica.definition.metadata.system_columns import column_rows
from replica.definition.metadata.table_structure import compile_schema
from replica.schema import TableSchema, conform


@dataclass(frozen=True, slots=True)
class _Table:
    definition: CreateMemoryTable
    schema: TableSchema
    blocks: list[pa.Table] = field(default_factory=list)

    @property
    def create_query(self) -> str:
        return create_table_query(self.definition).replace(f"TABLE {TEMPORARY_DATABASE}.", "TEMPORARY TABLE ", 1)

    def system_row(self) -> dict[str, Any]:
        return {
            **dict.fromkeys(("name", "table"), self.definition.table),
            **dict.fromkeys(("engine", "engine_full"), engine_name(self.definition)),
            "is_temporary": 1,
            "create_table_query": self.create_query,
            "total_rows": sum(each.num_rows for each in self.blocks),
            "total_bytes": sum(each.nbytes for each in self.blocks),
            "comment": self.definition.comment,
        }


@dataclass(frozen=True, slots=True)
class _Sink:
    table: _Table
    options: InsertOptions
    numbers: Iterator[int] = field(default_factory=count)

    def send(self, block: pa.Table) -> BlockOutcome:
        definition, schema = self.table.definition, self.table.schema
        rows = rows_to_store(conform(block, schema), schema, self.options.view_settings)
        if rows.num_rows and not definition.discards:
            self.table.blocks.append(rows)
        deduplication = Deduplication(False, f"ENGINE = {engine_name(definition)}")
        return BlockOutcome(next(self.numbers), rows.num_rows, accepted(rows.num_rows), str(deduplication))


class TemporaryTables:
    """Implements `Replica` for `TEMPORARY_DATABASE`. The rows are freed with the session."""

    def __init__(self) -> None:
        self._tables: dict[str, _Table] = {}

    @property
    def names(self) -> frozenset[str]:
        return frozenset(self._tables)

    @contextmanager
    def hidden(self, names: Sequence[str]) -> Iterator[None]:
        """Free the names during the block. Tables that get them meanwhile are dropped at its end."""
        earlier = {name: self._tables.pop(name) for name in names if name in self._tables}
        try:
            yield
        finally:
            self._tables = {name: each for name, each in self._tables.items() if name not in names} | earlier

    def system_rows(self, system_table: str) -> list[dict[str, Any]]:
        """Return what the session adds to a system table. ClickHouse lists temporary tables without a database."""
        tables = self._tables.values()
        if system_table == "tables":
            return [each.system_row() for each in tables]
        if system_table == "columns":
            rows = (row for each in tables for row in column_rows(each.definition, each.definition.columns))
            return [{**row, "database": ""} for row in rows]
        return []

    def execute(self, command: Command) -> list[dict[str, Any]]:
        match command:
            case CreateMemoryTable():
                self._create(command)
            case DropTable():
                self._drop(command)
            case DropPartition(partition="", partition_id="", detach=False):
                self._table(command.table).blocks.clear()
            case ListTables():
                return [
                    {"database": TEMPORARY_DATABASE, "name": name, "engine": engine_name(each.definition)}
                    for name, each in self._tables.items()
                ]
            case DescribeTable():
                columns = self._table(command.table).definition.columns
                return [described_column(each, full=command.full) for each in columns]
            case DescribeStorage():
                return [{"engine": engine_name(self._table(command.table).definition)}]
            case ShowCreateTable(table=""):
                raise UnknownDatabase(f"Database {TEMPORARY_DATABASE} does not exist")
            case ShowCreateTable():
                return [{"statement": laid_out(self._table(command.table).create_query)}]
            case _:
                raise NotImplementedInModel(
                    "This statement is not supported for a temporary table: use CREATE OR REPLACE TEMPORARY TABLE … "
                    "AS SELECT, or a permanent table"
                )
        return []

    def scan(self, request: Scan) -> pa.Table:
        found = self._table(request.table)
        stored = found.schema.stored
        names = stored.names if request.columns is None else tuple(request.columns)
        rows = pa.concat_tables([stored.arrow_schema.empty_table(), *found.blocks])
        return with_columns(rows, found.schema, names).select(names)

    def insert(
        self, database: str, table: str, schema: pa.Schema, options: InsertOptions | None = None
    ) -> AbstractContextManager[BlockSink]:
        return nullcontext(_Sink(self._table(table), options or InsertOptions()))

    def _table(self, name: str) -> _Table:
        if name not in self._tables:
            raise UnknownTable(f"Temporary table {name} does not exist")
        return self._tables[name]

    def _create(self, definition: CreateMemoryTable) -> None:
        if definition.must_exist:
            self._table(definition.table)
        if definition.table not in self._tables or definition.or_replace:
            self._tables[definition.table] = _Table(definition, compile_schema(definition))
        elif not definition.if_not_exists:
            raise TableAlreadyExists(f"Temporary table {definition.table} already exists")

    def _drop(self, command: DropTable) -> None:
        if command.if_exists and command.table not in self._tables:
            return
        found = self._table(command.table)
        if command.only_view:
            raise IncorrectQuery(f"Temporary table {command.table} is not a View: use DROP TABLE")
        if command.if_empty and found.blocks:
            raise TableNotEmpty(f"Temporary table {command.table} is not empty")
        del self._tables[command.table]
