"""Compare the servers with each other. Those of a shard must have the same rows of each table.

Copies that share their znodes are compared part by part elsewhere. All other copies do not receive each other's
inserts. That is a finding if one of them is replicated, since the others were then meant to be, or if their rows
differ and no pending work explains it. What separates the copies gives the kind.

Names are compared first, because tables that were exchanged on one server look like copies that do not replicate.
Definitions and clusters are compared last.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations

from clickhouse_sim.inspector.diagnosis.definitions.conversions import Conversion
from clickhouse_sim.inspector.diagnosis.definitions.misnamed_tables import NAMES_DIFFER
from clickhouse_sim.inspector.diagnosis.definitions.row_counts import has_parts_of, lacking_partitions
from clickhouse_sim.inspector.diagnosis.definitions.server_comparison import ServerComparison
from clickhouse_sim.inspector.diagnosis.definitions.unshared_evidence import Group, Split, listed_tables
from clickhouse_sim.inspector.diagnosis.findings import Disaster, Finding, Severity, Symptom
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.copies import Catalog, Copy, ShardTable, plain_tables
from clickhouse_sim.inspector.model.ddl import Database, DdlLog
from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import TableName, sql_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.system_tables import PART_HASH
from replica.protocol.plurals import listed

SPLIT_KEEPER = "replicas-on-different-keepers"

_INSERT_SECONDS = 10.0  # between the commits of one insert that goes to several servers


@dataclass(frozen=True, slots=True)
class _Problem:
    """What is wrong with a split table."""

    severity: Severity
    kind: str
    partitions: set[str] = field(default_factory=set)  # those in which the rows are known to differ
    doubt: str = ""  # sentences to append to the evidence, after a space


class Comparison:
    """Compare the copies of every selected table.

    `not_found` has the path and name of each writable replica that has no znodes here.
    """

    def __init__(
        self,
        snapshot: Snapshot,
        tables: list[Table],
        not_found: Collection[tuple[str, str]],
        logs: Sequence[DdlLog],
        stuck_after: float,
    ) -> None:
        self._snapshot, self._catalog = snapshot, Catalog(snapshot, tables)
        self._not_found, self._stuck_after = not_found, stuck_after
        self._servers = ServerComparison(self._catalog, logs, stuck_after)
        # The Keeper that was read may be the wrong one, so the servers should agree on that of their majority.
        replicas = (replica for table in tables for replica in table.replicas if replica.is_active)
        here = {replica.server.server for replica in replicas if replica.server}
        replicating = {report.name for report in snapshot.servers if report.rows.get("replicas")}
        self._has_most_servers = len(here) >= len(replicating - here)
        self._compared: set[tuple[str, TableName]] = set()
        self.busy = self._servers.busy
        self._only_counted: set[TableName] = set()
        self.disasters = [Disaster(found, set()) for found in self._servers.names()]
        shards = (shard for shard in self._catalog.shard_tables() if shard.name not in self._servers.misnamed)
        self.disasters += (found for shard in shards for found in self._compare(shard))
        databases = [log for log in logs if isinstance(log, Database)]
        split = {disaster.finding.table for disaster in self.disasters}
        self.disasters += [Disaster(found, set()) for found in self._servers.definitions(databases, split)]
        self.missing_views = list(self._servers.views(databases))

    @property
    def has_plain_tables(self) -> bool:
        """Whether non-replicated tables were compared."""
        return bool(self._compared)

    def unchecked(self) -> Iterator[str]:
        """Yield a phrase for each reason why the rows of non-replicated tables may differ without a finding."""
        plain = {(report.name, name) for report in self._snapshot.servers for name in plain_tables(report)}
        if names := {name for _, name in plain - self._compared if self._catalog.is_selected(name)}:
            yield f"the parts of the non-replicated {listed_tables(names)}"
        if names := self._only_counted:
            yield f"the rows of the non-replicated {listed_tables(names)}, of which only the counts were compared"
        yield from self._servers.unchecked()

    def _compare(self, shard: ShardTable) -> Iterator[Disaster]:
        """Yield a finding if the copies of the table do not share their znodes, and that is a problem."""
        kept, *others = self._groups(shard)
        self._compared |= {(copy.report.name, shard.name) for copy in shard.copies if not copy.status}
        if others and (doubt := self._doubt_about_names(shard)):
            split = Split(shard, kept, others, [], self._catalog.hosts)
            yield Disaster(self._finding(split, _Problem(Severity.WARNING, NAMES_DIFFER, doubt=doubt)), set())
            return
        if not others or self._is_changing(shard):
            return
        leaving = [group for group in others if self._is_on_other_keeper(group[0], kept[0])]
        split = Split(shard, kept, others, leaving, self._catalog.hosts)
        if problem := self._problem(split):
            yield Disaster(self._finding(split, problem), self._places(split))

    def _problem(self, split: Split) -> _Problem | None:
        """Classify a split by what separates its copies. Return None for non-replicated ones that may be equal."""
        if split.leaving:
            return _Problem(Severity.ERROR, SPLIT_KEEPER)
        if any(group[0].status for group in split.others):
            return _Problem(Severity.WARNING, "replicas-on-different-paths")
        if split.kept[0].status:
            return _Problem(Severity.WARNING, "table-not-replicated")
        # No copy is replicated, which may be intended.
        if not all(copy.definition for copy in split.shard.copies):
            return _Problem(Severity.UNKNOWN, "table-not-replicated")
        if partitions := self._unexplained_difference(split.shard):
            return _Problem(Severity.WARNING, "table-not-replicated", partitions=partitions)
        if doubt := self._doubt_about_checksums(split.shard):
            return _Problem(Severity.UNKNOWN, "table-not-replicated", doubt=doubt)
        return None

    def _finding(self, split: Split, problem: _Problem) -> Finding:
        """Return the finding, which names the first copy that has to change."""
        name, first = split.shard.name, (split.leaving or split.others)[0][0]
        choices: list[dict[str, object]] = []
        obstacle = ""
        for group in (split.kept, *(split.leaving or split.others)):
            hosts, conversion = listed(map(self._host, group)), Conversion(self._catalog, split.shard, group)
            if split.leaving:
                others = (copy for own in (split.kept, *split.leaving) if own is not group for copy in own)
                choices.append({"kept": hosts, "others": list(map(self._host, others))})
            elif reason := conversion.obstacle():
                obstacle = f"There are no steps to keep the rows of {hosts}, because {reason}."
            else:
                choices.append({"kept": hosts, "join": conversion.steps(), "old": conversion.old})
        path = first.table.path if first.table else first.path or split.kept[0].path
        evidence = split.evidence(problem.partitions) + problem.doubt
        help_ = advice(problem.kind, name, path, self._host(first), choices=choices, obstacle=obstacle)
        return Finding(problem.severity, problem.kind, ".".join(name), path, first.replica, evidence, help_)

    def _places(self, split: Split) -> set[tuple[str, str]]:
        """Return the path and name of each replica whose other findings the split can explain."""
        kept = split.kept
        shared = kept[0].table.path if kept[0].table else kept[0].path
        affected = [copy for copy in split.shard.copies if copy not in kept or not copy.table]
        places = {(path, copy.replica) for copy in affected for path in (shared, copy.path) if path}
        if split.leaving and not self._has_most_servers:  # the other shards have their znodes where they should be
            places.update(self._not_found)
        return places

    def _groups(self, shard: ShardTable) -> list[Group]:
        """Return the copies by the znodes that they share. The first group is the one that the others should join."""
        servers = {copy.report.name for copy in shard.copies}
        found = {copy.path: copy.table for copy in shard.copies if copy.table}

        def znodes(copy: Copy) -> Hashable:
            if not copy.status:
                return copy
            table = copy.table or found.get(copy.path)
            is_elsewhere = bool(found) and self._has_other_znodes(copy, table)
            return copy.path, table.path if table and not is_elsewhere else None

        def rank(group: Group) -> tuple[bool, bool, bool, int, int]:
            copy = group[0]
            replicas = copy.table.replicas if copy.table else []
            is_own = all(replica.server.server in servers for replica in replicas if replica.server)
            is_with_majority = self._has_other_znodes(copy, copy.table) != self._has_most_servers
            size = max(len(group), sum(bool(replica.is_active) for replica in replicas))
            return bool(copy.status), is_with_majority, is_own, size, copy.rows

        groups: dict[Hashable, Group] = defaultdict(list)
        for copy in sorted(shard.copies, key=lambda copy: (not copy.table, self._host(copy))):
            groups[znodes(copy)].append(copy)
        return sorted(groups.values(), key=rank, reverse=True)

    def _has_other_znodes(self, copy: Copy, table: Table | None) -> bool:
        """Whether a writable copy works without this Keeper. `table` has the znodes at its path.

        A replica also stays writable for a while after its session or its znodes are deleted, but cannot add parts.
        """
        if copy.table:
            return any(replica.has_other_keeper for replica in copy.table.replicas if replica.name == copy.replica)
        if (copy.path, copy.replica) not in self._not_found:
            return False
        if table is None:
            return True
        stat = table.node("replicas").stat
        was_never_here = stat.cversion <= stat.num_children
        parts = filter(None, (decode_part(row["name"]) for row in copy.parts))
        return was_never_here or (table.is_complete and not all(map(table.holders, parts)))

    def _is_on_other_keeper(self, copy: Copy, kept: Copy) -> bool:
        """Two groups with one path can also be two chroots of the Keeper that was read."""
        if not (copy.status and (copy.table or kept.table)):
            return False
        is_apart = self._has_other_znodes(copy, copy.table) != self._has_other_znodes(kept, kept.table)
        return copy.path == kept.path or is_apart

    def _is_changing(self, shard: ShardTable) -> bool:
        is_unsettled = any(self._snapshot.is_unsettled(copy.path, copy.replica) for copy in shard.copies)
        if self._servers.changes.is_pending(shard.name) and not any(copy.status for copy in shard.copies):
            self.busy[shard.name] = "A pending DDL statement changes the table, so its rows were not compared."
            return True
        return is_unsettled

    def _unexplained_difference(self, shard: ShardTable) -> set[str]:
        """Return the partitions in which non-replicated copies differ, and note what prevents an answer."""
        now, pairs = self._snapshot.time, list(permutations(shard.copies, 2))
        if any("parts" not in copy.report.rows for copy in shard.copies):
            return set()
        if not any(lacking_partitions(copy, other, now) for copy, other in pairs):
            if not all(has_parts_of(copy, other) for copy, other in pairs):
                self._only_counted.add(shard.name)
            return set()
        # Without system.distribution_queue, only the age of a part shows that its send is overdue.
        may_hide_sends = self._catalog.senders(shard.name) and any(
            "distribution_queue" not in copy.report.rows for copy in shard.copies
        )
        settled = now - (self._stuck_after if may_hide_sends else min(self._stuck_after, _INSERT_SECONDS))
        found = {name for copy, other in pairs for name in lacking_partitions(copy, other, now, settled)}
        if found and not self._has_pending_work(shard):
            return found
        self.busy[shard.name] = "Its non-replicated copies differ while inserts, sends or mutations are under way."
        return set()

    def _doubt_about_names(self, shard: ShardTable) -> str:
        """Return a sentence, after a space, if a server has another copy's path in a table that is not selected."""
        for copy, other in permutations(shard.copies, 2):
            replicas = other.table.replicas if other.table and self._snapshot.scope else []
            is_active = any(each.name == copy.replica and each.is_active and not each.server for each in replicas)
            if is_active and copy.status and copy.path != other.path:
                hint = "Check again without a table name."
                return f" {copy.replica} is also an active replica at {other.path}, under another name. {hint}"
        return ""

    def _doubt_about_checksums(self, shard: ShardTable) -> str:
        """Return sentences, after a space, if nothing is known to copy the inserts and the parts differ.

        Equal batches through a load balancer give equal counts. Merged parts hide that the batches were different.
        """
        has_checksums = all(part[PART_HASH] for copy in shard.copies for part in copy.parts)
        is_equal = all(has_parts_of(copy, other) for copy, other in permutations(shard.copies, 2))
        if is_equal or not has_checksums or self._catalog.senders(shard.name) or self._has_pending_work(shard):
            return ""
        query = f"SELECT count(), sum(cityHash64(toString(tuple(*)))) FROM {sql_name(shard.name)}"
        return f" The counts prove no difference, but the checksums differ. Compare on each server: {query}"

    def _has_pending_work(self, shard: ShardTable) -> bool:
        senders = self._catalog.senders(shard.name)
        queues = (row for report in self._snapshot.servers for row in report.rows.get("distribution_queue", ()))
        mutations = (row for copy in shard.copies for row in copy.report.rows.get("mutations", ()))
        return any(row["data_files"] and (row["database"], row["table"]) in senders for row in queues) or any(
            (row["database"], row["table"]) == shard.name and not (row["is_done"] or row["latest_fail_reason"])
            for row in mutations
        )

    def _host(self, copy: Copy) -> str:
        return self._catalog.hosts[copy.report.name]


def with_keepers_joined(disasters: Sequence[Disaster]) -> list[Disaster]:
    """Merge the findings of split Keepers, because all tables of a server change Keeper together."""
    split = [disaster for disaster in disasters if disaster.finding.kind == SPLIT_KEEPER]
    if len(split) < 2:
        return list(disasters)
    head = split[0].finding
    evidence = f"{head.evidence} {len(split) - 1:,} more tables or shards are split in this way."
    head = replace(head, evidence=evidence, also=tuple(Symptom.of(other.finding) for other in split[1:]))
    places = {place for disaster in split for place in disaster.places}
    return [*(disaster for disaster in disasters if disaster not in split), Disaster(head, places)]
