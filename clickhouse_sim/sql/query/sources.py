"""Where the tables of a query come from: a running cluster, or rows that the caller already has."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import pyarrow as pa

from clickhouse_sim.sql.references import TableName
from clickhouse_sim.sql.servers import Member, Replica, Servers
from replica.api.commands import ColumnDefinition, DescribeStorage, DescribeTable
from replica.api.errors import NotImplementedInModel, UnknownTable
from replica.schema import TableSchema, conform

SYSTEM = "system"
INSERTED_BLOCK = {"engine": "Values"}
"""The clauses of a materialized view's source, which ignores FINAL."""


@dataclass(frozen=True, slots=True)
class Storage:
    """A table's columns and its row of `DescribeStorage`, which is empty for a system table."""

    schema: TableSchema
    clauses: Mapping[str, str]


class Source(Protocol):
    @property
    def servers(self) -> Servers:
        """Raises NotImplementedInModel if the query does not run on a server."""
        ...

    def describe(self, name: TableName) -> Storage:
        """Raises UnknownTable and UnknownDatabase."""
        ...

    def scan(self, name: TableName, columns: TableSchema, paths: Sequence[str], member: Member | None) -> pa.Table:
        """Return conformed rows from a member, by default the local one. `paths` are for system.zookeeper."""
        ...


def described_schema(replica: Replica, database: str, table: str) -> TableSchema:
    return TableSchema.from_definitions(
        ColumnDefinition(
            row["name"], row["type"], row["default_expression"] or None, row.get("default_type") or "DEFAULT"
        )
        for row in replica.execute(DescribeTable(database, table))
    )


@dataclass(frozen=True, slots=True)
class ClusterSource:
    servers: Servers
    sequential_consistency: bool = False
    enough_rows: Mapping[TableName, int] = field(default_factory=dict)

    def describe(self, name: TableName) -> Storage:
        with self.servers.connect(self.servers.local()) as replica:
            schema = described_schema(replica, name.database, name.table)
            if name.database == SYSTEM:
                return Storage(schema, {})
            return Storage(schema, replica.execute(DescribeStorage(name.database, name.table))[0])

    def scan(self, name: TableName, columns: TableSchema, paths: Sequence[str], member: Member | None) -> pa.Table:
        with self.servers.connect(member or self.servers.local()) as replica:
            rows = replica.scan(
                name.database,
                name.table,
                list(columns.names),
                paths,
                sequential_consistency=self.sequential_consistency,
                enough_rows=self.enough_rows.get(name),
            )
        return conform(rows, columns)

    def count(self, name: TableName) -> int:
        """Return the number of rows of a MergeTree table, without reading its parts."""
        with self.servers.connect(self.servers.local()) as replica:
            return len(
                replica.scan(name.database, name.table, [], sequential_consistency=self.sequential_consistency)
            )


@dataclass(frozen=True, slots=True)
class GivenSource:
    """The given tables, and those of `others` if there is one."""

    tables: Mapping[TableName, tuple[pa.Table, TableSchema]]
    others: Source | None = None
    clauses: Mapping[TableName, Mapping[str, str]] = field(default_factory=dict)

    @property
    def servers(self) -> Servers:
        if self.others is None:
            raise NotImplementedInModel("Functions and tables that describe the server are not supported here")
        return self.others.servers

    def describe(self, name: TableName) -> Storage:
        if name in self.tables:
            return Storage(self.tables[name][1], self.clauses.get(name, {}))
        if self.others is None:
            raise UnknownTable(f"Table {name} does not exist")
        return self.others.describe(name)

    def scan(self, name: TableName, columns: TableSchema, paths: Sequence[str], member: Member | None) -> pa.Table:
        if name in self.tables or self.others is None:
            return self.tables[name][0].select(columns.names)
        return self.others.scan(name, columns, paths, member)
