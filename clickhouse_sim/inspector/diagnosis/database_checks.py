"""Checks of the replicas of a Replicated database.

A replica executes the committed entries in order, and retries a failing one without writing the error to ZooKeeper.
ClickHouse: DatabaseReplicatedWorker.cpp.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.database_remedies import remedy_values
from clickhouse_sim.inspector.diagnosis.ddl_problems import Problem, behind_it, task_label, unreadable
from clickhouse_sim.inspector.diagnosis.findings import Severity
from clickhouse_sim.inspector.diagnosis.restores import database_steps
from clickhouse_sim.inspector.diagnosis.wording import duration, listed
from clickhouse_sim.inspector.model.database_servers import DatabaseServer, may_have_rows
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica, Task
from clickhouse_sim.inspector.sources.discovery import sql_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.system_tables import SET_ASIDE
from replica.protocol.quoting import abbreviated


def database_problems(database: Database, snapshot: Snapshot, stuck_after: float) -> Iterator[Problem]:
    def problem(severity: Severity | None, kind: str, replica: DatabaseReplica, evidence: str) -> Problem:
        if replica.server and replica.server.error:
            evidence += f" It reports: {abbreviated(replica.server.error, 400).rstrip('.')}."
        values, pending = remedy_values(database, replica), database.pending(replica)
        return Problem(severity, kind, database.path, replica.name, evidence, pending, values, replica.names)

    yield from unreadable(database)
    for replica in database.replicas:
        pending = database.pending(replica)
        if state := _state(database, replica, pending, snapshot.time):
            kind, since, evidence = state
            if failure := _failure(kind, replica, pending):
                kind, since = failure, None
            severity: Severity | None = Severity.ERROR
            if since is not None and max(0, snapshot.time - since) < stuck_after:
                severity = Severity.UNKNOWN if snapshot.is_time_estimated else None
            yield problem(severity, kind, replica, evidence)
    for replica in database.all_replicas:
        if not (server := replica.server):
            continue
        if replica in database.unregistered:
            evidence = f"{replica.host} has the database {server.database}, but {replica.name} is not registered."
            if replica in database.dropped:
                dropped = problem(Severity.ERROR, "database-replica-dropped", replica, evidence)
                steps, choices = database_steps([database], lambda other: other.host)
                yield replace(dropped, values={"restore": steps or None, "choices": choices})
            elif database.path not in database.gaps:
                yield problem(Severity.UNKNOWN, "database-replica-not-found", replica, evidence)
        yield from _set_aside(database, server)
        yield from _failing_mutations(database, replica, server)
    if snapshot.time - database.moved >= stuck_after:
        yield from _different_shards(database)
    for task in database.tasks:
        if task.problem and not any(task in database.pending(each) for each in database.replicas):
            evidence = f"{task.name} in {database.path} cannot be decoded: {task.problem}. No replica waits for it."
            yield Problem(Severity.INFO, "ddl-task-undecodable", database.path, "", evidence, [task])


def _different_shards(database: Database) -> Iterator[Problem]:
    """Recovery keeps a replicated table as it is, so a shard whose replicas all recover can miss an ALTER."""
    columns: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for server in filter(None, (replica.server for replica in database.replicas)):
        for row in server.rows("tables") if server.status["log_ptr"] == database.max_log_ptr else ():
            if (table := server.writable.get(row["name"])) and not table.queue:
                text = row["create_table_query"].partition(" (")[2].partition(" ENGINE = ")[0]
                columns[row["name"]][server.status["shard_name"]].add(text)
    for name, shards in sorted(columns.items()):
        first = min(shards)
        if others := [shard for shard in sorted(shards) if shards[shard].isdisjoint(shards[first])]:
            evidence = (
                f"The structure of {database.name}.{name} differs between shard {first} and {listed(others)}, "
                "although no entry is pending. A recovery may have skipped an ALTER."
            )
            yield Problem(Severity.WARNING, "database-shards-differ", database.path, "", evidence)


def _failing_mutations(database: Database, replica: DatabaseReplica, server: DatabaseServer) -> Iterator[Problem]:
    """An entry is finished once its mutation is recorded. On a non-replicated table, no znode shows the rest."""
    replicated = {row["table"] for row in server.rows("replicas")}
    for row in server.rows("mutations"):
        if row["latest_fail_reason"] and not row["is_done"] and row["table"] not in replicated:
            evidence = (
                f"{row['mutation_id']} of the non-replicated table {sql_name((server.database, row['table']))} fails "
                f"on {replica.host}: {abbreviated(row['latest_fail_reason'], 400).rstrip('.')}."
            )
            kind, values = "database-mutation-failing", {"host": replica.host}
            yield Problem(Severity.ERROR, kind, database.path, replica.name, evidence, (), values, replica.names)


def _set_aside(database: Database, server: DatabaseServer) -> Iterator[Problem]:
    """A replicated table is set aside only if it was dropped, detached or replaced, so no table misses its rows."""
    for suffix, severity in zip(SET_ASIDE, (Severity.WARNING, Severity.INFO), strict=True):
        tables = {row["name"] for row in server.rows("tables", suffix) if may_have_rows(row)}
        tables |= {row["table"] for row in server.rows("detached_parts", suffix)}
        if names := [sql_name((server.database + suffix, table)) for table in sorted(tables)]:
            evidence = f"The recovery of {server.replica} moved rows out of {server.database}, to {listed(names)}."
            yield Problem(severity, "database-tables-set-aside", database.path, server.replica, evidence)


def _failure(kind: str, replica: DatabaseReplica, pending: list[Task]) -> str | None:
    """Return a more specific kind if the server reports an error, and has not moved since the znodes were read."""
    server = replica.server
    if (
        not (server and server.error)
        or server.status["is_session_expired"]
        or server.status["log_ptr"] != replica.log_ptr
    ):
        return None
    if kind == "database-replica-lost" and server.status["is_readonly"]:
        return "database-recovery-failing"
    return "database-entry-failing" if kind == "database-replica-behind" and pending else None


def _state(
    database: Database, replica: DatabaseReplica, pending: list[Task], now: float
) -> tuple[str, float | None, str] | None:
    """Return the kind, since when it holds if it is normal for a while, and the evidence."""
    called = replica.server.database if replica.server else database.name
    place = f"{called} at {database.path}" if called else database.path
    name, pointer, end = f"{replica.name} of the database {place}", replica.log_ptr, database.max_log_ptr
    age = duration(max(0, now - replica.moved))
    if replica.is_dropped:
        return "database-replica-inactive", replica.moved, f"{name} was dropped {age} ago, but its znodes remain."
    if pointer is None or end is None:
        is_down = replica.is_active is False
        return ("database-replica-inactive", None, f"{name} is not active.") if is_down else None
    position = f"Its log_ptr is {pointer} of {end} and last moved {age} ago."
    if pointer == 0 and not replica.is_active:
        return (
            "database-replica-lost",
            replica.moved,
            f"{name} was added {age} ago and has not copied the tables yet.",
        )
    # Skipped entries do not move log_ptr, so after many of them the next statement is far ahead of it.
    is_following = replica.is_active and all(task.number >= end for task in pending)
    if database.logs_to_keep is not None and pointer + database.logs_to_keep < end and not is_following:
        return (
            "database-replica-lost",
            None,
            f"{name} is lost: the log keeps {database.logs_to_keep:,} entries. {position}",
        )
    if replica.is_marked_lost:
        return "database-replica-lost", None, f"{name} has its digest reset, and must recover. {position}"
    if replica.is_active is False or (replica.server and replica.server.status["is_readonly"]):
        return "database-replica-inactive", None, f"{name} is not active{_why_inactive(replica)}. {position}"
    if pending:
        first = pending[0]
        evidence = f"{name} is behind. {position} {_next_step(first, replica)}{behind_it(pending[1:])}"
        return "database-replica-behind", max(first.time, replica.moved), evidence
    if pointer < end and not any(task.number == end and replica.name in task.finished for task in database.tasks):
        evidence = f"{name} is behind. {position} The entries that it needs were not found in the log."
        return "database-replica-behind", max(database.moved, replica.moved), evidence
    return None


def _why_inactive(replica: DatabaseReplica) -> str:
    if replica.server:
        return ": its server has no session" if replica.server.status["is_session_expired"] else ": it is read-only"
    if replica.member and replica.member.is_down:
        return f": {replica.host} is not running"
    is_absent = replica.member and "database_replicas" in replica.member.rows
    return f": {replica.host} runs, but does not have the database" if is_absent else ""


def _next_step(task: Task, replica: DatabaseReplica) -> str:
    if task.problem:
        return f"The next entry, {task.name}, cannot be decoded: {task.problem}."
    if replica.name in task.active:
        return f"It is executing or retrying {task_label(task)}."
    if "try" in task.children:
        return f"It waits for the initiator to commit {task_label(task)}."
    return f"It has not finished {task_label(task)}."
