"""Find the servers that hold the same rows of a table, and read a sharded table as one."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import pyarrow as pa

from clickhouse_sim.sql.query.mirror.objects import Parts
from clickhouse_sim.sql.query.sources.sources import ClusterSource, Storage, parts_in
from clickhouse_sim.sql.servers import Member, Servers
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.reading.column_roles import mentions
from replica.cluster.distributed.table import DistributedTable
from replica.replication.state.replicated import TableState
from replica.schema import TableSchema
from replica.schema.virtual_columns import with_part
from replica.server.engines.views import Name
from replica.server.service.server import Server

Groups = list[list[str]]


def replica_groups(cluster: ThrowawayCluster, name: TableName, holders: Sequence[str]) -> Groups:
    """Divide the servers that have a table into groups that must have equal rows. The table is the groups' sum.

    Replicated tables belong together if they are in one shard or share a ZooKeeper path. Other tables do if a
    Distributed table without `internal_replication` writes to each of them.
    """
    servers = {each: cluster.replicas.host(each).server for each in holders}
    groups: list[tuple[set[object], set[str]]] = []
    for holder, server in servers.items():
        ties, members = set(_copied_among(server, (name.database, name.table), holder)), {holder}
        for table in server.stored_tables():
            if isinstance(table, TableState) and table.full_name == f"{name.database}.{name.table}":
                ties |= {table.znodes.table.root, ("shard", cluster.topology.shard_of(holder))}
        for group in [each for each in groups if each[0] & ties]:
            groups.remove(group)
            ties, members = ties | group[0], members | group[1]
        groups.append((ties, members))
    found = [sorted(members, key=holders.index) for _, members in groups]
    return sorted(found, key=lambda each: holders.index(each[0]))


def _copied_among(server: Server, name: Name, holder: str) -> list[object]:
    """Return the server's shards in which each replica gets its own insert, also through materialized views."""
    found: list[object] = []
    for table in server.views.distributed.values():
        shards = [each.replicas for each in table.layout if not each.internal_replication and holder in each.replicas]
        written = [table.target] if shards else []
        for source in written:
            targets = ((view.target_database, view.target_table) for view in server.views.fed_by(source))
            written += [each for each in targets if each not in written]
        if name in written:
            found += shards
    return found


def repeating_reader(cluster: ThrowawayCluster, name: TableName, groups: Groups) -> str:
    """Return a Distributed table of which two shards replicate each other, so that it reads their rows twice."""
    for table in _readers(cluster, name):
        for group in groups:
            if sum(not set(group).isdisjoint(each.replicas) for each in table.layout) > 1:
                return table.full_name
    return ""


def partial_reader(cluster: ThrowawayCluster, name: TableName, groups: Groups) -> str:
    """Return a Distributed table with a shard whose servers have different rows. It reads only one of them."""
    if len(cluster.topology.shards) <= 1:
        return ""
    for table in _readers(cluster, name):
        for shard in table.layout:
            if sum(not set(each).isdisjoint(shard.replicas) for each in groups) > 1:
                return table.full_name
    return ""


def scattering_writer(cluster: ThrowawayCluster, name: TableName, columns: Sequence[str], order_by: str) -> str:
    """Return a Distributed table with several shards whose key has a column that `order_by` lacks."""
    others = [each for each in columns if not mentions(order_by, each)]
    tables = (each for each in _readers(cluster, name) if len(each.layout) > 1)
    return next((t.full_name for t in tables if any(mentions(t.engine.sharding_key, each) for each in others)), "")


def _readers(cluster: ThrowawayCluster, name: TableName) -> list[DistributedTable]:
    tables = (each for host in cluster.replicas.running.values() for each in host.server.views.distributed.values())
    return [each for each in tables if each.target == (name.database, name.table)]


def one_of_each(groups: Groups, replica: str) -> list[str]:
    """Return the servers whose rows add up to the table, with this replica for its own group."""
    return [replica if replica in group else group[0] for group in groups]


@dataclass(frozen=True, slots=True)
class Gathered:
    """A source in which a table has the parts of several servers, so that FINAL combines all of them."""

    sources: Sequence[ClusterSource]

    @property
    def servers(self) -> Servers:
        return self.sources[0].servers

    def describe(self, name: TableName) -> Storage:
        return self.sources[0].describe(name)

    def scan(self, name: TableName, columns: TableSchema, paths: Sequence[str], member: Member | None) -> pa.Table:
        return pa.concat_tables(each.scan(name, columns, paths, member) for each in self.sources)

    def parts(self, name: TableName, columns: TableSchema) -> Parts:
        return parts_in([each.scan(name, with_part(columns), (), None) for each in self.sources], columns)
