"""Replicas that are configured so that they cannot exchange parts."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.model.hosts import Layout, Place
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.snapshot import Snapshot


def addresses(waits: Waits) -> Iterator[Finding]:
    for cause in dict.fromkeys(waits.shared_addresses.values()):
        yield finding(Severity.ERROR, cause.kind, waits.table, cause.replica, cause.root)


def split_shards(snapshot: Snapshot, tables: list[Table]) -> Iterator[Finding]:
    """Report a table that has different paths on servers that system.clusters calls replicas of one shard."""
    layout = Layout(snapshot)
    by_name: dict[object, list[tuple[Table, Replica, Place]]] = defaultdict(list)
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
