"""The topology that `--shards` and `--replicas` describe, or that a user's ClickHouse configuration does."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from replica.api.errors import BadArguments
from replica.protocol.configured import DEPLOYMENTS
from replica.protocol.macros import ConfiguredNames
from replica.protocol.topology import Topology

MAX_SERVERS = 32
DEFAULT_REPLICAS = 3

ConfigPaths = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]


def chosen_topology(
    replicas: int | None, shards: int | None, config: ConfigPaths = (), names: ConfiguredNames | None = None
) -> Topology:
    """Return the topology for these options, of which None means not given. Raises BadArguments."""
    names = names or ConfiguredNames()
    paths = [Path(config)] if isinstance(config, str | os.PathLike) else [Path(each) for each in config]
    if paths and (replicas is not None or shards is not None):
        raise BadArguments("The configuration decides the shards and replicas: omit either it or their numbers")
    if paths:
        from clickhouse_sim.cluster.config_clusters import configured_topology  # slow to import

        topology = configured_topology(paths, names)
        _require_few(len(topology.servers))
    else:
        replicas, shards = DEFAULT_REPLICAS if replicas is None else replicas, 1 if shards is None else shards
        if shards < 1 or replicas < 1:
            raise BadArguments("A cluster needs at least one replica and one shard")
        if shards > 1:
            _require_few(shards * replicas)
        topology = Topology.uniform(shards, replicas)
    require_own_shard_macro(topology, names)
    return topology


def deployed(topology: Topology, deployment: str) -> Topology:
    """Return the topology with the value of `--deployment`. Raises BadArguments."""
    if deployment not in DEPLOYMENTS:
        raise BadArguments(f"There is no deployment {deployment!r}: use one of {', '.join(DEPLOYMENTS)}")
    if deployment == "cloud" and topology != Topology.one_shard(topology.servers):
        raise BadArguments(
            "ClickHouse Cloud has one shard and no configuration files: set only the number of replicas"
        )
    configured = topology.configured
    if deployment == "operator":  # it always defines {shard}, which the database needs
        configured = replace(
            configured, withheld_macros=tuple(name for name in configured.withheld_macros if name != "shard")
        )
    return replace(topology, configured=replace(configured, deployment=deployment))


def require_own_shard_macro(topology: Topology, names: ConfiguredNames) -> None:
    """With one value of {shard}, all servers would be replicas of each other. Raises BadArguments."""
    if len(topology.shards) > 1 and "{shard}" not in names.macros.get("shard", "{shard}"):
        raise BadArguments("The macro shard must differ between shards: omit it, or use a value such as s{shard}")


def _require_few(servers: int) -> None:
    if servers > MAX_SERVERS:
        raise BadArguments(f"A cluster can have at most {MAX_SERVERS} servers, not {servers}: use fewer")


def with_default_macros_of(known: Topology, given: Topology) -> Topology:
    """Keep the default macros that a cluster directory started with, because its tables may use them."""
    withheld = tuple(name for name in given.configured.withheld_macros if name in known.configured.withheld_macros)
    macros = {server: dict(own) for server, own in given.macros.items()}
    if not known.configured.withheld_macros:
        for server, own in macros.items():
            if main := known.macros.get(server, {}).get("cluster"):
                own.setdefault("cluster", main)
    return replace(given, macros=macros, configured=replace(given.configured, withheld_macros=withheld))


def has_same_servers(given: Topology, known: Topology) -> bool:
    """Return whether stored tables keep their places: the clusters are equal, and no macro is changed or removed."""

    def macros(topology: Topology, server: str) -> dict[str, str]:
        own = {**topology.configured.unconfirmed_macros, **topology.macros.get(server, {})}
        return {**topology.macros_of(server), **own, "shard": topology.shard_of(server)}

    return (given.shards, given.clusters, given.labels) == (known.shards, known.clusters, known.labels) and all(
        macros(known, server).items() <= macros(given, server).items() for server in known.servers
    )
