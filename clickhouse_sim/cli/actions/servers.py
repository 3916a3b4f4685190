"""The replicas of a cluster folder, as the dispatcher sees them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial

from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.sql.query.mirror.server_zone import use_server_zone
from clickhouse_sim.sql.servers import Member, Replica
from replica.protocol.configured import Configured


def adopt_configuration(folder: ClusterFolder) -> Configured:
    """Return what `--config` has set, and take the servers' time zone, because a client evaluates statements too."""
    configured = folder.settings().topology.configured if folder.has_cluster() else Configured()
    use_server_zone(configured.time_zone)
    return configured


class FlightServers:
    """Implements `Servers` for one statement. The local server is `replica`, or else the first running one.

    Raises UnknownMember and ClusterUnreachable.
    """

    def __init__(self, cluster: Cluster, replica: str | None) -> None:
        self._cluster = cluster
        name, address = cluster.chosen_replica(replica)
        self._topology = cluster.folder.settings().topology
        self._local = self._member(name, address)
        self._clients: dict[str, EndpointClient] = {}

    def local(self) -> Member:
        return self._local

    def members(self) -> Sequence[Member]:
        running = {**self._cluster.living_replicas(), self._local.name: self._local.address}
        return [self._member(name, running.get(name, "")) for name in self._topology.servers]

    def _member(self, name: str, address: str) -> Member:
        return Member(name, address, self._topology.shard_of(name), partial(self._cluster.native_address, name))

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        if member.address not in self._clients:
            self._clients[member.address] = EndpointClient(member.address, name=member.name)
        return nullcontext(self._clients[member.address])

    def close(self) -> None:
        for client in self._clients.values():
            client.close()
