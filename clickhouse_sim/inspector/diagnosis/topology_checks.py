"""Replicas that are configured so that they cannot exchange parts."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.waits import Waits


def addresses(waits: Waits) -> Iterator[Finding]:
    for cause in dict.fromkeys(waits.shared_addresses.values()):
        yield finding(Severity.ERROR, cause.kind, waits.table, cause.replica, cause.root)
