"""The shards and replicas of each cluster name: `remote_servers` in ClickHouse's configuration (Cluster.cpp)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from replica.api.errors import BadArguments


@dataclass(frozen=True, slots=True)
class Shard:
    """The servers of one shard, by name. With `internal_replication`, a Distributed table writes to only one."""

    replicas: tuple[str, ...]
    weight: int = 1
    internal_replication: bool = True


@dataclass(frozen=True, slots=True)
class Topology:
    """`shards` is the layout of every cluster name that `clusters` lacks. Shards are numbered from 1."""

    shards: tuple[Shard, ...] = ()
    clusters: Mapping[str, tuple[Shard, ...]] = field(default_factory=dict)

    @classmethod
    def uniform(cls, shards: int, replicas: int) -> Topology:
        """Return `shards` shards of `replicas` servers each, named r1, r2, … shard by shard. Raises BadArguments."""
        if shards < 1 or replicas < 1:
            raise BadArguments("A cluster needs at least one replica and one shard")
        names = [f"r{number}" for number in range(1, shards * replicas + 1)]
        return cls(tuple(Shard(tuple(names[at : at + replicas])) for at in range(0, len(names), replicas)))

    @classmethod
    def one_shard(cls, names: Sequence[str]) -> Topology:
        return cls((Shard(tuple(names)),))

    @property
    def servers(self) -> tuple[str, ...]:
        """All servers, each once, in the order of `shards` and then of `clusters`."""
        layouts = (self.shards, *self.clusters.values())
        return tuple(dict.fromkeys(name for layout in layouts for shard in layout for name in shard.replicas))

    def layout(self, cluster: str) -> tuple[Shard, ...]:
        """Return the shards of a cluster name whose macros are expanded."""
        return self.clusters.get(cluster, self.shards)

    def shard_of(self, server: str) -> str:
        """Return the default value of a server's {shard} macro: 01, 02, …"""
        return f"{next((n for n, each in enumerate(self.shards, start=1) if server in each.replicas), 1):02}"
