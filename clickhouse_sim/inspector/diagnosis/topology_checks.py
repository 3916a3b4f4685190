"""Replicas that are configured so that they cannot exchange parts."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot

# The Kubernetes operator generates these two for every layout, so they say nothing about replication.
_GENERATED = ("all-replicated", "all-sharded")

_Place = tuple[str, int]  # a server's name and its native port


def addresses(waits: Waits) -> Iterator[Finding]:
    for cause in dict.fromkeys(waits.shared_addresses.values()):
        yield finding(Severity.ERROR, cause.kind, waits.table, cause.replica, cause.root)


def split_shards(snapshot: Snapshot, tables: list[Table]) -> Iterator[Finding]:
    """Report a table that has different paths on servers that system.clusters calls replicas of one shard."""
    layout = _Layout(snapshot)
    by_name: dict[object, list[tuple[Table, Replica, _Place]]] = defaultdict(list)
    for table in tables:
        for replica in table.replicas:
            if replica.server and (host := table.host(replica)):
                by_name[replica.table_name].append((table, replica, (replica.server.server, host.tcp_port)))
    for copies in by_name.values():
        reported = set()
        for (table, replica, place), (other_table, other, other_place) in combinations(copies, 2):
            if table is other_table or other_table.path in reported:
                continue
            if shard := layout.common_shard(place, other_place):
                reported.add(other_table.path)
                evidence = (
                    f"{place[0]} and {other_place[0]} are replicas in {shard}, but {replica.name} has the table at "
                    f"{table.path} and {other.name} at {other_table.path}. Neither receives the other's inserts."
                )
                yield finding(Severity.WARNING, "replicas-on-different-paths", other_table, other.name, evidence)


class _Layout:
    def __init__(self, snapshot: Snapshot) -> None:
        self._members: dict[tuple[str, str], set[tuple[int, str, int]]] = defaultdict(set)
        self._local: dict[str, list[Row]] = defaultdict(list)
        self._answers: dict[tuple[_Place, _Place], str] = {}
        for server in snapshot.servers:
            for row in server.rows.get("clusters", ()):
                self._members[server.name, row["cluster"]].add(_member(row))
                if row["is_local"] and row["cluster"] not in _GENERATED:
                    self._local[server.name].append(row)

    def common_shard(self, one: _Place, other: _Place) -> str:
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

    def _own(self, place: _Place) -> dict[str, set[tuple[int, str, int]]]:
        """Old releases set is_local for every port of their machine."""
        members = defaultdict(set)
        for row in self._local[place[0]]:
            members[row["cluster"]].add(_member(row))
        return {name: {each for each in own if each[2] == place[1]} or own for name, own in members.items()}


def _member(row: Row) -> tuple[int, str, int]:
    return row["shard_num"], row["host_name"], row["port"]
