"""Give the program its addresses, and move the load balancer from one server to the next."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from itertools import zip_longest
from typing import Protocol

from clickhouse_sim.cluster.settings import LOOPBACK
from replica.protocol.topology import Topology


class Balancer(Protocol):
    primary: str  # the server behind CLICKHOUSE_URL
    topology: Topology

    @property
    def running(self) -> Collection[str]: ...


def address_variables(
    topology: Topology, port: int, native_port: int, urls: Mapping[str, str], native_ports: Mapping[str, int]
) -> dict[str, str]:
    """Take the ports of the load balancer, and the addresses of each server."""
    no_proxy = ",".join(filter(None, (os.environ.get("no_proxy") or os.environ.get("NO_PROXY"), LOOPBACK)))
    return {
        "CLICKHOUSE_URL": f"http://{LOOPBACK}:{port}",
        "CLICKHOUSE_HOST": LOOPBACK,
        "CLICKHOUSE_PORT": str(port),
        "CLICKHOUSE_URLS": ",".join(urls.values()),
        "CLICKHOUSE_SHARD_URLS": ";".join(",".join(urls[name] for name in s.replicas) for s in topology.shards),
        "CLICKHOUSE_NATIVE_PORT": str(native_port),
        "CLICKHOUSE_NATIVE_PORTS": ",".join(map(str, native_ports.values())),
        "no_proxy": no_proxy,
        "NO_PROXY": no_proxy,
    }


def ports_in(variables: Mapping[str, str]) -> set[int]:
    """Return every port of `address_variables`."""
    names = ("CLICKHOUSE_URL", "CLICKHOUSE_URLS", "CLICKHOUSE_NATIVE_PORT", "CLICKHOUSE_NATIVE_PORTS")
    addresses = (address for name in names for address in variables.get(name, "").split(","))
    return {int(port) for address in addresses if (port := address.rpartition(":")[2]).isdigit()}


def move_on(replicas: Balancer, routing: str) -> None:
    """Choose the next running server. It is in another shard if possible, where a retry is not deduplicated."""
    shards = [each.replicas for each in replicas.topology.shards]
    if routing == "failover-in-shard":
        shards = [each for each in shards if replicas.primary in each]
    order = [name for names in zip_longest(*shards) for name in names if name]
    at = order.index(replicas.primary) + 1 if replicas.primary in order else 0
    replicas.primary = next((name for name in order[at:] + order[:at] if name in replicas.running), replicas.primary)
