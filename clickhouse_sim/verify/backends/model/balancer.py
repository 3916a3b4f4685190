"""The order in which the load balancer behind CLICKHOUSE_URL uses the servers."""

from __future__ import annotations

from itertools import zip_longest

from clickhouse_sim.testing.replica_set import ReplicaSet


def move_on(replicas: ReplicaSet, routing: str) -> None:
    """Choose the next running server. It is in another shard if possible, where a retry is not deduplicated."""
    shards = [each.replicas for each in replicas.topology.shards]
    if routing == "failover-in-shard":
        shards = [each for each in shards if replicas.primary in each]
    order = [name for names in zip_longest(*shards) for name in names if name]
    at = order.index(replicas.primary) + 1 if replicas.primary in order else 0
    replicas.primary = next((name for name in order[at:] + order[:at] if name in replicas.running), replicas.primary)
