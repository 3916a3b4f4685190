"""Check the result that the user stated with `--expect` and `--assert`."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import pyarrow as pa

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.sql.columns import select_columns
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.mirror.objects import Parts
from clickhouse_sim.sql.query.sources import SYSTEM, ClusterSource, GivenSource, Storage, parts_in
from clickhouse_sim.sql.references import TableName
from clickhouse_sim.sql.select import Query
from clickhouse_sim.sql.servers import Member, Servers
from clickhouse_sim.sql.statements import parse_script
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify.backends.model.contents import read_rows, select_values
from clickhouse_sim.verify.backends.model.expected_file import file_format, read_expected
from clickhouse_sim.verify.backends.model.shards import Groups, one_of_each, replica_groups
from clickhouse_sim.verify.history.tables import Contents, Roles, Rows, Stated, Tables
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.oracle.comparison import differences
from clickhouse_sim.verify.oracle.table_choice import resolved_name
from clickhouse_sim.verify.report import Difference
from replica.api.commands import ListTables
from replica.api.errors import BadArguments, ClickHouseError, UnknownDatabase, UnknownTable
from replica.protocol.quoting import abbreviated
from replica.schema import Column, TableSchema, parse_type
from replica.schema.virtual_columns import with_part

_PER_SHARD = ("ReplacingMergeTree", "CollapsingMergeTree", "CoalescingMergeTree")


def check_options(options: Options) -> None:
    """Raise BadOptions for the mistakes that show without a run."""
    for table, path in options.expect.items():
        with as_usage_error(f"--expect {table}={path}"):
            file_format(path)
            if not path.is_file():
                raise BadArguments("there is no such file")
    for sql in options.assertions:
        with as_usage_error(_option(sql)):
            _query(sql)


def check_stated(cluster: ThrowawayCluster, options: Options, tables: Tables, first: Stated | None = None) -> Stated:
    """Check a settled cluster, whose tables are `tables`. `first` is the result for the first run.

    In the first run, a file, table or query that cannot be used raises BadOptions. Later it is a finding.
    """
    if not (options.expect or options.assertions):
        return Stated()
    read: set[str] = set()
    sources = {replica: _Settled(cluster, replica, read) for replica in cluster.urls}
    if first is None:
        check_options(options)
    files = (
        {TableName(*name): rows for name, rows in first.files.items()}
        if first
        else _read_files(cluster, options, tables)
    )
    found: list[Difference] = []
    failed: list[str] = []
    for name, wanted in files.items():
        try:
            actual = _contents(sources, name, wanted, tables)
        except ClickHouseError as error:
            if first is None:
                raise BadOptions(f"--expect {name}: {error.message}") from None
            failed.append(f"{name} cannot be read: {error.message} ({error.name}).")
        else:
            found += differences(Tables({str(name): wanted}, {}), Tables({str(name): actual}, {}), {})
    failed += filter(None, (_failure(sql, sources, is_first=first is None) for sql in options.assertions))
    stated = {*map(str, files), *map(tables.shown, read), *(first.tables if first else ())}
    return Stated(
        tuple(found),
        tuple(failed),
        frozenset(stated),
        {(name.database, name.table): rows for name, rows in files.items()},
    )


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


def _read_files(cluster: ThrowawayCluster, options: Options, tables: Tables) -> dict[TableName, Contents]:
    known = _table_names(cluster)
    keys = {}
    for given, key in options.keys.items():
        with suppress(BadOptions):  # `resolved_keys` reports it
            keys[tables.shown(resolved_name("--key", given, known))] = key
    files = {}
    for given, path in options.expect.items():
        name = known[resolved_name("--expect", given, known)]
        with as_usage_error(f"--expect {given}={path}"):
            if name in files:
                raise BadArguments(f"there is already a file for {name}. Put all its rows into one")
            files[name] = _read_file(cluster, name, path, keys.get(tables.shown(str(name))), tables)
    return files


def _table_names(cluster: ThrowawayCluster) -> dict[str, TableName]:
    names = []
    for servers in map(cluster.servers, cluster.urls):
        with servers.connect(servers.local()) as server:
            names += [TableName(row["database"], row["name"]) for row in server.execute(ListTables())]
    return {str(name): name for name in names if name.database != SYSTEM and not name.table.startswith(".inner")}


def _read_file(
    cluster: ThrowawayCluster, name: TableName, path: Path, key: Sequence[str] | None, tables: Tables
) -> Contents:
    source = _Settled(cluster, next(iter(cluster.urls)), set())
    rows, schema = read_expected(path, _file_schema(source, name))
    read_rows(source, name, schema, Roles(), final=False)  # fills `source.read`
    behind = [tables.contents[each] for each in map(tables.shown, source.read) if each in tables.contents]
    roles = Roles(sums=any(each.roles.sums for each in behind))
    wanted = read_rows(GivenSource({name: (rows, schema)}), name, schema, roles, final=False)
    contents = Contents(schema.names, {"": wanted}, roles)
    if key is None or any(each.unmerged for each in behind):  # a merging table shows a loss only in other columns
        return contents
    if not (compared := tuple(each for each in schema.names if each in key)):
        raise BadArguments("the file has none of the columns of the table's --key")
    return contents.projected(compared)


def _file_schema(source: _Settled, name: TableName) -> TableSchema:
    """Return the table's columns, with the type of its result in place of each aggregate state."""
    replica, storage = next(source.holders(name))
    stored, servers = storage.schema.stored, source.cluster.servers(replica)
    with servers.connect(servers.local()) as server:
        results = select_columns(select_values(name, stored), Context(), server)
    states = {
        name: Column(name, parse_type(result.type))
        for name, result in zip(stored.names, results, strict=True)
        if result.name != name
    }
    return TableSchema(tuple(states.get(each.name, each) for each in storage.schema.columns))


def _contents(sources: Mapping[str, _Settled], name: TableName, wanted: Contents, tables: Tables) -> Contents:
    """Return the compared columns of a table, or of a name that reads other tables. A missing table is empty."""
    if str(name) in tables.contents:
        return tables.contents[str(name)].projected(wanted.columns)
    local = tables.contents.get(tables.shown(str(name)))
    if (
        local
        and len(next(iter(sources.values())).cluster.topology.shards) > 1
        and {*wanted.columns} <= {*local.columns}
    ):
        return local.projected(wanted.columns)  # behind a Distributed table
    copies: dict[str, Rows] = {}
    for replica, source in sources.items():
        try:
            schema = source.describe(name).schema
            schema = TableSchema(tuple(map(schema.column, wanted.columns)))
            copies[replica] = read_rows(source, name, schema, wanted.roles, final=True)
        except (UnknownTable, UnknownDatabase):
            copies[replica] = Counter()
    return replace(wanted, copies=copies)


def _query(sql: str) -> Query:
    """Raises ClickHouseError."""
    match [step for parsed in parse_script(sql, Context()) for step in parsed.steps]:
        case [Query() as query]:
            return query
    raise BadArguments("it must be one SELECT, such as SELECT count() = uniqExact(id) FROM events")


def _failure(sql: str, sources: Mapping[str, _Settled], *, is_first: bool) -> str:
    """Return a sentence unless the query returns rows on every replica, and all their values are true."""
    query, outcomes = _query(sql), defaultdict(list)
    for replica, source in sources.items():
        try:
            rows = query.result(source).answer().rows
            values = [value for row in rows for value in row]
            if other := [value for value in values if value not in (0, 1, None)]:
                raise BadArguments(
                    f"it returns {abbreviated(str(other[0]), 40)} instead of true or false. "
                    "Select a condition, such as count() = 4"
                )
        except ClickHouseError as error:
            if is_first:
                raise BadOptions(f"{_option(sql)}: {error.message}") from None
            outcomes[f"fails ({error.message})"].append(replica)
        else:
            if not values or not all(values):
                outcomes["is not true" if values else "returns no rows"].append(replica)
    found = " and ".join(f"{outcome} on {', '.join(replicas)}" for outcome, replicas in outcomes.items())
    return found and f"The assertion `{_shown(sql)}` {found}."


def _shown(sql: str) -> str:
    return abbreviated(" ".join(redacted(sql).split()))


def _option(sql: str) -> str:
    return f"--assert {_shown(sql)!r}"


@contextmanager
def as_usage_error(option: str) -> Iterator[None]:
    try:
        yield
    except ClickHouseError as error:
        raise BadOptions(f"{option}: {error.message}") from None
    except OSError as error:
        raise BadOptions(f"{option}: cannot read the file: {error.strerror}") from None
