"""The topology that `--shards` and `--replicas` describe, or that a user's ClickHouse configuration does.

Hosts in a configuration are labels. Each becomes a server named r1, r2, …, and none is contacted.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from xml.etree.ElementTree import Element

from replica.api.errors import BadArguments
from replica.protocol.macros import ConfiguredNames
from replica.protocol.topology import Shard, Topology

MAX_SERVERS = 32
DEFAULT_REPLICAS = 3

_LOOPBACK = re.compile(r"(localhost|127\.[0-9.]+|::1):[0-9]+")
_BOOLEANS = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(("false", "no", "off", "0"), False)

Layouts = dict[str, tuple[Shard, ...]]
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
        topology = _configured(paths, names)
    else:
        replicas, shards = DEFAULT_REPLICAS if replicas is None else replicas, 1 if shards is None else shards
        if shards < 1 or replicas < 1:
            raise BadArguments("A cluster needs at least one replica and one shard")
        if shards > 1:
            _require_few(shards * replicas)
        topology = Topology.uniform(shards, replicas)
    require_own_shard_macro(topology, names)
    return topology


def require_own_shard_macro(topology: Topology, names: ConfiguredNames) -> None:
    """With one value of {shard}, all servers would be replicas of each other. Raises BadArguments."""
    if len(topology.shards) > 1 and "{shard}" not in names.macros.get("shard", "{shard}"):
        raise BadArguments("The macro shard must differ between shards: omit it, or use a value such as s{shard}")


def _require_few(servers: int) -> None:
    if servers > MAX_SERVERS:
        raise BadArguments(f"A cluster can have at most {MAX_SERVERS} servers, not {servers}: use fewer")


def _configured(paths: Sequence[Path], names: ConfiguredNames) -> Topology:
    from clickhouse_sim.cluster import config_files  # PyYAML is slow to import

    trees = [config_files.read_tree(each) for each in config_files.configuration_files(paths)]
    sources = [text for tree in trees if (text := _text(tree, "include_from"))]
    has_includes = sources and any("incl" in each.attrib for tree in trees for each in _sections(tree))
    includes = config_files.read_tree(Path(sources[-1])) if has_includes else Element("")
    merged, macro_sets = Element("clickhouse"), []
    for tree in trees:
        tree[:] = [*tree.findall("remote_servers"), *tree.findall("macros")]
        try:
            config_files.substitute(tree, includes)
            macro_sets.append({each.tag: (each.text or "").strip() for each in tree.findall("macros/*")})
            config_files.merge(merged, tree)
        except RecursionError:
            raise BadArguments("The configuration is nested too deeply: check remote_servers and macros") from None
    layouts = {each.tag: _shards(each) for each in merged.findall("remote_servers/*") if len(each)}
    for name in layouts:
        if sum(each.tag == name for each in merged.findall("remote_servers/*")) > 1:
            raise BadArguments(
                f"The cluster {name} appears twice. In YAML, put the list of shards under the key shard"
            )
    if not layouts:
        raise BadArguments(
            f"{', '.join(map(str, paths))} has no cluster in remote_servers: add the file that has one, or use the "
            "options for shards, replicas and macros instead"
        )
    kept = {each.tag for each in merged.findall("macros/*")}
    return _topology(layouts, [{n: v for n, v in each.items() if v and n in kept} for each in macro_sets], names)


def _sections(tree: Element) -> list[Element]:
    return [each for section in tree if section.tag in ("remote_servers", "macros") for each in section.iter()]


def _text(element: Element, tag: str, default: str = "") -> str:
    return (element.findtext(tag) or "").strip() or default


def _shards(cluster: Element) -> tuple[Shard, ...]:
    """Return the shards of an element of remote_servers, with `host:port` for each replica."""
    shards: list[Shard] = []
    for element in cluster:
        where = f"shard {len(shards) + 1} of the cluster {cluster.tag}"
        if element.tag == "discovery":
            raise BadArguments(f"The cluster {cluster.tag} uses discovery, which is not supported: list its shards")
        if not element.tag.startswith(("shard", "node")):
            continue
        is_node = element.tag.startswith("node")
        replicas = [element] if is_node else [each for each in element if each.tag.startswith("replica")]
        weight, replicates = _text(element, "weight", "1"), _text(element, "internal_replication", "false").lower()
        if not re.fullmatch("[0-9]{1,6}", weight) or replicates not in _BOOLEANS:
            raise BadArguments(f"In {where}, weight must be from 0 to 999999, and internal_replication true or false")
        if not replicas or not all(_text(each, "host") for each in replicas):
            raise BadArguments(f"The {where} needs at least one replica, each with a host")
        if any(_text(each, "default_database") for each in replicas):
            raise BadArguments(f"default_database in {where} is not supported: give each shard its own servers")
        if len({_text(each, "priority", "1") for each in replicas}) > 1:
            raise BadArguments(f"Different priorities in {where} are not supported: remove them")
        labels = tuple(f"{_text(each, 'host')}:{_text(each, 'port', '9000')}" for each in replicas)
        shards.append(Shard(labels, int(weight), _BOOLEANS[replicates]))
    if not any(each.weight for each in shards):
        raise BadArguments(f"The cluster {cluster.tag} needs a shard with a weight above 0")
    return tuple(shards)


def _hosts(layout: Sequence[Shard]) -> list[str]:
    return list(dict.fromkeys(label for shard in layout for label in shard.replicas))


def _topology(layouts: Layouts, macro_sets: list[dict[str, str]], names: ConfiguredNames) -> Topology:
    shared = {name: value for each in macro_sets for name, value in each.items()}
    preferred = [names.macros.get("cluster"), *names.clusters, shared.get("cluster")]
    remote = {name: each for name, each in layouts.items() if not all(map(_LOOPBACK.fullmatch, _hosts(each)))}
    largest = max(remote or layouts, key=lambda name: len(_hosts(layouts[name])))
    main = next((name for name in preferred if name in layouts), largest)
    if main in remote:  # the others are the examples in ClickHouse's own config.xml
        layouts = {name: each for name, each in layouts.items() if name in remote or name in preferred}
    labels = _hosts([*layouts[main], *(shard for each in layouts.values() for shard in each)])
    _require_few(len(labels))
    server = {label: f"r{number}" for number, label in enumerate(labels, start=1)}
    clusters = {
        name: tuple(replace(shard, replicas=tuple(server[each] for each in shard.replicas)) for shard in layout)
        for name, layout in layouts.items()
    }
    topology = Topology(clusters[main], clusters, labels={name: label for label, name in server.items()})
    macros = _macros(topology, macro_sets, {"cluster": main})
    for each in macros.values():
        ConfiguredNames(tuple(clusters), each)
    return replace(topology, macros=macros)


def _macros(topology: Topology, sets: list[dict[str, str]], defaults: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Return each server's macros. A file with the macro `replica` describes one server."""
    own = {each["replica"]: each for each in sets if "replica" in each}
    shared = {**defaults, **{name: value for each in sets for name, value in each.items()}}
    if len(own) > 1:
        common = {**defaults, **{n: value for each in sets if "replica" not in each for n, value in each.items()}}
        found = {name: {**common, **each} for name, each in _by_server(topology, sets).items()}
    else:
        # Such a macro probably differs between servers. A guess could make two shards replicas of each other.
        differing = ["shard"] * (len(set(map(topology.shard_of, topology.servers))) > 1)
        differing += ["replica", "host", "node", "server"] * (len(topology.servers) > 1)
        common = {
            name: value for name, value in shared.items() if not any(each in name.lower() for each in differing)
        }
        found = dict.fromkeys(topology.servers, common)
    return {
        name: {macro: value for macro, value in each.items() if macro != "replica"} for name, each in found.items()
    }


def _by_server(topology: Topology, sets: list[dict[str, str]]) -> dict[str, dict[str, str]]:
    """Match the files to the servers by {replica}, if that is each one's host, and otherwise in order."""
    own = [each for each in sets if "replica" in each]
    if len(own) != len(topology.servers):
        raise BadArguments(
            f"{len(own)} files define the macro replica, but the clusters have {len(topology.servers)} servers: "
            "give the macros of one server or of all"
        )
    hosts = {name: label.rpartition(":")[0] for name, label in topology.labels.items()}
    matched = {
        name: each for name, host in hosts.items() for each in own if each["replica"] in (host, host.split(".")[0])
    }
    is_complete = len({each["replica"] for each in matched.values()}) == len(own)
    return matched if is_complete else dict(zip(topology.servers, own, strict=True))
