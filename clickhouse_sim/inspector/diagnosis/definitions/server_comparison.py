"""Compare the names, definitions and clusters of tables between servers, unless a statement is changing them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from itertools import combinations

from clickhouse_sim.inspector.diagnosis.definitions.definition_checks import (
    ON_SOME,
    Changes,
    copy_finding,
    different_definitions,
    left_out,
    listed_hosts,
)
from clickhouse_sim.inspector.diagnosis.definitions.misnamed_tables import misnamed, misnamed_finding
from clickhouse_sim.inspector.diagnosis.definitions.missing_views import missing_views
from clickhouse_sim.inspector.diagnosis.definitions.unshared_evidence import listed_tables
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.model.copies import Catalog, Copy, Member
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.model.ddl import Database, DdlLog
from clickhouse_sim.inspector.model.definitions import columns
from clickhouse_sim.inspector.model.hosts import table_names
from clickhouse_sim.inspector.model.views import MissingView
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.system_tables import is_checked
from clickhouse_sim.inspector.sources.targets import distributed_target
from clickhouse_sim.inspector.syntax import terms
from replica.protocol.plurals import listed

_REPLICATION_ON = "internal-replication-on"

_NOT_SENT = {"ALIAS", "MATERIALIZED", "EPHEMERAL"}


class ServerComparison:
    """Finds the differences between the tables of servers.

    `misnamed` has the tables that `names` has found mixed up, which cannot be compared in any other way.
    """

    def __init__(self, catalog: Catalog, logs: Sequence[DdlLog], stuck_after: float) -> None:
        self._snapshot, self._catalog = catalog.snapshot, catalog
        self.changes = Changes(catalog, logs, stuck_after)
        self.misnamed: set[TableName] = set()
        self.busy: dict[TableName, str] = {}  # the evidence for each table that changes kept from being compared
        self._skipped: dict[str, set[TableName]] = defaultdict(set)  # by a phrase with a place for the names

    def unchecked(self) -> Iterator[str]:
        return (phrase.format(listed_tables(names)) for phrase, names in self._skipped.items())

    def names(self) -> Iterator[Finding]:
        for names, renames in misnamed(self._catalog):
            self.misnamed |= names
            if not any(map(self._catalog.is_selected, names)):
                continue
            # The parts of a server are left out if one of its tables was renamed during the read.
            reports = (report for report in self._snapshot.servers if report.name in renames)
            if any(map(self.changes.is_pending, names)) or any("parts" not in report.rows for report in reports):
                self.busy |= dict.fromkeys(
                    names, "Its names differ between servers while a statement may be under way."
                )
            else:
                yield misnamed_finding(self._catalog, names, renames)

    def definitions(self, databases: list[Database], split: Collection[str]) -> Iterator[Finding]:
        """Call it after `names`. `split` has the tables whose copies are reported as not replicating."""
        catalog = self._catalog
        names = set(filter(catalog.is_selected, catalog.definitions)) | catalog.selected_names()
        names |= catalog.selected_views()
        for name in sorted(names - self.misnamed):
            copies = catalog.comparable(name)
            if found := different_definitions(catalog, name, databases):
                yield from self._unless_changing([found], name)
            for phrase in left_out(catalog, name):
                self._skipped[phrase].add(name)
            for copy in copies:
                if not is_checked(copy.engine):
                    self._skipped[f"the {copy.engine} engine of {{}}"].add(name)
            # One finding of each kind stands for all servers and shards.
            first: dict[str, Finding] = {}
            for found in self._clusters(name, copies, split):
                first.setdefault(found.kind, found)
            yield from first.values()

    def views(self, databases: list[Database]) -> Iterator[MissingView]:
        """Yield the views that a server should have by now, and lacks."""
        for view in missing_views(self._catalog):
            if self.changes.is_pending(view.name) or _may_deliver(databases, view):
                self._skipped[
                    "whether {} is on every server, since a DDL statement or a recovery may be under way"
                ].add(view.name)
            elif not view.is_shared:
                self._skipped[ON_SOME].add(view.name)
            elif self.changes.may_alter(view.name):
                host = self._catalog.hosts[view.report.name]
                self.busy[view.name] = f"{host} lacks the view, which is so new that a deploy may be under way."
            else:
                yield view

    def _clusters(self, name: TableName, copies: list[Copy], split: Collection[str]) -> Iterator[Finding]:
        """Check a Distributed table once for each definition of it and of its cluster."""
        catalog, seen = self._catalog, set()
        for copy in copies:
            if not (copy.row and (distributed := distributed_target(copy.row))):
                continue
            cluster, target = catalog.layout.expanded(copy.report, distributed[0]), distributed[1]
            members = catalog.members(copy.report, cluster)
            view = copy.query, *((each.shard, each.report.name, each.internal_replication) for each in members)
            if view in seen:
                continue
            seen.add(view)
            is_absent = not (self._snapshot.scope or catalog.definitions.get(target)) and target[0] == name[0]
            is_known = (is_absent or catalog.copies.get(target)) and target not in self.misnamed
            # With an empty database argument, each replica of the cluster can have another database.
            if not is_known or ", '', " in copy.query:
                self._skipped["the cluster and the local tables of {}"].add(name)
                continue
            if not members:
                self._skipped["the cluster of {}"].add(name)
            elif any(member.internal_replication < 0 for member in members):
                self._skipped["internal_replication for {}"].add(name)
            problems = list(_cluster_problems(catalog, name, copy, cluster, target))
            is_split = ".".join(target) in split
            if is_split or not catalog.comparable(target):  # that is reported, or intended
                problems = [found for found in problems if found.kind != _REPLICATION_ON]
            yield from self._unless_changing(problems, name, target)

    def _unless_changing(self, findings: list[Finding], *names: TableName) -> list[Finding]:
        if findings and any(map(self.changes.may_alter, names)):
            self.busy[names[0]] = "Its definitions do not agree, but a statement may be under way."
            return []
        return findings


def _may_deliver(databases: list[Database], view: MissingView) -> bool:
    """Whether the view is in a Replicated database, unless the server's replica is known to have caught up."""
    if view.name[0] not in replicated_databases(view.report):
        return False
    for database in databases:
        row = database.definition_on(view.report)
        for replica in database.replicas:
            if row and row["name"] == view.name[0] and replica.member is view.report:
                is_working = replica.is_active and not replica.is_marked_lost
                return not (is_working and replica.log_ptr and replica.log_ptr == database.max_log_ptr)
    return True


# --- a Distributed table and its cluster ---------------------------------------------------------------------


def _cluster_problems(
    catalog: Catalog, name: TableName, own: Copy, cluster: str, target: TableName
) -> Iterator[Finding]:
    """Compare one server's Distributed table `own`, and its cluster, with the local tables that it reads and writes.

    Each server has its own definition of the cluster, in system.clusters.
    """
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
            yield found(Severity.WARNING, _REPLICATION_ON, evidence)

    # Without system.clusters, as in a local cluster, every server with the table may get its rows.
    reached = [copy for _, copy in present] if "clusters" in own.report.rows else list(copies.values())
    if faults := [*_missing_tables(catalog, members, target), *_missing_columns(catalog, own, reached)]:
        evidence = f"Queries and inserts can fail on the local table {local}: {'; '.join(faults)}."
        yield found(Severity.WARNING, "local-table-differs", evidence)


def _missing_tables(catalog: Catalog, members: list[Member], target: TableName) -> Iterator[str]:
    """Name the servers of the cluster that lack the local table.

    A detached table is skipped, and so is a replicated one that another server of the shard has: each has a finding
    of its own.
    """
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
    """Name the columns that the Distributed table sends and a local table lacks.

    Types are not compared, because the server converts them. The local table may have further columns.
    """
    declared = columns(own.query).items()
    sent = [name for name, text in declared if _NOT_SENT.isdisjoint(term.text for term in terms(text))]
    lacking: dict[str, list[Copy]] = defaultdict(list)
    for copy in reached:
        if (stored := columns(copy.query)) and (names := [name for name in sent if name not in stored]):
            lacking[listed(names)].append(copy)
    for phrase, copies in lacking.items():
        yield f"on {listed_hosts(catalog, copies)}, it has no column {phrase}"
