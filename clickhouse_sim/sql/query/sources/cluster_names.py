"""Keep ON CLUSTER and system.clusters consistent, since tools choose a table's engine by counting replicas there."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from clickhouse_sim.sql.servers import Replica, Servers
from replica.api.commands import Command, CreateTable, CreateView, DescribeCluster, Engine, UseCluster
from replica.api.errors import ClusterDoesntExist
from replica.protocol.macros import as_engine_argument
from replica.protocol.topology import Shard


def cluster_shards(name: str, servers: Servers) -> list[Shard]:
    """Return the shards of a cluster name as the local server knows them. Raises BadArguments for a bad macro."""
    with servers.connect(servers.local()) as replica, as_engine_argument():
        return described_shards(replica.execute(DescribeCluster(name))[0], servers)


def described_shards(row: Mapping[str, Any], servers: Servers) -> list[Shard]:
    """Return the shards in a row of `DescribeCluster`. Without a topology, all servers form one shard."""
    shards = [Shard(**{**each, "replicas": tuple(each["replicas"])}) for each in row.get("shards", ())]
    return shards or [Shard(tuple(each.name for each in servers.members()))]


def use_cluster(name: str, servers: Servers) -> str:
    """List the name on all running servers. Return it, expanded, if a client has not found it there, or else ""."""

    local = servers.local()
    with servers.connect(local) as replica:
        rows = replica.execute(UseCluster(name))
    if not rows[0]["is_declared"]:
        for member in servers.members():
            if member.address and member.name != local.name:
                with servers.connect(member) as replica:
                    rows += replica.execute(UseCluster(rows[0]["name"]))
    return str(rows[0]["name"]) if any(row["was_missed"] for row in rows) else ""


def require_replicated(command: Command, missed_cluster: str) -> None:
    """Refuse a non-replicated table on a cluster that a client has not found, and so may take for one server."""
    table = command.inner if isinstance(command, CreateView) else command
    if missed_cluster and isinstance(table, CreateTable) and table.engine is Engine.MERGE_TREE:
        raise ClusterDoesntExist(
            f"Cluster {missed_cluster!r} was not in system.clusters when a client last read it, which may be why "
            "this table has a non-replicated engine. Declare the cluster "
            f"with --cluster {missed_cluster} (in Python, clusters=[{missed_cluster!r}])"
        )


def check_cluster(name: str, server: Replica) -> None:
    """Raise CLUSTER_DOESNT_EXIST if the configuration has clusters, and this name is not declared."""
    cluster = server.execute(DescribeCluster(name))[0]
    if cluster.get("is_unconfigured"):
        raise ClusterDoesntExist(
            f"Requested cluster {cluster['name']!r} not found: add it to remote_servers in the configuration, or "
            f"declare it with --cluster {cluster['name']}"
        )
