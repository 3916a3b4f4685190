"""The entry point: everything that can be concluded from one snapshot."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import STUCK_AFTER_SECONDS
from clickhouse_sim.inspector.diagnosis.coverage import busy, gaps, unchecked
from clickhouse_sim.inspector.diagnosis.databases.database_checks import database_problems
from clickhouse_sim.inspector.diagnosis.databases.ddl_checks import queue_problems
from clickhouse_sim.inspector.diagnosis.databases.ddl_problems import with_stalled_table
from clickhouse_sim.inspector.diagnosis.definitions.detached_tables import detached_everywhere
from clickhouse_sim.inspector.diagnosis.definitions.misnamed_tables import NAMES_DIFFER
from clickhouse_sim.inspector.diagnosis.definitions.unshared_tables import (
    SPLIT_KEEPER,
    Comparison,
    with_keepers_joined,
)
from clickhouse_sim.inspector.diagnosis.facts.inventory import Inventory
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import refusal_code
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, exit_code
from clickhouse_sim.inspector.diagnosis.parts import column_types, detached_parts, disk_checks, part_checks
from clickhouse_sim.inspector.diagnosis.recovery.missing_tables import rebuilds, views_without_steps
from clickhouse_sim.inspector.diagnosis.recovery.restores import (
    lost_znodes,
    table_restores,
    unregistered,
    unrestorable_databases,
)
from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.replicas import replica_checks, retry_checks, table_checks, topology_checks
from clickhouse_sim.inspector.diagnosis.root_causes import folded
from clickhouse_sim.inspector.diagnosis.shards import move_checks, send_queue_checks
from clickhouse_sim.inspector.diagnosis.waits.explanations import Explanation, Question, explain
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.absence import explain_absences
from clickhouse_sim.inspector.model.ddl import decode_databases, decode_queues
from clickhouse_sim.inspector.model.decoding import decode_tables
from clickhouse_sim.inspector.model.hosts import labels
from clickhouse_sim.inspector.model.servers import selected_states
from clickhouse_sim.inspector.model.shards import send_queues, unfinished_moves
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from replica.protocol.plurals import listed

_CHECKS = (
    table_checks.structure,
    replica_checks.availability,
    part_checks.only_on_inactive,
    topology_checks.addresses,
    replica_checks.queues,
    replica_checks.mutations,
    replica_checks.log_gaps,
    replica_checks.log_pointers,
    replica_checks.lag,
    replica_checks.metadata,
    column_types.unconverted,
    part_checks.intersections,
    part_checks.divergence,
    part_checks.checksums,
    part_checks.part_counts,
    disk_checks.registration,
    table_checks.drops,
    table_checks.locks,
    table_checks.zero_copy_locks,
    table_checks.quorums,
    table_checks.unknown_ages,
    table_checks.growth,
)
# A table or replica shows these for a moment while it is created or dropped. Then table-busy takes their place.
_PASSING = (
    *("replica-inactive", "replica-lost", "replica-readonly", "part-on-inactive-replica", "all-replicas-lost"),
    *("table-detached", "table-definition-missing", "table-not-served", "table-not-listed", "zookeeper-unreachable"),
    *("znodes-missing", "orphaned-table", "unreadable"),
)


class Diagnosis:
    """Every remedy leaves it through the rule. `accepted` has the tokens of accepted directories in detached/."""

    def __init__(
        self,
        snapshot: Snapshot,
        stuck_after: float = STUCK_AFTER_SECONDS,
        accepted: Collection[str] = (),
        retry_within: float | None = None,
    ) -> None:
        self.snapshot, self._accepted = snapshot, accepted
        self._retry_within = retry_within
        self.tables = decode_tables(snapshot)
        self.ddl_queues = decode_queues(snapshot)
        self.databases = decode_databases(snapshot)
        outside = replace(snapshot, ddl_logs=[path for path in snapshot.other_logs if path in snapshot.nodes])
        queues = [*self.ddl_queues, *decode_queues(outside)]
        logs = [*queues, *self.databases, *(decode_databases(outside) if outside.ddl_logs else ())]
        explain_absences(snapshot, self.tables, logs)
        self.rule = Rule(Inventory(snapshot, self.tables))
        self.waits = [Waits(table, stuck_after, self.rule) for table in self.tables]
        problems = [
            *(each for queue in self.ddl_queues for each in queue_problems(queue, snapshot, stuck_after)),
            *(each for database in self.databases for each in database_problems(database, snapshot, stuck_after)),
        ]
        self.restores = list(table_restores(self.rule).values())
        self._unregistered = list(unregistered(self.rule))
        not_found = {
            (found.zookeeper_path.rstrip("/"), found.replica)
            for found in self._unregistered
            if found.kind == "replica-not-found"
        }
        self.comparison = Comparison(snapshot, self.tables, not_found, logs, stuck_after)
        views = self.comparison.missing_views
        self.rebuilds = rebuilds(snapshot, self.tables, self.databases, views, queues, stuck_after)
        rejoins = {
            (missing.database.path, missing.replica.name): rebuild.of_database(missing).advice()
            for rebuild in self.rebuilds
            for missing in rebuild.databases
            if missing.replica
        }
        self.ddl_problems = [
            replace(with_stalled_table(problem, self.waits), remedy=rejoins.get((problem.path, problem.host)))
            for problem in problems
        ]
        self.send_queues = send_queues(snapshot)
        moves = list(map(unfinished_moves, self.tables))
        self.moves = [each for own in moves for each in own]
        self.shard_problems = [
            *(each for queue in self.send_queues for each in send_queue_checks.queue_problems(queue)),
            *(each for own in moves for each in move_checks.move_problems(own, self.tables, stuck_after)),
        ]

    @property
    def has_ddl(self) -> bool:
        """Whether there was something to check apart from tables."""
        return any(each.tasks for each in self.ddl_queues) or any(each.all_replicas for each in self.databases)

    def explanations(self, question: Question) -> list[Explanation]:
        """Return the explanations, the worst first."""
        others = [each.explanation(question, self.snapshot.time) for each in self.ddl_problems]
        others += (each.explanation(question) for each in self.shard_problems)
        found = [each for waits in self.waits for each in explain(waits, question)]
        found += (each.reviewed(self.rule) for each in others if each)
        return sorted(found, key=lambda each: each.verdict.rank)

    def findings(self) -> list[Finding]:
        """Return the findings of each table, database and replica, the worst first. See also `root_causes`."""
        return [found.reviewed(self.rule) for found in self._findings()]

    def _findings(self) -> list[Finding]:
        found = [
            each
            for waits in self.waits
            for check in ((table_checks.drops,) if table_checks.is_dropped(waits.table) else _CHECKS)
            for each in check(waits)
        ]
        found += filter(None, (each.finding() for each in self.ddl_problems))
        found += filter(None, (each.finding() for each in self.shard_problems))
        found += (disaster.finding for disaster in self.comparison.disasters)
        # An ALTER that is stuck leaves the copies different, and has a finding for the table.
        stuck = {each.table for each in found if exit_code([each]) == 1 and not self._is_passing(each)}
        changing = {".".join(name): evidence for name, evidence in sorted(self.comparison.busy.items())}
        found += (busy(evidence, name) for name, evidence in changing.items() if name not in stuck)
        found += self._unregistered
        found += detached_everywhere(self.snapshot, self.tables)
        found += unrestorable_databases(self.snapshot)
        found += (each for rebuild in self.rebuilds for each in rebuild.findings())
        found += views_without_steps(self.snapshot, self.comparison.missing_views)
        # A server lists the table under its other name, which was not selected.
        is_misnamed = bool(self.snapshot.scope) and any(each.kind == NAMES_DIFFER for each in found)
        found += (
            gap for gap in gaps(self.snapshot, self.tables) if not (is_misnamed and gap.kind == "table-not-listed")
        )
        restoring = {restore.path for restore in self.restores}  # that may attach the rows
        splits = (each for each in self.comparison.disasters if each.finding.kind == SPLIT_KEEPER)
        restoring.update(path for split in splits for path, _ in split.places)
        settled = (waits for waits in self.waits if waits.table.path not in restoring)
        found += (each for waits in settled for each in detached_parts.of_replicas(waits, self._accepted))
        found += detached_parts.of_plain_tables(self.snapshot, self._accepted)
        if self._retry_within:
            found += retry_checks.short_windows(self.snapshot, self.tables, self._retry_within)
        found += topology_checks.free_space(self.snapshot)
        has_others = self.has_ddl or self.send_queues or self.comparison.has_plain_tables
        found += (each for each in source_findings(self.snapshot) if each.kind != "no-tables" or not has_others)
        lasting = (each for each in found if not self._is_passing(each))
        return sorted(lasting, key=lambda each: each.severity.rank)

    def root_causes(self) -> list[Finding]:
        """Return what `chsim check` prints: one finding for each root cause, with its symptoms in `also`."""
        unshared = with_keepers_joined(self.comparison.disasters)
        disasters = [*(rebuild.disaster() for rebuild in self.rebuilds), *unshared]
        places = {place for disaster in disasters for place in disaster.places}
        disasters += lost_znodes(self.rule, self.restores, self.databases)
        own = {disaster.finding for disaster in self.comparison.disasters}
        others = [_as_symptom(found, places) for found in self._findings() if found not in own]
        roots = folded(others, self.snapshot, self.waits, disasters)
        shown = {(found.table, found.evidence) for found in roots}  # `folded` returns only disasters with symptoms
        roots += (head for head, _ in unshared if (head.table, head.evidence) not in shown)
        return sorted((found.reviewed(self.rule) for found in roots), key=lambda found: found.severity.rank)

    def _is_passing(self, finding: Finding) -> bool:
        return finding.kind in _PASSING and self.snapshot.is_unsettled(finding.zookeeper_path, finding.replica)

    def unchecked(self) -> list[str]:
        """Return a phrase for each kind of thing that was seen, or may exist, but was not checked."""
        return [*self.comparison.unchecked(), *detached_parts.unchecked(self.waits), *unchecked(self.snapshot)]

    def limits(self) -> list[str]:
        """Return what this source cannot show."""
        notes = []
        unasked = {
            each.name
            for table in self.tables
            for each in table.replicas
            if each.is_active and not (each.server or each.report or self.snapshot.is_unsettled(table.path))
        }
        if unasked and not self.snapshot.is_from_sql:  # there, a finding names them
            notes.append(
                f"Only znodes were read for {listed(sorted(unasked))}. They do not show attempts, exceptions, "
                "running work, SYSTEM STOP, send queues, settings or disks. For those, read the cluster with "
                "--clickhouse."
            )
        replicas = (replica for database in self.databases for replica in database.replicas)
        if unasked := {replica.name for replica in replicas if replica.is_active and not replica.server}:
            notes.append(
                f"system.database_replicas was not read for {listed(sorted(unasked))}. Znodes do not show errors, "
                "tables that recovery set aside, or servers whose database replica was dropped."
            )
        if self.snapshot.is_time_estimated:
            notes.append(
                "The file does not say when it was taken. Ages count from its last change and may be too low."
            )
        return notes


def _as_symptom(found: Finding, places: set[tuple[str, str]]) -> Finding:
    """These kinds are root causes themselves, except at a place whose server lacks the shared table."""
    if found.kind in ("replica-inactive", "database-recovery-failing", "database-replica-lost") and (
        (found.zookeeper_path, found.replica) in places
    ):
        return replace(found, cause=("table-missing", found.replica))
    return found


def source_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Report what could not be read outside the tables."""

    def unknown(kind: str, path: str, evidence: str) -> Finding:
        return Finding(Severity.UNKNOWN, kind, "", path, "", evidence, advice(kind))

    for path, reason in snapshot.unsearched.items():
        yield unknown("unreadable", path, f"Cannot search {path} for tables: {reason}.")
    for server in snapshot.servers:
        if server.error:
            name = labels(snapshot)[server.name]
            known = "".join(f" ({row['replica']})" for row in server.not_loaded[:1] if row["replica"])
            kind, evidence = "server-unreachable", f"Cannot query {name}{known}: {server.error}"
            remedy = "server-lists-nothing" if server.not_loaded else kind
            help_ = advice(remedy, replica=name, may_be_down=refusal_code(server.error) is None or None)
            yield Finding(Severity.UNKNOWN, kind, "", "", "", evidence, help_, cause=(kind, server.name))
    if not snapshot.tables and not selected_states(snapshot):
        yield unknown("no-tables", "", "No replicated tables were found.")
