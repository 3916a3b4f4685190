"""Fold the findings that have one root cause into one, so that `chsim check` prints each remedy once."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.definitions.unshared_tables import SPLIT_KEEPER
from clickhouse_sim.inspector.diagnosis.findings import (
    READ_ONLY_SHARD,
    READ_ONLY_TABLE,
    Disaster,
    Finding,
    Severity,
    Symptom,
)
from clickhouse_sim.inspector.diagnosis.recovery.rollbacks import OUTDATED, find_rollback, rollback_findings
from clickhouse_sim.inspector.diagnosis.recovery.wrong_macros import MISMATCH, by_server, table_mismatches
from clickhouse_sim.inspector.diagnosis.remedies.advice import Alternative
from clickhouse_sim.inspector.diagnosis.remedies.step_lines import without_final_starts
from clickhouse_sim.inspector.diagnosis.remedies.stops import STOP_KINDS
from clickhouse_sim.inspector.diagnosis.shards.send_queue_checks import refused_sends
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.hosts import LOOPBACK, host_of
from clickhouse_sim.inspector.sources.snapshot import Snapshot

_WAITS_FOR_REPLICA = ("part-on-inactive-replica", "part-move-replica-inactive")
# These say that a replica does not work, and take the root of its reason.
_NEEDS_REPLICA = (
    *_WAITS_FOR_REPLICA,
    "replica-readonly",
    *("table-detached", "table-definition-missing", "table-missing", "znodes-missing", "replica-not-found"),
    *("database-replica-inactive", "database-replica-dropped", "view-missing"),
)
_SERVER_IS_DOWN = ("database-replica-inactive", "database-replica-lost", "ddl-host-absent", "server-unreachable")
_OF_SERVER = ("replica-inactive", "disk-full", "zookeeper-unreachable", "table-not-listed")
_OF_TABLE = ("mutation-failing", "mutation-killed", "no-leader", "part-lost", "wait-cycle")
# Their steps can be merged in any order.
_ADDITIVE = (*STOP_KINDS, "too-many-parts", "source-unreachable")


def folded(
    findings: Sequence[Finding], snapshot: Snapshot, tables: Sequence[Waits], disasters: Iterable[Disaster]
) -> list[Finding]:
    """Return one finding for each root cause, with the others in its `also`.

    The worst come first, and among them those of a whole server, without which other remedies can fail. Only
    outdated znodes go before those, because a server that starts with them detaches its newer parts.
    """
    roots = _Roots(snapshot, tables, disasters)
    groups: dict[Hashable, list[Finding]] = defaultdict(list)
    heads: dict[Hashable, Finding] = {}
    refusals = refused_sends(findings, snapshot) | _refused_entries(findings)

    def is_consequence(finding: Finding) -> bool:
        return id(finding) in refusals or _is_consequence(finding)

    for finding in sorted(findings, key=lambda finding: (id(finding) in refusals, _is_consequence(finding))):
        root = roots.of(refusals.get(id(finding), finding))
        if isinstance(root, Finding):  # its hash would read the steps of all its tables
            heads[id(root)] = root
            root = id(root)
        group = groups[root]
        is_separate = bool(group) and root not in heads and not is_consequence(finding)
        if is_separate and finding.kind not in _ADDITIVE and finding.steps != group[0].steps:
            group = groups[root, finding.steps]
        group.append(finding)
    merged = (
        _with_symptoms(heads[root], group) if root in heads else _merged(group) for root, group in groups.items()
    )
    return sorted(merged, key=lambda each: (each.severity.rank, each.kind != OUTDATED, each.kind not in _OF_SERVER))


def _refused_entries(findings: Sequence[Finding]) -> dict[int, Finding]:
    """Map the id of each finding about a statement that needs a read-only replica to that replica's finding."""
    errors = (finding for finding in reversed(findings) if finding.severity is Severity.ERROR)
    by_cause = {
        (READ_ONLY_TABLE, f"{each.zookeeper_path.rstrip('/')}/replicas/{each.replica}"): each for each in errors
    }
    return {
        id(finding): by_cause[finding.cause] for finding in findings if finding.cause and finding.cause in by_cause
    }


def _is_consequence(finding: Finding) -> bool:
    has_other_cause = finding.cause is not None and finding.cause[0] != finding.kind
    return has_other_cause or finding.kind in (*_SERVER_IS_DOWN, *_WAITS_FOR_REPLICA)


class _Roots:
    """Finds the root cause of a finding. A place is the path of a table or database, with the name of a replica."""

    def __init__(self, snapshot: Snapshot, tables: Sequence[Waits], disasters: Iterable[Disaster]) -> None:
        self._disasters = {place: disaster.finding for disaster in disasters for place in disaster.places}
        # A server with a wrong macro or another Keeper does not use these znodes, whatever they say about it.
        self._misplaced = {
            place: head for place, head in self._disasters.items() if head.kind in (MISMATCH, SPLIT_KEEPER)
        }
        self._outdated: dict[str, Finding] = {}  # by path
        self._add_wrong_macros(snapshot, tables)
        self._add_rollbacks(snapshot, tables)
        # The kind of the reason for each replica that executes nothing.
        self._reasons = {
            (waits.table.path, replica.name): cause.kind
            for waits in tables
            for replica, cause in waits.unavailable.items()
            if cause
        }
        self._servers = _Servers(snapshot, tables)

    def _add_wrong_macros(self, snapshot: Snapshot, tables: Sequence[Waits]) -> None:
        """Make one finding the root for all places of a server that has a wrong macro."""
        for head, places in by_server(table_mismatches(snapshot, (waits.table for waits in tables))):
            # The finding for a server's tables also stands for its databases.
            databases = [place for place, other in self._misplaced.items() if other.steps[:1] == head.steps[:1]]
            self._misplaced |= dict.fromkeys([*places, *databases], head)
            self._disasters.setdefault(READ_ONLY_SHARD, head)

    def _add_rollbacks(self, snapshot: Snapshot, tables: Sequence[Waits]) -> None:
        """Make its finding the root for each table whose znodes are older than its disks."""
        rollbacks = [rollback for waits in tables if (rollback := find_rollback(waits.table))]
        if rollbacks:
            self._outdated = rollback_findings(rollbacks, tables[0].rule)
            self._disasters.setdefault(READ_ONLY_SHARD, next(iter(self._outdated.values())))

    def of(self, finding: Finding) -> Hashable:
        """Return a value that is equal for findings with one root cause. For a disaster, it is its finding."""
        kind, replica = finding.cause or (finding.kind, finding.replica)
        place = finding.zookeeper_path, replica
        if place in self._misplaced and kind != "disk-full":
            return self._misplaced[place]
        if finding.zookeeper_path in self._outdated and finding.kind not in _OF_SERVER:
            return self._outdated[finding.zookeeper_path]  # the other remedies trust the znodes
        if kind in _NEEDS_REPLICA:
            if place in self._disasters:
                return self._disasters[place]
            kind = self._reasons.get(place, kind)
        server = self._servers.of(place)
        if kind in (*_SERVER_IS_DOWN, "replica-lost") and server in self._servers.down:
            kind = "replica-inactive"
        if kind in _OF_SERVER:
            return kind, server or replica
        if kind == "source-unreachable":
            return kind
        if kind in (*STOP_KINDS, "too-many-parts"):
            return "stop", finding.zookeeper_path
        if kind in _OF_TABLE:
            return kind, finding.zookeeper_path
        if kind == "column-not-converted":  # the remedy names the column, and acts on all replicas
            return kind, finding.zookeeper_path, tuple(each.plan[0].value for each in finding.advice.options)
        return kind, place, finding.table


class _Servers:
    """Identifies a server, by the host and port in its replicas' znodes, under each name that a finding may use.

    For example, one server is r2 in a table, s1|r2 in a Replicated database and ch2:9000 in the DDL queue. If it is
    down, its three findings have one root cause.
    """

    def __init__(self, snapshot: Snapshot, tables: Sequence[Waits]) -> None:
        self.down: set[tuple[str, int]] = set()
        self._by_alias: dict[Hashable, set[tuple[str, int]]] = defaultdict(set)
        for waits in tables:
            self._add_replicas(waits)
        unreachable = [report for report in snapshot.servers if report.error]
        for report in unreachable:
            # A loopback URL names no host. If it is the only one that fails, it stands for the server that is down.
            if len(unreachable) == 1 and host_of(report) in LOOPBACK:
                self._by_alias[report.name] = self.down
            else:
                self._by_alias[report.name] = self._by_alias[host_of(report)]

    def _add_replicas(self, waits: Waits) -> None:
        for replica, cause in waits.unavailable.items():
            host = waits.table.host(replica)
            if host is None:
                continue
            place = waits.table.path, replica.name
            for alias in {place, replica.name, host.host}.difference(LOOPBACK):
                self._by_alias[alias].add((host.host, host.port))
            if cause and cause.kind in ("replica-inactive", "replica-lost") and not replica.is_running:
                self.down.add((host.host, host.port))

    def of(self, place: tuple[str, str]) -> tuple[str, int] | None:
        """Return the server at a place, by the first alias that fits only one."""
        name = place[1]
        for alias in (place, name, name.rpartition("|")[2], name.rpartition(":")[0]):
            if len(found := self._by_alias.get(alias, ())) == 1:
                return next(iter(found))
        return None


def _with_symptoms(head: Finding, symptoms: Sequence[Finding]) -> Finding:
    severity: Severity = min((finding.severity for finding in (head, *symptoms)), key=lambda severity: severity.rank)
    return replace(head, severity=severity, also=(*head.also, *map(Symptom.of, symptoms)))


def _merged(group: Sequence[Finding]) -> Finding:
    """Add to the first finding the steps and alternatives that only the others have."""
    head, *others = group
    merged = head.advice.with_steps(step for finding in others if finding.kind in _ADDITIVE for step in finding.steps)
    places = (other for other in others if other.zookeeper_path != head.zookeeper_path)
    elsewhere = [choice for other in places for choice in other.alternatives]
    merged = replace(merged, options=tuple(_joined(option, elsewhere) for option in merged.options))
    return _with_symptoms(replace(head, advice=merged), others)


def _joined(option: Alternative, others: Sequence[Alternative]) -> Alternative:
    """Extend an alternative by the steps that other tables and databases have for its condition."""
    if not option.steps:
        return option
    body, starts = map(list, without_final_starts(option.steps))
    most = min(option.most, len(body))
    for choice in (other for other in others if other.condition == option.condition):
        own, own_starts = without_final_starts(choice.steps)
        if not set(own) <= set(body):
            body += own
        starts += (step for step in own_starts if step not in starts)
    return replace(option, plan=(*body, *starts), most=most)
