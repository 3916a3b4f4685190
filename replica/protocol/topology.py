"""The shards and replicas of each cluster name: `remote_servers` in ClickHouse's configuration (Cluster.cpp)."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from replica.protocol.configured import Configured

DEFAULT_MACROS = {"cluster": "default", "layer": "01", "shard": "01"}


@dataclass(frozen=True, slots=True)
class Shard:
    """The servers of one shard, by name. With `internal_replication`, a Distributed table writes to only one."""

    replicas: tuple[str, ...]
    weight: int = 1
    internal_replication: bool = True


@dataclass(frozen=True, slots=True)
class Topology:
    """`shards` is the layout of every cluster name that `clusters` lacks. Shards are numbered from 1.

    A user's configuration also gives each server its `macros`, and in `labels` the host that it stands for.
    `configured` has the rest of it.
    """

    shards: tuple[Shard, ...] = ()
    clusters: Mapping[str, tuple[Shard, ...]] = field(default_factory=dict)
    macros: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    configured: Configured = field(default_factory=Configured)

    def record(self) -> dict[str, Any]:
        """Return the form for JSON."""
        record: dict[str, Any] = json.loads(json.dumps(asdict(self)))
        return record

    @classmethod
    def from_record(cls, record: Any) -> Topology:
        """Return the topology whose `asdict` went through JSON. Raises ValueError."""
        try:
            clusters = {name: _layout(each) for name, each in record.get("clusters", {}).items()}
            parsed = {"clusters": clusters, "configured": Configured.from_record(record.get("configured", {}))}
            topology = cls(**{**record, "shards": _layout(record["shards"]), **parsed})
            maps = (topology.labels, *topology.macros.values())
            is_valid = all(isinstance(value, str) for each in maps for value in each.values())
        except (TypeError, KeyError, AttributeError):
            is_valid = False
        if not is_valid:
            raise ValueError('a topology looks like {"shards": [{"replicas": ["r1", "r2"]}, {"replicas": ["r3"]}]}')
        return topology

    @classmethod
    def uniform(cls, shards: int, replicas: int) -> Topology:
        """Return `shards` shards of `replicas` servers each, named r1, r2, … shard by shard."""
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

    def macros_of(self, server: str) -> dict[str, str]:
        """Return a server's configured macros, over the defaults that the configuration leaves in place."""
        defaults = {**DEFAULT_MACROS, "shard": self.shard_of(server)}
        kept = {name: value for name, value in defaults.items() if name not in self.configured.withheld_macros}
        return {**kept, **self.macros.get(server, {})}

    def shard_of(self, server: str) -> str:
        """Return a server's {shard} macro: the configured one, or 01, 02, … Other clusters continue the numbers."""
        if configured := self.macros.get(server, {}).get("shard"):
            return configured
        number, seen = 0, set[str]()
        for shard in (*self.shards, *(shard for layout in self.clusters.values() for shard in layout)):
            number += not seen.issuperset(shard.replicas)
            if server in shard.replicas:
                return f"{number:02}"
            seen.update(shard.replicas)
        return "01"


def _layout(records: Any) -> tuple[Shard, ...]:
    shards = [Shard(**each) for each in records]
    for each in shards:
        has_names = isinstance(each.replicas, list | tuple) and all(isinstance(name, str) for name in each.replicas)
        if not (has_names and each.replicas and type(each.weight) is int and each.weight >= 0):
            raise TypeError
    if not any(each.weight for each in shards):
        raise TypeError
    return tuple(Shard(tuple(each.replicas), each.weight, bool(each.internal_replication)) for each in shards)
