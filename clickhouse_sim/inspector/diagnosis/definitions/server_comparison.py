"""Compare the names, definitions and clusters of tables between servers, unless a statement is changing them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from clickhouse_sim.inspector.diagnosis.definitions.cluster_checks import REPLICATION_ON, cluster_problems
from clickhouse_sim.inspector.diagnosis.definitions.definition_checks import (
    ON_SOME,
    Changes,
    different_definitions,
    left_out,
)
from clickhouse_sim.inspector.diagnosis.definitions.misnamed_tables import misnamed, misnamed_finding
from clickhouse_sim.inspector.diagnosis.definitions.missing_views import missing_views
from clickhouse_sim.inspector.diagnosis.definitions.unshared_evidence import listed_tables
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.model.copies import Catalog, Copy
from clickhouse_sim.inspector.model.database_servers import replicated_databases
from clickhouse_sim.inspector.model.ddl import Database, DdlLog
from clickhouse_sim.inspector.model.views import MissingView
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.system_tables import is_checked
from clickhouse_sim.inspector.sources.targets import distributed_target


class ServerComparison:
    """`misnamed` has the tables that `names` has found mixed up, which cannot be compared in any other way."""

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
            problems = list(cluster_problems(catalog, name, copy, cluster, target))
            is_split = ".".join(target) in split
            if is_split or not catalog.comparable(target):  # that is reported, or intended
                problems = [found for found in problems if found.kind != REPLICATION_ON]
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
