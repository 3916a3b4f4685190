"""Servers that cannot exchange or store parts, because of their addresses or their disks."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.advice import advice
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.model.hosts import replica_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot

_LEAST_FREE_BYTES = 16 * 2**20  # a part reserves at least 1 MiB


def addresses(waits: Waits) -> Iterator[Finding]:
    for cause in dict.fromkeys(waits.shared_addresses.values()):
        yield finding(Severity.ERROR, cause.kind, waits.table, cause.replica, cause.root)


def free_space(snapshot: Snapshot) -> Iterator[Finding]:
    """A server whose disk is full refuses inserts, which leave no trace in its queue."""
    for report in snapshot.servers:
        for row in report.rows.get("disks", ()):
            if row["free_space"] < _LEAST_FREE_BYTES < row["total_space"]:
                name = replica_name(report)
                evidence = (
                    f"The disk {row['name']} of {report.name} has {row['free_space']:,} bytes free, so inserts, "
                    "merges and fetches that write to it fail."
                )
                yield Finding(Severity.ERROR, "disk-full", "", "", name, evidence, *advice("disk-full", replica=name))
