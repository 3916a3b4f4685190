"""Recognize the servers that were queried: by their macros, their address and their place in system.clusters."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from urllib.parse import urlsplit

from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from clickhouse_sim.inspector.sources.system_tables import SHARD_MACROS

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
    names = {report.name: replica_name(report) for report in snapshot.servers}
    is_unique = len(set(names.values())) == len(names)
    return names if is_unique else {name: name for name in names}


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
        self._local: dict[str, list[Row]] = defaultdict(list)
        self._answers: dict[tuple[Place, Place], str] = {}
        for server in snapshot.servers:
            for row in server.rows.get("clusters", ()):
                self._members[server.name, row["cluster"]].add(_member(row))
                if row["is_local"] and row["cluster"] not in _GENERATED:
                    self._local[server.name].append(row)

    def are_replicas(self, one: ServerReport, other: ServerReport) -> bool:
        """Whether two servers belong to one shard. Without a shard macro, system.clusters decides."""
        own, theirs = macros(one), macros(other)
        if "shard" in own and "shard" in theirs:
            is_same_shard = all(own.get(name) == theirs.get(name) for name in SHARD_MACROS)
            return is_same_shard and own.get("replica", one.name) != theirs.get("replica", other.name)
        return bool(self.common_shard((one.name, 0), (other.name, 0)))

    def common_shard(self, one: Place, other: Place) -> str:
        """Name a shard that has both servers, or return "" if there is none or another cluster separates them."""
        if (one, other) not in self._answers:
            found, own, theirs = [], self._own(one), self._own(other)
            for cluster in sorted(own.keys() & theirs.keys()):
                # Each server means itself by "localhost", and can have its own idea of a cluster.
                if own[cluster].isdisjoint(theirs[cluster]) and theirs[cluster] <= self._members[one[0], cluster]:
                    shards = {each[0] for each in own[cluster]} & {each[0] for each in theirs[cluster]}
                    found.append(f"shard {min(shards)} of the cluster {cluster}" if shards else "")
            self._answers[one, other] = found[0] if found and all(found) else ""
        return self._answers[one, other]

    def _own(self, place: Place) -> dict[str, set[tuple[int, str, int]]]:
        """Old releases set is_local for every port of their machine."""
        members = defaultdict(set)
        for row in self._local[place[0]]:
            members[row["cluster"]].add(_member(row))
        return {name: {each for each in own if each[2] == place[1]} or own for name, own in members.items()}


def _member(row: Row) -> tuple[int, str, int]:
    return row["shard_num"], row["host_name"], row["port"]
