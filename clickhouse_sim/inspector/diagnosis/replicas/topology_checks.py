"""Servers that cannot exchange or store parts, because of their addresses or their disks."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.hosts import labels, replica_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot

_LEAST_FREE_BYTES = 16 * 2**20  # a part reserves at least 1 MiB


def addresses(waits: Waits) -> Iterator[Finding]:
    for cause in dict.fromkeys(waits.shared_addresses.values()):
        yield finding(Severity.ERROR, cause.kind, waits.table, cause.replica, cause.root)


def free_space(snapshot: Snapshot) -> Iterator[Finding]:
    """A server refuses inserts into a full or broken disk, and they leave no trace in its queue."""
    for error in dict.fromkeys(report.unread.get("disks", "") for report in snapshot.servers):
        if "CANNOT_STATVFS" in error:  # the disk is not marked as broken, and fails the query for all servers
            evidence = f"A server cannot get the size of one of its disks: {error}"
            yield Finding(Severity.ERROR, "disk-broken", "", "", "", evidence, advice("disk-broken"))
    for report in snapshot.servers:
        for row in report.rows.get("disks", ()):
            if row["is_broken"] == 1:
                severity, kind, state = Severity.ERROR, "disk-broken", "is broken"
            elif row["total_space"] == 0:  # DiskLocal.cpp
                severity, kind, state = Severity.WARNING, "disk-broken", "reports 0 bytes of 0: it is not writable"
            elif row["free_space"] < _LEAST_FREE_BYTES < row["total_space"]:
                severity, kind, state = Severity.ERROR, "disk-full", f"has {row['free_space']:,} bytes free"
            else:
                continue
            name = replica_name(report)
            host = labels(snapshot)[report.name]
            evidence = f"The disk {row['name']} of {host} {state}, so inserts, merges and fetches fail there."
            yield Finding(severity, kind, "", "", name, evidence, advice(kind, replica=name))
