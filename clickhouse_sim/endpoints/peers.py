"""Find the servers of a cluster. A Flight address is empty for one that is down."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.elsewhere_runtime import accepts_connections
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder, link_between
from replica.api.commands import DescribeCluster
from replica.api.errors import ClickHouseError, NetworkError


def peers_in_folder(root: Path, own_name: str) -> dict[str, str]:
    """Read a cluster folder. A server that is paused or partitioned from this one is down. Raises NetworkError."""
    folder = ClusterFolder(root)
    try:
        names, running, cuts = folder.settings().replica_names, Cluster(folder).living_replicas(), folder.cuts()
    except ClusterError as problem:
        raise NetworkError(f"Cannot list the servers of the cluster: {problem}") from None
    return {name: "" if link_between(own_name, name) in cuts else running.get(name, "") for name in names}


def native_in_folder(root: Path, name: str, address: str) -> str:
    """Return the native address of a server of a cluster folder. Raises NetworkError."""
    try:
        return Cluster(ClusterFolder(root)).native_address(name)
    except ClusterError as problem:
        raise NetworkError(f"Cannot find the address of {name}: {problem}") from None


def asked_native(name: str, address: str) -> str:
    """Ask a server for its native port, and return it with the host of its Flight address; empty if it is down."""
    if not address:
        return ""
    try:
        with EndpointClient(address) as client:
            port = client.execute(DescribeCluster("default"))[0].get("native_port")
    except ClickHouseError:
        return ""
    return f"{address.rpartition(':')[0]}:{port}" if port else ""


def listed_peers(addresses: Mapping[str, str]) -> dict[str, str]:
    """Check which of the configured addresses accept a connection."""
    with ThreadPoolExecutor(len(addresses) or 1) as threads:
        reached = threads.map(lambda address: address if accepts_connections(address) else "", addresses.values())
        return dict(zip(addresses, reached, strict=True))
