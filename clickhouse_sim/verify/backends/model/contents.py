"""Read every table on every replica, in a form that can be compared between runs."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

import pyarrow as pa

from clickhouse_sim.sql.query.sources import ClusterSource, GivenSource, Storage
from clickhouse_sim.sql.references import TableName
from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify.backends.column_roles import column_roles, key_sources
from clickhouse_sim.verify.backends.model.declared import declarations, replaced_tables
from clickhouse_sim.verify.backends.model.shards import (
    Gathered,
    Groups,
    one_of_each,
    partial_reader,
    repeating_reader,
    replica_groups,
    scattering_writer,
)
from clickhouse_sim.verify.backends.rows import read_rows, rows_in, types_of
from clickhouse_sim.verify.history.tables import Contents, Roles, Rows, Tables
from replica.api.commands import DECLARED_ENGINES, CreateSpecialTable
from replica.expression import compile_expression
from replica.expression.key import Key
from replica.metadata.table_structure import TableStructure
from replica.schema import TableSchema, conform
from replica.schema.virtual_columns import PART, with_part
from replica.sql_engine.engine import connect
from replica.sql_engine.rows import INLINE_INPUT, inline_rows
from replica.state.replicated import TableState
from replica.storage.replacing import latest_rows

_INNER = ".inner_id."


Unused = dict[tuple[str, ...], tuple[Contents, list[str]]]
"""The contents and partition columns of tables that no request has needed, by their UUIDs on all servers."""


def read_tables(cluster: ThrowawayCluster, unused: Unused | None = None) -> Tables:
    """A table that is still as the stored schema left it is read only once for each `unused`."""
    unused, deferred = {} if unused is None else unused, _deferred(cluster)
    known = {name: unused[uuids] for name, uuids in deferred.items() if uuids in unused}
    names: dict[TableName, str] = {}
    contents: dict[str, Contents] = {}
    views: dict[str, str] = {}
    distributed: set[str] = set()
    partition_columns: dict[str, list[str]] = {}
    held: dict[str, dict[str, _Held]] = defaultdict(dict)
    targets: dict[str, str] = {}
    reader, without_effect, keeper_maps = _Reader(), set[str](), set[str]()
    for replica in cluster.urls:
        source = ClusterSource(cluster.servers(replica))
        catalog = cluster.replicas.host(replica).server.views
        without_effect.update(_entities(source), declarations(catalog))
        replaced = replaced_tables(catalog)
        for name, shown, engine, partition_key in _tables(source):
            if engine in DECLARED_ENGINES or (name.database, name.table) in replaced:
                continue
            if engine == "KeeperMap":
                keeper_maps.add(shown)
                continue
            if engine == "Distributed":
                distributed.add(shown)
                if found := catalog.distributed.get((name.database, name.table)):
                    targets[shown] = ".".join(found.target)
                continue
            views[str(name)] = names[name] = shown
            if name in known:
                contents[shown], partition_columns[shown] = known[name]
                continue
            storage, engine = source.describe(name), engine.replace("Shared", "Replicated")
            schema, roles, unmerged, merged_by = storage.schema.stored, Roles(), None, None
            if engine.removeprefix("Replicated") not in ("MergeTree", "Memory", "Join", "Set"):
                state = cluster.replicas.host(replica).server.table(name.database, name.table).state
                created, merged_by = state.definition, state.structure
                keys = f"{created.order_by} {created.partition_by}"
                roles = column_roles(created.merging_mode, created.merging_columns, keys, types_of(schema))
                unmerged = Contents(schema.names, {}, roles)
            table = contents.setdefault(shown, Contents(schema.names, {}, roles, unmerged))
            defaults = {column.name: column.default or "" for column in storage.schema.columns}
            partition_columns[shown] = key_sources(partition_key, defaults)
            copy = replica if engine.startswith("Replicated") else ""
            read, total = reader.read(source, name, storage, roles, merged_by), table.copies.get(copy, Counter())
            is_keyed = engine in ("Join", "Set") and _keeps_one_row(cluster, replica, name)
            table.copies[copy] = total | read.rows if is_keyed else total + read.rows
            if table.unmerged:
                table.unmerged.copies.setdefault(copy, Counter()).update(read.unmerged)
            if not is_keyed:
                held[shown][replica] = read
    for shown, copies in held.items():
        contents[shown] = _whole(cluster, contents[shown], copies)
    for name in deferred.keys() & names.keys():
        unused[deferred[name]] = contents[names[name]], partition_columns[names[name]]
    for shown, target in targets.items():
        for _ in targets:  # it may name another Distributed table
            target = targets.get(target, target)
        views[shown] = views.get(target, target)
    others = (tuple(sorted(each)) for each in (without_effect, keeper_maps))
    return Tables(contents, views, tuple(sorted(distributed)), partition_columns, *others)


def read_definitions(cluster: ThrowawayCluster, first: str = "") -> Iterator[str]:
    """Yield the CREATE statements of all tables, views and functions, beginning on the replica `first`."""
    for replica in sorted(cluster.replicas.running, key=lambda name: name != first):
        servers = cluster.servers(replica)
        with servers.connect(servers.local()) as server:
            for table, column in (("tables", "create_table_query"), ("user_defined_functions", "create_query")):
                yield from server.scan("system", table, [column])[column].to_pylist()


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
    """Add up the shards of a table. Merges combine rows only within a shard, but queries add up totals."""
    first = next(iter(held.values()))
    names = {each.name for each in held.values()}  # the inner table of a view can have a name on each server
    found = [replica_groups(cluster, name, [r for r, each in held.items() if each.name == name]) for name in names]
    groups: Groups = sorted(group for each in found for group in each)
    if "" not in table.copies:
        table = replace(table, read_twice_by=repeating_reader(cluster, first.name, groups))
    else:
        table = replace(table, read_in_part_by=partial_reader(cluster, first.name, groups))
    if table.unmerged and not table.roles.sums:
        order_by = first.storage.clauses["order_by"]
        table = replace(table, scattered_by=scattering_writer(cluster, first.name, table.columns, order_by))
    if len(cluster.topology.shards) == 1 and ("" not in table.copies or len(groups) == len(held)):
        return table
    is_copied = len(groups) < len(held) or "" not in table.copies
    parts = {replica: one_of_each(groups, replica) for replica in (held if is_copied else [""])}
    rows = {replica: sum((held[each].rows for each in servers), Rows()) for replica, servers in parts.items()}
    if not table.unmerged:
        return replace(table, copies=rows)
    unmerged = {r: sum((held[each].unmerged for each in servers), Rows()) for r, servers in parts.items()}
    whole = replace(table, copies=rows, unmerged=replace(table.unmerged, copies=unmerged))

    def merged(replica: str) -> Rows:
        source = Gathered([ClusterSource(cluster.servers(each)) for each in parts[replica]])
        return read_rows(source, first.name, first.storage.schema.stored, table.roles, final=True)

    if len(names) > 1 or sum(bool(held[group[0]].unmerged) for group in groups) < 2:
        return whole
    if table.roles.sums:
        own = next(iter(parts))
        usual = merged(own)
        return replace(whole, copies={r: usual if rows[r] == rows[own] else merged(r) for r in parts})
    if "Replacing" in first.storage.clauses["engine"]:
        return replace(whole, split=max(0, whole.rows.total() - merged(next(iter(parts))).total()))
    return whole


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
        """`merged_by` is the structure of a table that is read with FINAL."""
        schema = storage.schema.stored
        columns = with_part(schema) if merged_by else schema
        with source.servers.connect(source.servers.local()) as server:
            scanned = server.scan(name.database, name.table, list(columns.names))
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
        rows = server.scan("system", "declarations", ["kind", "name"]).to_pylist()
    return [f"{r['kind'].lower()} {r['name']}" for r in rows if r["kind"] != "FUNCTION" and r["name"] != "default"]


def _tables(source: ClusterSource) -> Iterator[tuple[TableName, str, str, str]]:
    with source.servers.connect(source.servers.local()) as server:
        tables = server.scan("system", "tables", ["database", "name", "engine", "uuid", "partition_key"]).to_pylist()
    owners = {f"{_INNER}{each['uuid']}": each["name"] for each in tables}
    for each in tables:
        if each["engine"].endswith(("MergeTree", "Memory", "Distributed", "Join", "Set", "KeeperMap")):
            shown = f"{each['database']}.{owners.get(each['name'], each['name'])}"
            yield TableName(each["database"], each["name"]), shown, each["engine"], each["partition_key"]
