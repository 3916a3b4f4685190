"""Tables that a whole shard has detached, and for which no znodes were found.

system.detached_tables does not show the engine. Such a table is either non-replicated, or a replicated one whose
znodes were dropped, and only ATTACH shows which.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.copies import is_of_conversion
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.model.hosts import Layout, labels, responding
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName, is_named
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from replica.protocol.plurals import listed

_KIND = "table-detached-everywhere"


def detached_everywhere(snapshot: Snapshot, tables: list[Table]) -> Iterator[Finding]:
    """Yield one finding for each such table. One that has znodes is reported as `table-detached` instead."""
    reports = responding(snapshot)
    holders = _detached_on(reports, snapshot.scope)
    if not holders or snapshot.unsearched:  # its znodes may be among those that could not be read
        return
    layout, hosts = Layout(snapshot), labels(snapshot)
    for name, detached in sorted(holders.items()):
        registered = [replica for table in tables for replica in table.replicas if replica.table_name == name]
        if servers := _without_copy_in_shard(detached, registered, reports, layout):
            yield _finding(name, [hosts[report.name] for report in servers])


def _detached_on(reports: list[ServerReport], scope: str) -> dict[TableName, list[ServerReport]]:
    """Return the servers that have detached each selected table, unless that is known to be intended."""
    holders = defaultdict(list)
    for report in reports:
        for row in report.rows.get("detached_tables", ()):
            name = row["database"], row["table"]
            # The remedies detach no table permanently, and in a Replicated database nothing else is possible.
            is_intended = row.get("is_permanently") or row["database"] in replicated_databases(report)
            if is_intended or is_of_conversion(name):
                continue
            if not scope or is_named([name], scope):
                holders[name].append(report)
    return holders


def _without_copy_in_shard(
    detached: list[ServerReport], registered: list[Replica], reports: list[ServerReport], layout: Layout
) -> list[ServerReport]:
    """Return those of `detached` in whose shard every server has detached the table, and none is registered."""
    if any(not (replica.server or replica.report) for replica in registered):
        return []  # its server is unknown, and may be any of these
    known = [report for report in reports if report not in detached]
    known += (replica.report for replica in registered if replica.report)
    return [
        report
        for report in detached
        if not any(other is report or layout.are_replicas(report, other) for other in known)
    ]


def _finding(name: TableName, servers: list[str]) -> Finding:
    evidence = (
        f"The table is detached on {listed(servers)}, with no attached copy in the shard, and no znodes were "
        "found for it. Queries of it fail, as do inserts that a materialized view passes on to it."
    )
    steps = [Step(Type.ATTACH_TABLE, server, name) for server in servers]
    help_ = advice(_KIND, name, attach=steps)
    return Finding(Severity.UNKNOWN, _KIND, ".".join(name), "", servers[0], evidence, help_)
