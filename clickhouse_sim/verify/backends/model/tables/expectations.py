"""Read the model's tables for `--expect` and `--assert`."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import pyarrow as pa

from clickhouse_sim.sql.query.columns import select_columns
from clickhouse_sim.sql.query.mirror.objects import Parts
from clickhouse_sim.sql.query.select import Query
from clickhouse_sim.sql.query.sources.sources import SYSTEM, ClusterSource, Storage, parts_in
from clickhouse_sim.sql.servers import Member, Servers
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.backends.model.tables.shards import Groups, one_of_each, replica_groups
from clickhouse_sim.verify.history.tables import Contents, Roles, Rows, Stated, Tables
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.reading import stated
from clickhouse_sim.verify.reading.rows import read_rows, select_values, types_of
from replica.api.commands import ListTables
from replica.api.errors import BadArguments, UnknownDatabase, UnknownTable
from replica.schema import Column, TableSchema, parse_type
from replica.schema.virtual_columns import with_part

_PER_SHARD = ("ReplacingMergeTree", "CollapsingMergeTree", "CoalescingMergeTree")


def check_options(options: Options) -> None:
    stated.check_options(options, _query)


def read_stated(cluster: ThrowawayCluster, options: Options, tables: Tables, first: Stated | None = None) -> Stated:
    """See `stated.read_stated`."""
    if first is None:
        check_options(options)
    return stated.read_stated(_Reader(cluster, tables, options.database), options, tables, first)


class _Reader:
    """See `stated.Reader`."""

    def __init__(self, cluster: ThrowawayCluster, tables: Tables, database: str) -> None:
        self._cluster = cluster
        self._database = database
        self._tables = tables
        self._first = next(iter(cluster.urls))
        self.read: set[str] = set()
        self._sources = {replica: _Settled(cluster, replica, self.read) for replica in cluster.urls}

    def names(self) -> Iterator[TableName]:
        for servers in map(self._cluster.servers, self._sources):
            with servers.connect(servers.local()) as server:
                rows = server.execute(ListTables())
            yield from (TableName(row["database"], row["name"]) for row in rows if row["database"] != SYSTEM)

    def schema(self, name: TableName) -> TableSchema:
        replica, storage = next(self._sources[self._first].holders(name))
        stored, servers = storage.schema.stored, self._cluster.servers(replica)
        with servers.connect(servers.local()) as server:
            results = select_columns(select_values(name, types_of(stored)), Context(), server)
        states = {
            name: Column(name, parse_type(result.type))
            for name, result in zip(stored.names, results, strict=True)
            if result.name != name
        }
        return TableSchema(tuple(states.get(each.name, each) for each in storage.schema.columns))

    def behind(self, name: TableName, columns: TableSchema) -> set[str]:
        source = _Settled(self._cluster, self._first, set())
        read_rows(source, name, columns, Roles(), final=False)
        return source.read

    def contents(self, name: TableName, wanted: Contents) -> Contents:
        """Return the wanted columns of a table, or of a view or Distributed table that reads others."""
        if str(name) in self._tables.contents:
            return self._tables.contents[str(name)].projected(wanted.columns)
        local = self._tables.contents.get(self._tables.shown(str(name)))
        if local and len(self._cluster.topology.shards) > 1 and {*wanted.columns} <= {*local.columns}:
            return local.projected(wanted.columns)  # behind a Distributed table
        copies: dict[str, Rows] = {}
        for replica, source in self._sources.items():
            try:
                schema = source.describe(name).schema
                schema = TableSchema(tuple(map(schema.column, wanted.columns)))
                copies[replica] = read_rows(source, name, schema, wanted.roles, final=True)
            except (UnknownTable, UnknownDatabase):
                copies[replica] = Counter()
        return replace(wanted, copies=copies)

    def replicas_for(self, sql: str) -> list[str]:
        return list(self._sources)

    def values(self, sql: str, replica: str) -> list[object]:
        return [
            value for row in _query(sql, self._database).result(self._sources[replica]).answer().rows for value in row
        ]


@dataclass(frozen=True, slots=True)
class _Settled:
    """A replica's tables as `read_tables` counts them: shards and non-replicated tables are added up.

    A table that the replica lacks is read from another. `read` collects the tables behind the names that are used.
    """

    cluster: ThrowawayCluster
    replica: str
    read: set[str]

    @property
    def servers(self) -> Servers:
        return self.cluster.servers(self.replica)

    def holders(self, name: TableName) -> Iterator[tuple[str, Storage]]:
        """Yield the replicas that have the table, this one first. Raises UnknownTable and UnknownDatabase if none."""
        errors = []
        for replica in dict.fromkeys((self.replica, *self.cluster.urls)):
            try:
                yield replica, ClusterSource(self.cluster.servers(replica)).describe(name)
            except (UnknownTable, UnknownDatabase) as error:
                errors.append(error)
        if len(errors) == len(self.cluster.urls):
            raise errors[0]

    def describe(self, name: TableName) -> Storage:
        replica, storage = next(self.holders(name))
        if name.database != SYSTEM and not storage.clauses["select"]:
            views = self.cluster.replicas.host(replica).server.views
            self.read.add(".".join(views.chain((name.database, name.table), views.distributed.__contains__)[-1]))
            if storage.clauses["engine"].endswith(_PER_SHARD) and "target_table" not in storage.clauses:
                return self._as_distributed(name, storage)
        return storage

    def _as_distributed(self, name: TableName, storage: Storage) -> Storage:
        """FINAL must not combine the rows of different shards, so read them as a Distributed table does."""
        if len(self.cluster.topology.shards) == 1 or len(groups := self._groups(name)) == 1:
            return storage
        remote = {"target_database": name.database, "target_table": name.table, "shards": json.dumps(groups)}
        return replace(storage, clauses={**storage.clauses, **remote})

    def _groups(self, name: TableName) -> Groups:
        holders = dict(self.holders(name))
        return replica_groups(self.cluster, name, [each for each in self.cluster.urls if each in holders])

    def scan(self, name: TableName, columns: TableSchema, paths: Sequence[str], member: Member | None) -> pa.Table:
        if member or name.database == SYSTEM:
            return ClusterSource(self.servers).scan(name, columns, paths, member)
        return pa.concat_tables(self._scans(name, columns))

    def parts(self, name: TableName, columns: TableSchema) -> Parts:
        return parts_in(self._scans(name, with_part(columns)), columns)

    def _scans(self, name: TableName, columns: TableSchema) -> list[pa.Table]:
        first, storage = next(self.holders(name))
        stored = TableName(*self.cluster.replicas.host(first).server.views.chain((name.database, name.table))[-1])
        is_shared = storage.clauses["engine"].startswith(("KeeperMap", "Dictionary"))
        holders = dict(self.holders(name))
        servers = [first] if is_shared else one_of_each(self._groups(stored), first)
        sources = (ClusterSource(self.cluster.servers(each)) for each in servers if each in holders)
        return [each.scan(name, columns, (), None) for each in sources]


def _query(sql: str, database: str = "") -> Query:
    """Raises ClickHouseError."""
    match [step for parsed in parse_script(sql, Context(database or "default")) for step in parsed.steps]:
        case [Query() as query]:
            return query
    raise BadArguments(stated.ONE_SELECT)
