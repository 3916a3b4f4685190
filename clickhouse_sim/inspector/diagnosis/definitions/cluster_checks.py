"""Compare a Distributed table, and its cluster in system.clusters, with the local tables that it reads and writes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations

from clickhouse_sim.inspector.diagnosis.definitions.definition_checks import copy_finding, listed_hosts
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.model.copies import Catalog, Copy, Member
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.model.definitions import columns
from clickhouse_sim.inspector.model.hosts import table_names
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.syntax import terms
from replica.protocol.plurals import listed

REPLICATION_ON = "internal-replication-on"

_NOT_SENT = {"ALIAS", "MATERIALIZED", "EPHEMERAL"}


def cluster_problems(
    catalog: Catalog, name: TableName, own: Copy, cluster: str, target: TableName
) -> Iterator[Finding]:
    """Check one server's Distributed table `own`. Each server has its own idea of the cluster."""
    members, copies, local = catalog.members(own.report, cluster), catalog.copies[target], ".".join(target)
    present = [(member, copies[member.report.name]) for member in members if member.report.name in copies]

    def found(severity: Severity, kind: str, evidence: str) -> Finding:
        return copy_finding(severity, kind, name, own, evidence, cluster=cluster, local=local)

    for (one, copy), (other, peer) in combinations(present, 2):
        hosts, place = listed_hosts(catalog, [copy, peer]), f"in shard {one.shard} of the cluster {cluster}"
        are_replicas = copy.table is not None and copy.table is peer.table
        if one.shard != other.shard:
            if are_replicas:
                evidence = (
                    f"The cluster {cluster} lists {hosts} as shards {one.shard} and {other.shard}, but they "
                    f"replicate {local} at {copy.path}. A query reads the same rows from both shards."
                )
                yield found(Severity.ERROR, "replicas-listed-as-shards", evidence)
        elif one.internal_replication == 0 and are_replicas and copy is not peer:
            evidence = (
                f"internal_replication is off {place}, but {hosts} replicate {local}. Each insert is written to "
                "every replica, and only deduplication keeps its rows from being stored again."
            )
            # Older ClickHouse releases cannot turn it on for the cluster that a Replicated database defines.
            is_default = cluster in replicated_databases(own.report)
            yield found(Severity.INFO if is_default else Severity.WARNING, "internal-replication-off", evidence)
        elif one.internal_replication == 1 and copy is not peer and not (copy.status or peer.status):
            evidence = (
                f"internal_replication is on {place}, but {local} is not replicated on {hosts}. Each insert is "
                "written to only one of them."
            )
            yield found(Severity.WARNING, REPLICATION_ON, evidence)

    # Without system.clusters, as in a local cluster, every server with the table may get its rows.
    reached = [copy for _, copy in present] if "clusters" in own.report.rows else list(copies.values())
    if faults := [*_missing_tables(catalog, members, target), *_missing_columns(catalog, own, reached)]:
        evidence = f"Queries and inserts can fail on the local table {local}: {'; '.join(faults)}."
        yield found(Severity.WARNING, "local-table-differs", evidence)


def _missing_tables(catalog: Catalog, members: list[Member], target: TableName) -> Iterator[str]:
    """A replicated table that another server of the shard has, or that is detached, has a finding of its own."""
    tables = catalog.definitions[target]
    replicated = {each.shard for each in members if target in table_names(each.report, "replicas")}
    replicas = (replica for table in catalog.tables for replica in table.replicas if replica.table_name == target)
    registered = {replica.report.name for replica in replicas if replica.report}
    for shard, report, _ in members:
        is_detached = target in table_names(report, "detached_tables")
        # Snapshots without this time also omit the tables of most engines.
        is_complete = any(row["metadata_modification_time"] for row in report.rows.get("tables", ())[:1])
        if report.name not in tables.keys() | registered and is_complete and not (shard in replicated or is_detached):
            yield f"{catalog.hosts[report.name]} does not have it"


def _missing_columns(catalog: Catalog, own: Copy, reached: list[Copy]) -> Iterator[str]:
    """The server converts types, and the local table may have further columns."""
    declared = columns(own.query).items()
    sent = [name for name, text in declared if _NOT_SENT.isdisjoint(term.text for term in terms(text))]
    lacking: dict[str, list[Copy]] = defaultdict(list)
    for copy in reached:
        if (stored := columns(copy.query)) and (names := [name for name in sent if name not in stored]):
            lacking[listed(names)].append(copy)
    for phrase, copies in lacking.items():
        yield f"on {listed_hosts(catalog, copies)}, it has no column {phrase}"
