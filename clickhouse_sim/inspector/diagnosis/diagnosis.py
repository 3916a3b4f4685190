"""The entry point: everything that can be concluded from one snapshot."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis import (
    disk_checks,
    part_checks,
    replica_checks,
    shard_checks,
    table_checks,
    topology_checks,
)
from clickhouse_sim.inspector.diagnosis.advice import advice
from clickhouse_sim.inspector.diagnosis.causes import STUCK_AFTER_SECONDS, reported_reason
from clickhouse_sim.inspector.diagnosis.coverage import gaps, unchecked
from clickhouse_sim.inspector.diagnosis.database_checks import database_problems
from clickhouse_sim.inspector.diagnosis.ddl_checks import queue_problems
from clickhouse_sim.inspector.diagnosis.ddl_problems import with_stalled_table
from clickhouse_sim.inspector.diagnosis.explanations import Explanation, Question, explain
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.absence import explain_absences
from clickhouse_sim.inspector.model.database_servers import may_replicate_ddl
from clickhouse_sim.inspector.model.ddl import decode_databases, decode_queues
from clickhouse_sim.inspector.model.decoding import decode_tables
from clickhouse_sim.inspector.model.servers import selected_states
from clickhouse_sim.inspector.model.shards import send_queues, unfinished_moves
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.discovery import is_below
from clickhouse_sim.inspector.sources.snapshot import Snapshot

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
    part_checks.intersections,
    part_checks.divergence,
    part_checks.checksums,
    part_checks.part_counts,
    disk_checks.registration,
    disk_checks.detached,
    table_checks.drops,
    table_checks.locks,
    table_checks.zero_copy_locks,
    table_checks.quorums,
    table_checks.unknown_ages,
    table_checks.growth,
)


class Diagnosis:
    def __init__(self, snapshot: Snapshot, stuck_after: float = STUCK_AFTER_SECONDS) -> None:
        self.snapshot = snapshot
        self.tables = decode_tables(snapshot)
        self.ddl_queues = decode_queues(snapshot)
        self.databases = decode_databases(snapshot)
        explain_absences(snapshot, self.tables, [*self.ddl_queues, *self.databases])
        self.waits = [Waits(table, stuck_after) for table in self.tables]
        problems = [
            *(each for queue in self.ddl_queues for each in queue_problems(queue, snapshot, stuck_after)),
            *(each for database in self.databases for each in database_problems(database, snapshot, stuck_after)),
        ]
        self.ddl_problems = [with_stalled_table(each, self.waits) for each in problems]
        self.send_queues = send_queues(snapshot)
        moves = list(map(unfinished_moves, self.tables))
        self.moves = [each for own in moves for each in own]
        self.shard_problems = [
            *(each for queue in self.send_queues for each in shard_checks.queue_problems(queue)),
            *(each for own in moves for each in shard_checks.move_problems(own, self.tables, stuck_after)),
        ]

    @property
    def has_ddl(self) -> bool:
        """Whether there was something to check apart from tables."""
        return any(each.tasks for each in self.ddl_queues) or any(each.all_replicas for each in self.databases)

    def explanations(self, question: Question) -> list[Explanation]:
        """Return the explanations, the worst first."""
        found = [each for waits in self.waits for each in explain(waits, question)]
        found += filter(None, (each.explanation(question, self.snapshot.time) for each in self.ddl_problems))
        found += filter(None, (each.explanation(question) for each in self.shard_problems))
        return sorted(found, key=lambda each: each.verdict.rank)

    def findings(self) -> list[Finding]:
        """Return the findings, the worst first."""
        found = [
            each
            for waits in self.waits
            for check in ((table_checks.drops,) if table_checks.is_dropped(waits.table) else _CHECKS)
            for each in check(waits)
        ]
        found += filter(None, (each.finding() for each in self.ddl_problems))
        found += filter(None, (each.finding() for each in self.shard_problems))
        found += topology_checks.split_shards(self.snapshot, self.tables)
        found += unregistered(self.snapshot, self.tables)
        found += gaps(self.snapshot, self.tables)
        found += disk_checks.non_replicated(self.snapshot)
        has_others = self.has_ddl or self.send_queues
        found += (each for each in source_findings(self.snapshot) if each.kind != "no-tables" or not has_others)
        return sorted(found, key=lambda each: list(Severity).index(each.severity))

    def unchecked(self) -> list[str]:
        """Return a phrase for each kind of thing that was seen, or may exist, but was not checked."""
        return unchecked(self.snapshot)

    def limits(self) -> list[str]:
        """Return what this source cannot show."""
        notes = []
        unasked = {
            each.name for table in self.tables for each in table.replicas if each.is_active and not each.server
        }
        if unasked:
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


def unregistered(snapshot: Snapshot, tables: list[Table]) -> Iterator[Finding]:
    """Report the tables of servers that have no znodes here.

    A server can stay writable for a while after its znodes are deleted. From here, that looks the same as a table
    in another ZooKeeper, or one that was created after the znodes were read.
    """
    states = (replica.server for table in tables for replica in table.replicas)
    matched = {(state.server, state.table_name) for state in states if state}
    hidden = [*snapshot.unsearched, *(table.path for table in tables if table.node("replicas").gap)]
    for state in selected_states(snapshot):
        name, path, replica = state.table_name, state.status["zookeeper_path"], state.status["replica_name"]
        if (state.server, name) in matched:
            continue
        is_hidden, absent = (
            any(is_below(path, each) for each in hidden),
            f"{path}/replicas/{replica} was not found",
        )
        if state.status["is_readonly"] and not path:
            severity, kind, replica = Severity.ERROR, "table-not-loaded", state.server
            evidence = f"The table is read-only on {state.server}.{reported_reason(state)}"
        elif state.status["is_readonly"]:
            severity, kind = Severity.ERROR, "replica-readonly" if is_hidden else "znodes-missing"
            evidence = f"The table is read-only on {state.server}, and {absent}."
        elif is_hidden:
            continue  # already reported as unreadable
        else:
            severity, kind = Severity.UNKNOWN, "replica-not-found"
            evidence = f"{state.server} has the table {'.'.join(name)}, but {absent}."
        remedy = advice(kind, name, path, replica, replicates_ddl=may_replicate_ddl(snapshot, name[0]))
        yield Finding(severity, kind, ".".join(name), path, replica, evidence, *remedy)


def source_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Report what could not be read outside the tables."""

    def unknown(kind: str, path: str, evidence: str) -> Finding:
        return Finding(Severity.UNKNOWN, kind, "", path, "", evidence, *advice(kind))

    for path, reason in snapshot.unsearched.items():
        yield unknown("unreadable", path, f"Cannot search {path} for tables: {reason}.")
    for server in snapshot.servers:
        if server.error:
            yield unknown("server-unreachable", "", f"Cannot query {server.name}: {server.error}")
    if not snapshot.tables and not selected_states(snapshot):
        yield unknown("no-tables", "", "No replicated tables were found.")
