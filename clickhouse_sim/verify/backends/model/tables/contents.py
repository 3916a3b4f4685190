"""Read every table on every replica, in a form that can be compared between runs."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

import pyarrow as pa

from clickhouse_sim.sql.query.sources.sources import ClusterSource, GivenSource, Storage
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.backends.model.declared import declarations, replaced_tables
from clickhouse_sim.verify.backends.model.tables.shards import (
    Gathered,
    Groups,
    one_of_each,
    partial_reader,
    repeating_reader,
    replica_groups,
    scattering_writer,
)
from clickhouse_sim.verify.history.tables import Contents, Roles, Rows, Tables
from clickhouse_sim.verify.reading.column_roles import column_roles, key_sources
from clickhouse_sim.verify.reading.rows import read_rows, rows_in, types_of
from replica.api.commands import DECLARED_ENGINES, CreateSpecialTable
from replica.api.rows import Scan
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.key import Key
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import INLINE_INPUT, inline_rows
from replica.protocol.quoting import backquote
from replica.replication.state.replicated import TableState
from replica.schema import TableSchema, conform
from replica.schema.virtual_columns import PART, with_part
from replica.storage.parts.replacing import latest_rows

_INNER = ".inner_id."


Unused = dict[tuple[str, ...], tuple[Contents, list[str]]]
"""The contents and partition columns of tables that no request has needed, by their UUIDs on all servers."""


class _Listed(NamedTuple):
    """A row of system.tables."""

    name: TableName
    shown: str  # its name in a report
    engine: str
    partition_key: str


def read_tables(cluster: ThrowawayCluster, unused: Unused | None = None) -> Tables:
    """Read every table on every server, and add up its shards.

    A table that is still as the stored schema left it is read only once for each `unused`, which this fills.
    """
    if unused is None:
        unused = {}
    deferred = _deferred(cluster)
    survey = _Survey(cluster, {name: unused[uuids] for name, uuids in deferred.items() if uuids in unused})
    for replica in cluster.urls:
        survey.add_server(replica)
    tables = survey.tables()
    for name in deferred.keys() & survey.shown_names.keys():
        shown = survey.shown_names[name]
        unused[deferred[name]] = tables.contents[shown], survey.partition_columns[shown]
    return tables


class _Survey:
    """Collects the tables of one server after the other. Those of `known` need not be read.

    Tables are keyed by the name that a report shows, which for the inner table of a view is that of the view.
    """

    def __init__(self, cluster: ThrowawayCluster, known: Mapping[TableName, tuple[Contents, list[str]]]) -> None:
        self._cluster = cluster
        self._known = known
        self._reader = _Reader()
        self.shown_names: dict[TableName, str] = {}  # of the tables that store rows
        self.partition_columns: dict[str, list[str]] = {}
        self._contents: dict[str, Contents] = {}
        self._held: dict[str, dict[str, _Held]] = defaultdict(dict)  # by table and server
        self._distributed: set[str] = set()
        self._targets: dict[str, str] = {}  # of the Distributed tables
        self._keeper_maps: set[str] = set()
        self._without_effect: set[str] = set()

    def add_server(self, replica: str) -> None:
        source = ClusterSource(self._cluster.servers(replica))
        catalog = self._cluster.replicas.host(replica).server.views
        self._without_effect.update(_entities(source), declarations(catalog))
        replaced = replaced_tables(catalog)
        for table in _tables(source):
            name, shown = table.name, table.shown
            if table.engine in DECLARED_ENGINES or (name.database, name.table) in replaced:
                continue
            if table.engine == "KeeperMap":
                self._keeper_maps.add(shown)
            elif table.engine == "Distributed":
                self._distributed.add(shown)
                if found := catalog.distributed.get((name.database, name.table)):
                    self._targets[shown] = ".".join(found.target)
            else:
                self.shown_names[name] = shown
                if name in self._known:
                    self._contents[shown], self.partition_columns[shown] = self._known[name]
                else:
                    self._add_rows(replica, source, table)

    def tables(self) -> Tables:
        """Return the result. Call after the last server."""
        contents = dict(self._contents)
        for shown, copies in self._held.items():
            contents[shown] = _whole(self._cluster, contents[shown], copies)
        views = {str(name): shown for name, shown in self.shown_names.items()}
        for shown, target in self._targets.items():
            for _ in self._targets:  # it may name another Distributed table
                target = self._targets.get(target, target)
            views[shown] = views.get(target, target)
        return Tables(
            contents,
            views,
            tuple(sorted(self._distributed)),
            self.partition_columns,
            tuple(sorted(self._without_effect)),
            tuple(sorted(self._keeper_maps)),
        )

    def _add_rows(self, replica: str, source: ClusterSource, listed: _Listed) -> None:
        name, shown = listed.name, listed.shown
        storage, engine = source.describe(name), listed.engine.replace("Shared", "Replicated")
        schema, roles, unmerged, merged_by = storage.schema.stored, Roles(), None, None
        if engine.removeprefix("Replicated") not in ("MergeTree", "Memory", "Join", "Set"):
            state = self._cluster.replicas.host(replica).server.table(name.database, name.table).state
            created, merged_by = state.definition, state.structure
            keys = f"{created.order_by} {created.partition_by}"
            roles = column_roles(created.merging_mode, created.merging_columns, keys, types_of(schema))
            unmerged = Contents(schema.names, {}, roles)
        table = self._contents.setdefault(shown, Contents(schema.names, {}, roles, unmerged))
        defaults = {column.name: column.default or "" for column in storage.schema.columns}
        self.partition_columns[shown] = key_sources(listed.partition_key, defaults)
        copy = replica if engine.startswith("Replicated") else ""  # non-replicated tables add up to one copy
        held = self._reader.read(source, name, storage, roles, merged_by)
        total = table.copies.get(copy, Counter())
        if engine in ("Join", "Set") and _keeps_one_row(self._cluster, replica, name):
            table.copies[copy] = total | held.rows
        else:
            table.copies[copy] = total + held.rows
            self._held[shown][replica] = held
        if table.unmerged:
            table.unmerged.copies.setdefault(copy, Counter()).update(held.unmerged)


def read_definitions(cluster: ThrowawayCluster, first: str = "") -> Iterator[str]:
    """Yield the CREATE statements of all tables, views and functions, beginning on the replica `first`."""
    for replica in sorted(cluster.replicas.running, key=lambda name: name != first):
        yield from _system_values(cluster, replica, "tables", "create_table_query")
        yield from _system_values(cluster, replica, "user_defined_functions", "create_query")


def definitions_by_server(cluster: ThrowawayCluster) -> dict[str, list[str]]:
    """As `read_definitions`, with a statement for each database."""
    return {
        replica: [
            *_system_values(cluster, replica, "tables", "create_table_query"),
            *_system_values(cluster, replica, "user_defined_functions", "create_query"),
            *(f"CREATE DATABASE {backquote(name)}" for name in _system_values(cluster, replica, "databases", "name")),
        ]
        for replica in cluster.urls
    }


def _system_values(cluster: ThrowawayCluster, replica: str, table: str, column: str) -> list[str]:
    servers = cluster.servers(replica)
    with servers.connect(servers.local()) as server:
        return list(server.scan(Scan("system", table, [column]))[column].to_pylist())


def _deferred(cluster: ThrowawayCluster) -> dict[TableName, tuple[str, ...]]:
    """Return the UUIDs of each table that all servers have and none has started."""
    uuids: dict[TableName, list[str]] = defaultdict(list)
    for replica in cluster.urls:
        for table in cluster.replicas.host(replica).server.stored_tables():
            if isinstance(table, TableState) and table.environment.startup.defers(table.znodes.table.root):
                uuids[TableName(table.database, table.name)].append(table.uuid)
    return {name: tuple(each) for name, each in uuids.items() if len(each) == len(cluster.urls)}


@dataclass(frozen=True, slots=True)
class _Held:
    """A table on one server."""

    name: TableName
    storage: Storage
    rows: Rows
    unmerged: Rows


def _whole(cluster: ThrowawayCluster, table: Contents, held: Mapping[str, _Held]) -> Contents:
    """Add up the shards of a table. `held` has its rows on each server.

    With the shards (r1, r2) and (r3, r4), the copy of each server is its own rows plus those of one server of the
    other shard. A replica that differs from its peer therefore still shows as a copy that differs.
    """
    groups = _replica_groups(cluster, held)
    table = _with_distributed_mistakes(cluster, table, next(iter(held.values())), groups)
    is_replicated = "" not in table.copies
    if len(cluster.topology.shards) == 1 and (is_replicated or len(groups) == len(held)):
        return table
    copies = list(held) if is_replicated or len(groups) < len(held) else [""]
    servers = {copy: one_of_each(groups, copy) for copy in copies}
    rows = {copy: sum((held[server].rows for server in servers[copy]), Rows()) for copy in copies}
    if not table.unmerged:
        return replace(table, copies=rows)
    unmerged = {copy: sum((held[server].unmerged for server in servers[copy]), Rows()) for copy in copies}
    whole = replace(table, copies=rows, unmerged=replace(table.unmerged, copies=unmerged))
    has_one_name = len({on_server.name for on_server in held.values()}) == 1
    if has_one_name and sum(bool(held[group[0]].unmerged) for group in groups) > 1:
        return _merged_across_shards(cluster, whole, next(iter(held.values())), servers)
    return whole


def _replica_groups(cluster: ThrowawayCluster, held: Mapping[str, _Held]) -> Groups:
    """Group the servers that have the same rows. The inner table of a view can have another name on each server."""
    holders: dict[TableName, list[str]] = defaultdict(list)
    for server, table in held.items():
        holders[table.name].append(server)
    return sorted(group for name, servers in holders.items() for group in replica_groups(cluster, name, servers))


def _with_distributed_mistakes(cluster: ThrowawayCluster, table: Contents, first: _Held, groups: Groups) -> Contents:
    """Name the Distributed tables that read this one twice or in part, or that scatter the versions of a row."""
    if "" not in table.copies:
        table = replace(table, read_twice_by=repeating_reader(cluster, first.name, groups))
    else:
        table = replace(table, read_in_part_by=partial_reader(cluster, first.name, groups))
    if table.unmerged and not table.roles.sums:
        order_by = first.storage.clauses["order_by"]
        table = replace(table, scattered_by=scattering_writer(cluster, first.name, table.columns, order_by))
    return table


def _merged_across_shards(
    cluster: ThrowawayCluster, table: Contents, first: _Held, servers: Mapping[str, Sequence[str]]
) -> Contents:
    """Combine the rows of several shards. `servers` are those that make up each copy.

    Merges combine rows only within a shard, but queries add up totals, so those are summed here too. Versions of a
    row on different shards stay apart, and are only counted in `split`.
    """

    def merged(copy: str) -> Rows:
        source = Gathered([ClusterSource(cluster.servers(server)) for server in servers[copy]])
        return read_rows(source, first.name, first.storage.schema.stored, table.roles, final=True)

    own = next(iter(servers))
    if table.roles.sums:
        usual, rows = merged(own), table.copies
        return replace(table, copies={copy: usual if rows[copy] == rows[own] else merged(copy) for copy in servers})
    if "Replacing" in first.storage.clauses["engine"]:
        return replace(table, split=max(0, table.rows.total() - merged(own).total()))
    return table


def _keeps_one_row(cluster: ThrowawayCluster, replica: str, name: TableName) -> bool:
    """Return True if a key has one row however often it is inserted, so that a copy elsewhere is no duplicate."""
    definition = cluster.replicas.host(replica).server.views.definition((name.database, name.table))
    return isinstance(definition, CreateSpecialTable) and definition.arguments["keeps"] != "all"


class _Reader:
    """Queries are a large share of a run's time, so a replica that stores the same rows as another needs none."""

    def __init__(self) -> None:
        self._known: dict[TableName, tuple[pa.Table, _Held]] = {}

    def read(
        self, source: ClusterSource, name: TableName, storage: Storage, roles: Roles, merged_by: TableStructure | None
    ) -> _Held:
        """Return the rows of a table on one server. They are reused if its stored rows have not changed.

        `merged_by` is the structure of a table that is read with FINAL.
        """
        schema = storage.schema.stored
        columns = with_part(schema) if merged_by else schema
        with source.servers.connect(source.servers.local()) as server:
            scanned = server.scan(Scan(name.database, name.table, list(columns.names)))
        known = self._known.get(name)
        if known and known[1].storage == storage and known[0].equals(scanned):
            return known[1]
        stored = conform(scanned.combine_chunks(), columns)
        rows = unmerged = _text_rows(stored, name, schema, roles)
        if merged_by and stored.num_rows:
            if (final := _replaced(stored, schema, merged_by)) is None:
                rows = read_rows(source, name, schema, roles, final=True)
            elif final.num_rows < stored.num_rows:
                rows = _text_rows(final, name, schema, roles)
        self._known[name] = scanned, _Held(name, storage, rows, unmerged)
        return self._known[name][1]


def _text_rows(rows: pa.Table, name: TableName, schema: TableSchema, roles: Roles) -> Rows:
    if not rows.num_rows:
        return Counter()
    rows = rows.select(schema.names)
    if inline := inline_rows(rows, schema):
        with connect() as connection:
            return rows_in(connection.query(f"SELECT * FROM {inline} SETTINGS {INLINE_INPUT}").data, roles)
    # SELECT cannot read all of a Join or Set table, and jobs would wait for each other's table in the mirror.
    return read_rows(GivenSource({name: (rows, schema)}), name, schema, roles, final=False)


def _replaced(stored: pa.Table, schema: TableSchema, structure: TableStructure) -> pa.Table | None:
    """Return what FINAL leaves of the parts of a ReplacingMergeTree, or None if it takes a query on the mirror."""
    if PART.name in schema or structure.schema.stored.arrow_schema != schema.arrow_schema:
        return None
    if (latest := latest_rows(structure, stored)) is None:
        return None
    if len(latest) < stored.num_rows:
        # FINAL may trust that a part above level 0 has each key once, although it can come from another engine.
        in_part = Key((*structure.sorting_key.expressions, compile_expression(PART.name, with_part(schema))))
        distinct = latest_rows(replace(structure, sorting_key=in_part), stored)
        if distinct is None or len(distinct) < stored.num_rows:
            return None
    rows, is_deleted = stored.take(latest), structure.merging.is_deleted
    return rows.filter(rows[is_deleted].to_numpy() == 0) if is_deleted else rows


def _entities(source: ClusterSource) -> list[str]:
    with source.servers.connect(source.servers.local()) as server:
        rows = server.scan(Scan("system", "declarations", ["kind", "name"])).to_pylist()
    return [f"{r['kind'].lower()} {r['name']}" for r in rows if r["kind"] != "FUNCTION" and r["name"] != "default"]


def _tables(source: ClusterSource) -> Iterator[_Listed]:
    with source.servers.connect(source.servers.local()) as server:
        tables = server.scan(
            Scan("system", "tables", ["database", "name", "engine", "uuid", "partition_key"])
        ).to_pylist()
    owners = {f"{_INNER}{table['uuid']}": table["name"] for table in tables}
    for table in tables:
        if table["engine"].endswith(("MergeTree", "Memory", "Distributed", "Join", "Set", "KeeperMap")):
            shown = f"{table['database']}.{owners.get(table['name'], table['name'])}"
            yield _Listed(TableName(table["database"], table["name"]), shown, table["engine"], table["partition_key"])
