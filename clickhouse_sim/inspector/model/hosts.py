"""Recognize the servers that were queried: by their macros, their address and their place in system.clusters."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from itertools import combinations
from urllib.parse import urlsplit

from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Node, Row, ServerReport, Snapshot, child_of
from clickhouse_sim.inspector.sources.system_tables import SHARD_MACROS
from replica.api.errors import ClickHouseError
from replica.protocol.znodes import Host

LOOPBACK = ("localhost", "127.0.0.1", "::1")
# The Kubernetes operator generates these two for every layout, so they say nothing about replication.
_GENERATED = ("all-replicated", "all-sharded")

Place = tuple[str, int]
"""A server's name and its native port."""


def responding(snapshot: Snapshot) -> list[ServerReport]:
    return [report for report in snapshot.servers if "replicas" in report.rows and not report.error]


def table_names(report: ServerReport, system_table: str) -> set[TableName]:
    return {(row["database"], row["table"]) for row in report.rows.get(system_table, ())}


def macros(report: ServerReport) -> dict[str, str]:
    return {row["macro"]: row["substitution"] for row in report.rows.get("macros", ())}


def replica_name(report: ServerReport) -> str:
    """Return the name that the server uses for its replicas."""
    used = (row["replica_name"] for row in report.rows.get("replicas", ()) if row["replica_name"])
    return macros(report).get("replica") or next(used, report.name)


def labels(snapshot: Snapshot) -> dict[str, str]:
    """Return what to call each server in steps for several shards, which may use the same replica names."""
    names = {report.name: _name_in_znodes(snapshot, report) or replica_name(report) for report in snapshot.servers}
    is_unique = len(set(names.values())) == len(names)
    return names if is_unique else {name: name for name in names}


def _name_in_znodes(snapshot: Snapshot, report: ServerReport) -> str:
    """Return the replica that has announced the address of a cluster's member which does not respond, or ""."""
    if not (report.error and report.name.startswith("tcp://")):
        return ""
    address = urlsplit(report.name)
    for table in snapshot.tables:
        for name in snapshot.nodes.get(child_of(table, "replicas"), Node()).children:
            with suppress(ClickHouseError):
                host = Host.parse(snapshot.nodes.get(child_of(table, f"replicas/{name}/host"), Node()).text)
                if host.tcp_port == address.port and address.hostname in (host.host, *LOOPBACK):
                    return name
    return ""


def host_of(report: ServerReport) -> str:
    """Return the host in the server's URL, or its name in a local cluster."""
    with suppress(ValueError):
        return urlsplit(report.name).hostname or report.name
    return report.name


def report_of(snapshot: Snapshot, host: str) -> ServerReport | None:
    """Return the only server that is known by this host name."""

    def names(report: ServerReport) -> set[str]:
        own = (row["host_name"] for row in report.rows.get("clusters", ()) if row["is_local"])
        return {host_of(report), *own}.difference(LOOPBACK)

    found = [report for report in snapshot.servers if host == host_of(report) and host not in LOOPBACK]
    found = found or [report for report in snapshot.servers if host in names(report)]
    return found[0] if len(found) == 1 else None


class Layout:
    """The shards that the servers are configured to form."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._members: dict[tuple[str, str], set[tuple[int, str, int]]] = defaultdict(set)
        self._local: dict[str, list[Row]] = {}
        self._macros = {server.name: macros(server) for server in snapshot.servers}
        self._answers: dict[tuple[Place, Place], dict[str, str]] = {}
        self._groups: dict[tuple[tuple[Place, ...], frozenset[str]], list[tuple[list[Place], str]]] = {}
        for server in snapshot.servers:
            rows = server.rows.get("clusters", [])
            for row in rows:
                self._members[server.name, row["cluster"]].add(_member(row))
            # A server behind NAT or a service address does not recognize itself.
            recognized = {row["cluster"] for row in rows if row["is_local"]}
            names = {host_of(server), replica_name(server)}.difference(LOOPBACK)
            self._local[server.name] = [
                row
                for row in rows
                if (row["is_local"] if row["cluster"] in recognized else row["host_name"] in names)
            ]

    def are_replicas(self, one: ServerReport, other: ServerReport) -> bool:
        """Whether two servers belong to one shard. Without a shard macro, system.clusters decides."""
        if "shard" in self._macros[one.name] and "shard" in self._macros[other.name]:
            return self._have_one_shard_macro(one.name, other.name)
        return bool(self._why_one_shard((one.name, 0), (other.name, 0)))

    def are_peers(self, one: ServerReport, other: ServerReport, used: Collection[str]) -> bool:
        """Whether two servers should have the same definition of a table, whose Distributed tables use `used`."""
        shared = self._by_cluster((one.name, 0), (other.name, 0)).keys()
        if any(row["cluster"] in used for row in self._local[one.name] + self._local[other.name]):
            return self.are_replicas(one, other) or not shared.isdisjoint(used)
        own, theirs = self._macros[one.name], self._macros[other.name]
        is_one_installation = all(own.get(name) == theirs.get(name) for name in SHARD_MACROS if name != "shard")
        return bool(shared) or ("shard" in own and "shard" in theirs and is_one_installation)

    def addresses(self, place: Place) -> set[tuple[str, int]]:
        """Return the hosts and ports under which a server finds itself in its clusters."""
        return {(host, port) for own in self._own(place).values() for _, host, port in own}

    def shards(self, places: tuple[Place, ...], used: frozenset[str]) -> list[tuple[list[Place], str]]:
        """Return the shards that have several of the servers, each with the result of `_why_one_shard`."""
        if (places, used) not in self._groups:
            members, reasons = {place: [place] for place in places}, {}
            for one, other in combinations(places, 2):
                if members[one] is not members[other] and (reason := self._why_one_shard(one, other, used)):
                    members[one] += members[other]
                    members |= dict.fromkeys(members[other], members[one])
                    reasons[members[one][0]] = reason
            self._groups[places, used] = [
                (members[first], reason) for first, reason in reasons.items() if members[first][0] == first
            ]
        return self._groups[places, used]

    def _why_one_shard(self, one: Place, other: Place, used: Collection[str] = ()) -> str:
        """Return a phrase for what makes two servers one shard of a table, or "" if they are not.

        The clusters that are `used` by its Distributed tables decide. Otherwise, equal macros suffice unless all
        clusters separate the servers, and a cluster suffices unless another one separates them.
        """
        shards = self._by_cluster(one, other)
        if deciding := [shard for cluster, shard in shards.items() if cluster in used]:
            return max(deciding)
        configured = [shard for cluster, shard in shards.items() if cluster not in _GENERATED]
        if not self._have_one_shard_macro(one[0], other[0]):
            return configured[0] if configured and all(configured) else ""
        return max(configured, default=f"have the same shard macro, {self._macros[one[0]]['shard']}")

    def expanded(self, report: ServerReport, text: str) -> str:
        """Substitute the server's macros."""
        for name, value in self._macros[report.name].items():
            text = text.replace(f"{{{name}}}", value)
        return text

    def _have_one_shard_macro(self, one: str, other: str) -> bool:
        own, theirs = self._macros[one], self._macros[other]
        is_same_shard = "shard" in own and all(own.get(name) == theirs.get(name) for name in SHARD_MACROS)
        return is_same_shard and own.get("replica", one) != theirs.get("replica", other)

    def _by_cluster(self, one: Place, other: Place) -> dict[str, str]:
        """Return, for each cluster that has both servers, a phrase for their shard, or "" if it separates them."""
        if (one, other) not in self._answers:
            found, own, theirs = {}, self._own(one), self._own(other)
            for cluster in sorted(own.keys() & theirs.keys() - {"all-replicated"}):
                # Each server means itself by "localhost", and can have its own idea of a cluster.
                if own[cluster].isdisjoint(theirs[cluster]) and theirs[cluster] <= self._members[one[0], cluster]:
                    shards = {each[0] for each in own[cluster]} & {each[0] for each in theirs[cluster]}
                    found[cluster] = f"are replicas in shard {min(shards)} of the cluster {cluster}" if shards else ""
            self._answers[one, other] = found
        return self._answers[one, other]

    def _own(self, place: Place) -> dict[str, set[tuple[int, str, int]]]:
        """Old ClickHouse releases set is_local for every port of their machine."""
        members = defaultdict(set)
        for row in self._local[place[0]]:
            members[row["cluster"]].add(_member(row))
        return {name: {each for each in own if each[2] == place[1]} or own for name, own in members.items()}


def _member(row: Row) -> tuple[int, str, int]:
    return row["shard_num"], row["host_name"], row["port"]
