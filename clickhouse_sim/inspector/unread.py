"""Explain what a listing lacks: znodes or servers that could not be read, and replicas without znodes.

The diagnosis is slow to import, so it is imported only when there is something for it to explain.
"""

from __future__ import annotations

from clickhouse_sim.inspector.model.servers import are_all_registered
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.snapshot import Snapshot


def unread_notes(snapshot: Snapshot, tables: list[Table]) -> list[str]:
    has_gaps = any(table.gaps for table in tables) or any(server.error for server in snapshot.servers)
    if snapshot.tables and not snapshot.unsearched and not has_gaps:
        return []
    from clickhouse_sim.inspector.diagnosis.diagnosis import source_findings
    from clickhouse_sim.inspector.diagnosis.replicas.table_checks import unreadable

    found = [*source_findings(snapshot), *(finding for table in tables for finding in unreadable(table))]
    return [finding.evidence for finding in found]


def unregistered_notes(snapshot: Snapshot, tables: list[Table], replica: str | None) -> list[str]:
    if are_all_registered(snapshot, tables):
        return []
    from clickhouse_sim.inspector.diagnosis.facts.inventory import Inventory
    from clickhouse_sim.inspector.diagnosis.recovery.restores import unregistered
    from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule

    return [
        finding.evidence
        for finding in unregistered(Rule(Inventory(snapshot, tables)))
        if replica in (None, finding.replica)
    ]
