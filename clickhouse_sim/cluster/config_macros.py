"""Decide which server gets which macros of a user's configuration. The order of the files never decides."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

from replica.api.errors import BadArguments
from replica.protocol.topology import Topology

Macros = Mapping[str, str]


@dataclass(frozen=True, slots=True, eq=False)
class Described:
    """One server as its own files describe it. `hosts` and `port` are the address in those files."""

    title: str
    macros: Macros
    hosts: tuple[str, ...] = ()
    port: str = ""

    @property
    def names(self) -> set[str]:
        return {name.lower() for name in (*self.hosts, *self.macros.values()) if name}


def spread_macros(
    topology: Topology, macros: Macros, shared: frozenset[str]
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the macros of every server and the unconfirmed ones, given those of at most one server.

    `shared` names the macros from files that describe no particular server.
    """
    given = {name: value for name, value in macros.items() if name != "replica" and value}
    if len(set(map(topology.shard_of, topology.servers))) > 1:
        given.pop("shard", None)  # the servers get 01, 02, …
    if len(topology.servers) == 1:
        return given, {}
    members = {
        name: {server for shard in shards for server in shard.replicas} for name, shards in topology.clusters.items()
    }
    main = {server for shard in topology.shards for server in shard.replicas}
    # A macro that names a cluster of only some servers names another one on the rest.
    given = {name: value for name, value in given.items() if name in shared or members.get(value, main) >= main}
    certain = {name for name, value in given.items() if name in ("shard", "cluster") or value in members}
    visible = {name: value for name, value in given.items() if name in certain | shared | {"layer"}}
    return visible, {name: value for name, value in given.items() if name not in certain}


def match_servers(topology: Topology, described: Sequence[Described]) -> dict[str, Described]:
    """Return the description of each server. Raises BadArguments if the files do not determine it."""
    if len(described) != len(topology.servers):
        raise BadArguments(
            f"{len(described)} files have the macros of a server, but the clusters have {len(topology.servers)} "
            "servers: give the macros of one server or of all"
        )
    matched = _by_name(topology, described)
    servers = [name for name in topology.servers if name not in matched]
    left = [description for description in described if description not in matched.values()]
    if len(left) <= 1:
        return matched | dict(zip(servers, left, strict=True))
    for guess in (_by_number(topology, servers, left), _by_shard(topology, servers, left, matched)):
        if guess and _agrees_with_shards(topology, matched | guess):
            return matched | guess
    hosts = ", ".join(topology.labels[name] for name in servers)
    titles = ", ".join(description.title for description in left)
    raise BadArguments(
        f"Cannot determine which of {hosts} has the macros in {titles}: add to each file "
        "<interserver_http_host> with its host from remote_servers, and <tcp_port> if servers share a host"
    )


def namesakes(topology: Topology, macros: Mapping[str, Macros]) -> dict[str, str]:
    """Return `Configured.namesakes`. Raises BadArguments for two servers with equal macros."""
    found: dict[str, str] = {}
    for first, second in combinations([name for shard in topology.shards for name in shard.replicas], 2):
        own, other = macros[first], macros[second]
        if not (replica := own.get("replica")):
            continue
        if own == other:
            raise BadArguments(
                f"{topology.labels[first]} and {topology.labels[second]} have the same macros, so the second to "
                f"create a table gets REPLICA_ALREADY_EXISTS for {replica}: give each its own <replica>"
            )
        if other.get("replica") == replica:
            found |= dict.fromkeys((first, second), replica)
    return found


def _by_name(topology: Topology, described: Sequence[Described]) -> dict[str, Described]:
    """Match a server and a file that name only each other. Servers on one host differ by their ports."""
    counts = Counter(name for description in described for name in description.names)
    addresses = {server: label.lower().rpartition(":") for server, label in topology.labels.items()}
    hosts, ports = (Counter(address[at] for address in addresses.values()) for at in (0, 2))
    pairs = []
    for server, (host, _, port) in addresses.items():
        for file in described:
            names = [name for name in file.names if _is_same_host(host, name)]
            if hosts[host] == 1:
                is_own = any(counts[name] == 1 for name in names)
            else:
                is_own = file.port == port and (ports[port] == 1 or bool(names))
            if is_own or f"{host}:{port}" in file.names:
                pairs.append((server, file))
    servers, files = Counter(server for server, _ in pairs), Counter(description for _, description in pairs)
    return {server: file for server, file in pairs if servers[server] == files[file] == 1}


def _is_same_host(host: str, name: str) -> bool:
    """A name may be given with or without its domain. A number is not the beginning of an IP address."""
    return host == name or (not name.isdecimal() and (host.startswith(f"{name}.") or name.startswith(f"{host}.")))


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"[0-9]{1,9}", text)))


def _by_number(topology: Topology, servers: Sequence[str], left: Sequence[Described]) -> dict[str, Described]:
    """Match the replica `rep2` to the host `node-02`."""
    files = {_numbers(file.macros.get("replica", "")): file for file in left}
    hosts = {_numbers(topology.labels[name].rpartition(":")[0].split(".")[0]): name for name in servers}
    is_complete = len(files) == len(left) and files.keys() == hosts.keys()
    return {name: files[numbers] for numbers, name in hosts.items()} if is_complete else {}


def _by_shard(
    topology: Topology, servers: Sequence[str], left: Sequence[Described], matched: Mapping[str, Described]
) -> dict[str, Described]:
    """Give each shard the files with its {shard}, if it does not matter which of its replicas gets which."""
    everyone = [*matched.values(), *left]
    values = Counter(description.macros.get("shard", "") for description in everyone)
    found: dict[str, Described] = {}
    for number, shard in enumerate(topology.shards, start=1):
        taken = {description.macros.get("shard", "") for description in matched.values()}
        fitting = [value for value, count in values.items() if count == len(shard.replicas) and value not in taken]
        known = {matched[name].macros.get("shard", "") for name in shard.replicas if name in matched}
        first = min(map(_numbers, values))
        numbered = [value for value in fitting if _numbers(value) == (number - (first == (0,)),)]
        chosen = list(known) or (fitting if len(fitting) == 1 else numbered)
        files = [file for file in left if [file.macros.get("shard", "")] == chosen]
        names = [name for name in shard.replicas if name in servers]
        if len(files) != len(names) or not _are_interchangeable(files, everyone, topology):
            return {}
        found |= dict(zip(names, sorted(files, key=lambda file: sorted(file.macros.items())), strict=True))
    return found if len(set(found.values())) == len(left) else {}


def _are_interchangeable(files: Sequence[Described], everyone: Sequence[Described], topology: Topology) -> bool:
    """They may differ only in macros that are unique to a server, and so group it with no other."""
    for name in {name for file in files for name in file.macros} - {"replica"}:
        if len(values := {file.macros.get(name) for file in files}) > 1:
            is_unique = len({description.macros.get(name) for description in everyone}) == len(everyone)
            if not is_unique or not values.isdisjoint(topology.clusters):
                return False
    return True


def _agrees_with_shards(topology: Topology, found: Mapping[str, Described]) -> bool:
    """Return whether {shard} is the same within each shard of the main cluster, and differs between them."""
    values = [{found[name].macros.get("shard") for name in shard.replicas} for shard in topology.shards]
    return values == [{None}] * len(values) or (
        all(len(of_shard) == 1 for of_shard in values) and len(set().union(*values)) == len(values)
    )
