"""The topology of a user's ClickHouse configuration: its `remote_servers` (Cluster.cpp), macros and settings.

Hosts in a configuration are labels. Each becomes a server named r1, r2, …, and none is contacted.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any
from xml.etree.ElementTree import Element

from clickhouse_sim.cluster.config_files import children_of, text_at, text_of
from clickhouse_sim.cluster.config_macros import Described, match_servers, namesakes, spread_macros
from clickhouse_sim.cluster.config_settings import read_configured
from clickhouse_sim.cluster.config_sources import ServerFiles, server_files
from replica.api.errors import BadArguments
from replica.protocol.configured import Configured
from replica.protocol.macros import ConfiguredNames
from replica.protocol.topology import Shard, Topology

_LOOPBACK = re.compile(r"localhost|127\.[0-9.]+|::1")
_BOOLEANS = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)
_OF_CONNECTION = ("user", "password", "secure", "compression", "bind_host", "quota_key", "proto_caps")
_OF_REPLICA = ("host", "port", "priority", "default_database", *_OF_CONNECTION)
_OF_SHARD = ("weight", "internal_replication", "name")


def configured_topology(paths: Sequence[Path], names: ConfiguredNames) -> Topology:
    """Raises BadArguments."""
    try:
        return _read_topology(paths, names)
    except RecursionError:
        raise BadArguments("The configuration is nested too deeply: check its elements and profiles") from None


def _read_topology(paths: Sequence[Path], names: ConfiguredNames) -> Topology:
    servers = server_files(paths)
    described = [_described(files) for files in servers]
    clusters = [_clusters(files.server) for files in servers]
    if not any(clusters):
        raise BadArguments(
            f"{', '.join(map(str, paths))} has no cluster in remote_servers: add the file that has one, or use the "
            "options for shards, replicas and macros instead"
        )
    named = sorted({server.macros.get("cluster", "") for server in described})
    main, topology = _topology(clusters, [names.macros.get("cluster", ""), *names.clusters, *named])
    unconfirmed: dict[str, str] = {}
    alike: dict[str, str] = {}
    if len(servers) > 1:
        own = {name: description.macros for name, description in match_servers(topology, described).items()}
        alike = namesakes(topology, own)
        withheld: tuple[str, ...] = ("cluster", "layer", "shard")
    else:
        common, unconfirmed = spread_macros(topology, described[0].macros, servers[0].shared_macros)
        own = dict.fromkeys(topology.servers, common)
        withheld = ("cluster", "layer") if described[0].macros else ()
    macros = {
        name: {
            **({} if withheld else {"cluster": main}),
            **{macro: value for macro, value in own[name].items() if macro != "replica" and value},
        }
        for name in topology.servers
    }
    for of_server in (*macros.values(), unconfirmed):
        ConfiguredNames(tuple(topology.clusters), of_server)
    configured = replace(
        _common_settings(servers), unconfirmed_macros=unconfirmed, withheld_macros=withheld, namesakes=alike
    )
    return replace(topology, macros=macros, configured=configured)


def _described(files: ServerFiles) -> Described:
    host, name, port = (
        (files.server.findtext(tag) or "").strip() for tag in ("interserver_http_host", "display_name", "tcp_port")
    )
    return Described(files.title, files.macros, (host, name), port)


def _common_settings(servers: Sequence[ServerFiles]) -> Configured:
    complete = [files for files in servers if not files.is_partial] or servers[:1]
    first, *others = (read_configured(files.server, files.users) for files in complete)
    for files, other in zip(complete[1:], others, strict=True):
        if other != first:
            raise BadArguments(
                f"The servers of {complete[0].title} and {files.title} differ in "
                f"{_difference(asdict(first), asdict(other))}, which is not supported: give them the same value"
            )
    return first


def _difference(first: Mapping[str, Any], second: Mapping[str, Any]) -> str:
    name = next(key for key in (*first, *second) if first.get(key) != second.get(key))
    inner = [settings.get(name, {}) for settings in (first, second)]
    return (
        _difference(*inner)
        if all(isinstance(value, dict) for value in inner)
        else name.replace("time_zone", "timezone")
    )


def _clusters(server: Element) -> dict[str, Element]:
    found: dict[str, Element] = {}
    for element in (cluster for section in server.findall("remote_servers") for cluster in children_of(section)):
        if element.tag in found:
            raise BadArguments(
                f"The cluster {element.tag} appears twice. In YAML, put the list of shards under the key shard"
            )
        if children_of(element):
            found[element.tag] = element
    return found


def _topology(clusters: Sequence[Mapping[str, Element]], preferred: Sequence[str]) -> tuple[str, Topology]:
    """Return the name of the main cluster and the topology, given the clusters that each server knows."""
    listed = [cluster for of_server in clusters for cluster in of_server.values()]
    remote = [cluster for cluster in listed if not _is_local(cluster)]
    if not any(cluster.tag in preferred and _is_local(cluster) for cluster in listed):
        listed = remote or listed  # the others are the examples in ClickHouse's own config.xml
    layouts: dict[str, tuple[Shard, ...]] = {}
    for element in listed:
        if layouts.setdefault(element.tag, shards := _shards(element)) != shards:
            raise BadArguments(f"The servers' files describe the cluster {element.tag} differently: make them agree")
    largest = max(remote or listed, key=lambda cluster: len(_hosts(layouts[cluster.tag]))).tag
    main = next((name for name in preferred if name in layouts), largest)
    labels = _hosts([*layouts[main], *(shard for layout in layouts.values() for shard in layout)])
    server = {label: f"r{number}" for number, label in enumerate(labels, start=1)}
    named = {
        name: tuple(replace(shard, replicas=tuple(server[label] for label in shard.replicas)) for shard in layout)
        for name, layout in layouts.items()
    }
    return main, Topology(named[main], named, labels={name: label for label, name in server.items()})


def _is_local(cluster: Element) -> bool:
    hosts = [(host.text or "").strip() for host in cluster.iter("host")]
    return bool(hosts) and all(map(_LOOPBACK.fullmatch, hosts))


def _hosts(layout: Sequence[Shard]) -> list[str]:
    return list(dict.fromkeys(label for shard in layout for label in shard.replicas))


def _shards(cluster: Element) -> tuple[Shard, ...]:
    """Return the shards of an element of remote_servers, with `host:port` for each replica."""
    shards: list[Shard] = []
    for element in children_of(cluster):
        if element.tag.startswith(("shard", "node")):
            shards.append(_shard(element, f"shard {len(shards) + 1} of the cluster {cluster.tag}"))
        elif element.tag == "discovery":
            raise BadArguments(f"The cluster {cluster.tag} uses discovery, which is not supported: list its shards")
        elif element.tag != "secret" and not (
            element.tag == "allow_distributed_ddl_queries" and _BOOLEANS.get(text_of(element).lower())
        ):
            raise BadArguments(f"<{element.tag}> in the cluster {cluster.tag} is not supported: remove it")
    if not any(shard.weight for shard in shards):
        raise BadArguments(f"The cluster {cluster.tag} needs a shard with a weight above 0")
    return tuple(shards)


def _shard(element: Element, where: str) -> Shard:
    is_node = element.tag.startswith("node")
    replicas = [element] if is_node else [child for child in children_of(element) if child.tag.startswith("replica")]
    weight, replicates = text_at(element, "weight", "1"), text_at(element, "internal_replication", "false").lower()
    if not re.fullmatch("[0-9]{1,6}", weight) or replicates not in _BOOLEANS:
        raise BadArguments(f"In {where}, weight must be from 0 to 999999, and internal_replication true or false")
    if not replicas or not all(text_at(replica, "host") for replica in replicas):
        raise BadArguments(f"The {where} needs at least one replica, each with a host")
    for setting in (child for parent in (element, *replicas) for child in children_of(parent)):
        if setting not in replicas and setting.tag not in (*_OF_SHARD, *_OF_REPLICA):
            raise BadArguments(f"<{setting.tag}> in {where} is not supported: remove it")
    if any(text_at(replica, "default_database") for replica in replicas):
        raise BadArguments(f"default_database in {where} is not supported: give each shard its own servers")
    if len({text_at(replica, "priority", "1") for replica in replicas}) > 1:
        raise BadArguments(f"Different priorities in {where} are not supported: remove them")
    labels = tuple(f"{text_at(replica, 'host')}:{text_at(replica, 'port', '9000')}" for replica in replicas)
    return Shard(labels, int(weight), _BOOLEANS[replicates])
