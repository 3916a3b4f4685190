"""Where the tables of a query come from: a running cluster, or rows that the caller already has."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import accumulate
from typing import Protocol

import pyarrow as pa

from clickhouse_sim.sql.query.mirror.definitions import hidden
from clickhouse_sim.sql.query.mirror.objects import Filters, Part, Parts
from clickhouse_sim.sql.servers import Member, Replica, Servers
from clickhouse_sim.sql.text.references import TableName
from replica.api.commands import ColumnDefinition, DescribeStorage, DescribeTable, ListParts, PrunePartitions
from replica.api.errors import NotImplementedInModel, UnknownTable
from replica.api.rows import Scan
from replica.definition.expression.settings import Settings
from replica.definition.sql_engine.rows import arrow_stream
from replica.protocol.part_name import PartName
from replica.schema import TableSchema, conform
from replica.schema.queue_columns import with_queue_columns
from replica.schema.virtual_columns import PART
from replica.storage.parts.row_mask import with_mask

SYSTEM = "system"


@dataclass(frozen=True, slots=True)
class Storage:
    """A table's columns and its row of `DescribeStorage`, which is empty for a system table."""

    schema: TableSchema
    clauses: Mapping[str, str]


_NOT_IN_ASTERISK = {
    "databases": ("database",),
    "events": ("name",),
    "metrics": ("name",),
    "parts": ("bytes", "marks_size", "part_name"),
    "replicas": ("readonly_duration",),
    "tables": ("table",),
    "zookeeper": (
        *("czxid", "mzxid", "ctime", "mtime", "version", "cversion", "aversion", "ephemeralOwner", "dataLength"),
        *("numChildren", "pzxid"),
    ),
}
"""The ALIAS and MATERIALIZED columns of system tables."""

_SYSTEM_TABLES: dict[tuple[str, TableName], Storage] = {}  # by server; their columns never change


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

    def parts(self, name: TableName, columns: TableSchema) -> Parts:
        """Return the active parts of a MergeTree table. The rows of a masked part also have `_row_exists`."""
        ...


def described_schema(replica: Replica, database: str, table: str) -> TableSchema:
    return _schema_of(json.dumps(replica.execute(DescribeTable(database, table))))


@lru_cache(maxsize=256)
def _schema_of(described: str) -> TableSchema:
    """Take the rows of `DescribeTable` as JSON. A parameterized view has none, but a schema cannot be empty."""
    return TableSchema.from_definitions(
        ColumnDefinition(
            row["name"], row["type"], row["default_expression"] or None, row.get("default_type") or "DEFAULT"
        )
        for row in json.loads(described) or [{"name": "dummy", "type": "UInt8", "default_expression": ""}]
    )


@dataclass(frozen=True, slots=True)
class ClusterSource:
    """With `enough_rows` for a table, later rows may be left out. Without `has_rows`, users' tables are empty.

    If another server has sent the query, `shard` has this shard's number and the number of shards.
    """

    servers: Servers
    sequential_consistency: bool = False
    enough_rows: Mapping[TableName, int] = field(default_factory=dict)
    has_rows: bool = True
    shard: tuple[int, int] | None = None
    settings: Settings = ()  # for the defaults of columns that a part lacks

    def describe(self, name: TableName) -> Storage:
        local = self.servers.local()
        if known := _SYSTEM_TABLES.get((local.address, name)):
            return known
        with self.servers.connect(local) as replica:
            if name.database == SYSTEM:
                found = Storage(_system_schema(replica, name), {})
                return _SYSTEM_TABLES.setdefault((local.address, name), found)
            clauses = replica.execute(DescribeStorage(name.database, name.table))[0]
            described = clauses.get("described")  # a temporary table lacks it
            schema = _schema_of(described) if described else described_schema(replica, name.database, name.table)
        return Storage(with_queue_columns(schema, clauses.get("own_engine", "")), clauses)

    def scan(self, name: TableName, columns: TableSchema, paths: Sequence[str], member: Member | None) -> pa.Table:
        if not self.has_rows and name.database != SYSTEM:  # macros and znode paths are computed from system tables
            return columns.arrow_schema.empty_table()
        with self.servers.connect(member or self.servers.local()) as replica:
            rows = replica.scan(
                Scan(
                    name.database,
                    name.table,
                    list(columns.names),
                    paths,
                    sequential_consistency=self.sequential_consistency,
                    enough_rows=self.enough_rows.get(name),
                )
            )
        return conform(rows, columns)

    def parts(self, name: TableName, columns: TableSchema) -> Parts:
        local, found = self.servers.local(), []
        if self.has_rows:
            with self.servers.connect(local) as replica:
                found = replica.execute(
                    ListParts(name.database, name.table, self.sequential_consistency, self.settings)
                )
        listed = [_part(r["key"], r["rows"], r["is_masked"], r["uuid"]) for r in found if r["rows"]]

        def read(batch: Sequence[Part], names: Sequence[str], enough_rows: int | None = None) -> list[pa.Table]:
            schema = TableSchema(tuple(map(columns.column, names)))
            schema = with_mask(schema) if any(each.is_masked for each in batch) else schema
            with self.servers.connect(local) as replica:
                keys = [each.key.partition(" ")[0] for each in batch]
                rows = replica.scan(
                    Scan(name.database, name.table, list(schema.names), keys, enough_rows=enough_rows)
                )
            return _split(conform(rows, schema), [each.rows for each in batch])

        def read_first(batch: Sequence[Part], names: Sequence[str]) -> list[pa.Table]:
            return [read([part], names, part.rows)[0] for part in batch]

        def prune(filters: Filters) -> list[str]:
            with self.servers.connect(local) as replica:
                (row,) = replica.execute(PrunePartitions(name.database, name.table, filters, self.settings))
            return row["partitions"] if row["version"] == version else []

        version = found[0]["version"] if found else ""
        if not (enough := self.enough_rows.get(name)) or not (first := _first_parts(listed, enough)):
            return Parts(local.name, listed, read, version, prune)
        return Parts(f"{local.name} LIMIT", first, read_first, version)

    def count(self, name: TableName) -> int:
        """Return the number of rows of a MergeTree table, without reading its parts."""
        if not self.has_rows:
            return 0
        with self.servers.connect(self.servers.local()) as replica:
            return len(
                replica.scan(Scan(name.database, name.table, [], sequential_consistency=self.sequential_consistency))
            )


@lru_cache(maxsize=2**14)
def _part(key: str, rows: int, is_masked: bool, uuid: str) -> Part:
    return Part(PartName.parse(key.split(":")[1]), key, rows, is_masked, uuid)


def _first_parts(parts: Sequence[Part], rows: int) -> list[Part]:
    """Return the parts that hold the first rows, the last one cut short; none if that saves nothing."""
    first: list[Part] = []
    for part in parts:
        if part.is_masked:
            first.append(part)
        elif part.rows > rows:
            return [*first, part._replace(key=f"{part.key} {rows}", rows=rows)]
        elif rows := rows - part.rows:
            first.append(part)
        else:
            return [*first, part]
    return []


def _split(rows: pa.Table, sizes: Sequence[int]) -> list[pa.Table]:
    return [rows.slice(end - size, size) for size, end in zip(sizes, accumulate(sizes), strict=True)]


def parts_in(tables: Sequence[pa.Table], columns: TableSchema) -> Parts:
    """Return the parts in scans that include `PART`. Those of several scans are numbered again, in order."""
    listed: list[Part] = []
    rows_of: dict[str, pa.Table] = {}
    for table in tables:
        counts = table[PART.name].value_counts().to_pylist()
        for each, rows in zip(
            counts, _split(table.select(columns.names), [c["counts"] for c in counts]), strict=True
        ):
            name = PartName.parse(each["values"].decode())
            if len(tables) > 1:
                name = PartName.parse(f"{name.partition_id}_{len(listed)}_{len(listed)}_{name.level}")
            key = f"{name} {hashlib.sha256(arrow_stream(rows)).hexdigest()}"
            listed.append(Part(name, key, rows.num_rows))
            rows_of[key] = rows
    return Parts("", listed, lambda batch, names: [rows_of[each.key].select(names) for each in batch])


@dataclass(frozen=True, slots=True)
class GivenSource:
    """The given tables, and those of `others` if there is one. The rows of a MergeTree table include `PART`."""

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
            return Storage(self.tables[name][1], {**self.clauses.get(name, {}), "is_given": "1"})
        if self.others is None:
            raise UnknownTable(f"Table {name} does not exist")
        return self.others.describe(name)

    def scan(self, name: TableName, columns: TableSchema, paths: Sequence[str], member: Member | None) -> pa.Table:
        if name in self.tables or self.others is None:
            return self.tables[name][0].select(columns.names)
        return self.others.scan(name, columns, paths, member)

    def parts(self, name: TableName, columns: TableSchema) -> Parts:
        if name in self.tables or self.others is None:
            return parts_in([self.tables[name][0]], columns)
        return self.others.parts(name, columns)


@dataclass(frozen=True, slots=True)
class _SeenFrom:
    servers: Servers
    member: Member

    def local(self) -> Member:
        return self.member

    def members(self) -> Sequence[Member]:
        return self.servers.members()

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        return self.servers.connect(member)


def source_on(member: Member, source: Source, shard: tuple[int, int] | None = None) -> Source:
    """Return the source of a query that another server runs for this one."""
    while isinstance(source, GivenSource) and source.others is not None:
        source = source.others
    servers = _SeenFrom(source.servers, member)
    own = source if isinstance(source, ClusterSource) else ClusterSource(servers)
    return replace(own, servers=servers, enough_rows={}, shard=shard)


def reads_rows(source: Source) -> bool:
    """Return False if the query runs only to find its columns."""
    while isinstance(source, GivenSource) and source.others is not None:
        source = source.others
    return not isinstance(source, ClusterSource) or source.has_rows


def _system_schema(replica: Replica, name: TableName) -> TableSchema:
    columns, omitted = (
        described_schema(replica, name.database, name.table).columns,
        _NOT_IN_ASTERISK.get(name.table, ()),
    )
    return TableSchema(tuple(hidden(each) if each.name in omitted else each for each in columns))
