"""Checks of the replicas of a Replicated database.

A replica executes the committed entries in order, and retries a failing one without writing the error to ZooKeeper.
ClickHouse: DatabaseReplicatedWorker.cpp.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.databases.database_remedies import remedy_values
from clickhouse_sim.inspector.diagnosis.databases.ddl_problems import Problem, behind_it, task_label, unreadable
from clickhouse_sim.inspector.diagnosis.findings import READ_ONLY_TABLE, Severity
from clickhouse_sim.inspector.diagnosis.recovery.restores import database_steps
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.database_servers import DatabaseServer, may_have_rows
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica, Task
from clickhouse_sim.inspector.sources.discovery import sql_name
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.system_tables import SET_ASIDE
from replica.api.errors import TableIsReadOnly
from replica.protocol.plurals import listed
from replica.protocol.quoting import abbreviated

_INACTIVE = "database-replica-inactive"
_LOST = "database-replica-lost"
_BEHIND = "database-replica-behind"


class _Stall(NamedTuple):
    """Why a replica is not up to date."""

    kind: str
    evidence: str
    since: float | None = None  # when it began, if it is normal for a while


def database_problems(database: Database, snapshot: Snapshot, stuck_after: float) -> Iterator[Problem]:
    """Report the problems of a Replicated database: in its znodes, on its servers and in its log."""
    yield from unreadable(database)
    for replica in database.replicas:
        yield from _stalled(database, replica, snapshot, stuck_after)
    for replica in database.all_replicas:
        if server := replica.server:
            yield from _unregistered(database, replica, server)
            yield from _set_aside(database, server)
            yield from _failing_mutations(database, replica, server)
    for task in database.tasks:
        if task.problem and not any(task in database.pending(replica) for replica in database.replicas):
            evidence = f"{task.name} in {database.path} cannot be decoded: {task.problem}. No replica waits for it."
            yield Problem(Severity.INFO, "ddl-task-undecodable", database.path, "", evidence, [task])


def _stalled(
    database: Database, replica: DatabaseReplica, snapshot: Snapshot, stuck_after: float
) -> Iterator[Problem]:
    """Report a replica that is not up to date. A recent stall is a normal wait, unless the server has an error."""
    pending = database.pending(replica)
    stall = _stall(database, replica, pending, snapshot.time)
    if stall is None:
        return
    if failure := _failure(stall.kind, replica, pending):
        stall = _Stall(failure, stall.evidence)
    severity: Severity | None = Severity.ERROR
    if stall.since is not None and max(0, snapshot.time - stall.since) < stuck_after:
        severity = Severity.UNKNOWN if snapshot.is_time_estimated else None
    problem = _problem(severity, stall.kind, database, replica, stall.evidence)
    if failure and pending and replica.server and (path := _read_only_replica(replica.server, pending[0])):
        problem = replace(problem, cause=(READ_ONLY_TABLE, path))
    yield problem


def _read_only_replica(server: DatabaseServer, task: Task) -> str:
    """Return the path of the server's replica if the task fails because its table is read-only, or ""."""
    if server.error_code == TableIsReadOnly.code:
        for row in server.rows("replicas"):
            if row["is_readonly"] and task.changed_table in (row["table"], f"{row['database']}.{row['table']}"):
                return f"{row['zookeeper_path'].rstrip('/')}/replicas/{row['replica_name']}"
    return ""


def _unregistered(database: Database, replica: DatabaseReplica, server: DatabaseServer) -> Iterator[Problem]:
    """Report a server that has the database, but no replica in its znodes."""
    if replica not in database.unregistered:
        return
    evidence = f"{replica.host} has the database {server.database}, but {replica.name} is not registered."
    if replica in database.dropped:
        dropped = _problem(Severity.ERROR, "database-replica-dropped", database, replica, evidence)
        steps, choices = database_steps([database], lambda other: other.host)
        yield replace(dropped, values={"restore": steps or None, "choices": choices})
    elif database.path not in database.gaps:
        yield _problem(Severity.UNKNOWN, "database-replica-not-found", database, replica, evidence)


def _problem(
    severity: Severity | None, kind: str, database: Database, replica: DatabaseReplica, evidence: str
) -> Problem:
    """Return a problem of the replica, with its server's error and the values for its remedy."""
    if replica.server and replica.server.error:
        evidence += f" It reports: {abbreviated(replica.server.error, 400).rstrip('.')}."
    values, pending = remedy_values(database, replica), database.pending(replica)
    return Problem(severity, kind, database.path, replica.name, evidence, pending, values, replica.names)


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
    if kind == _LOST and server.status["is_readonly"]:
        return "database-recovery-failing"
    return "database-entry-failing" if kind == _BEHIND and pending else None


def _stall(database: Database, replica: DatabaseReplica, pending: list[Task], now: float) -> _Stall | None:
    """Return the first of these that holds: the replica was dropped, is lost, is not active, or is behind."""
    name, pointer, end = _label(database, replica), replica.log_ptr, database.max_log_ptr
    age = duration(max(0, now - replica.moved))
    if replica.is_dropped:
        return _Stall(_INACTIVE, f"{name} was dropped {age} ago, but its znodes remain.", replica.moved)
    if pointer is None or end is None:
        return _Stall(_INACTIVE, f"{name} is not active.") if replica.is_active is False else None

    position = f"Its log_ptr is {pointer} of {end} and last moved {age} ago."
    if pointer == 0 and not replica.is_active:
        return _Stall(_LOST, f"{name} was added {age} ago and has not copied the tables yet.", replica.moved)
    is_beyond_log = database.logs_to_keep is not None and pointer + database.logs_to_keep < end
    if is_beyond_log and not _is_following(replica, pending, end):
        return _Stall(_LOST, f"{name} is lost: the log keeps {database.logs_to_keep:,} entries. {position}")
    if replica.is_marked_lost:
        return _Stall(_LOST, f"{name} has its digest reset, and must recover. {position}")
    if replica.is_active is False or (replica.server and replica.server.status["is_readonly"]):
        return _Stall(_INACTIVE, f"{name} is not active{_why_inactive(replica)}. {position}")

    if pending:
        evidence = f"{name} is behind. {position} {_next_step(pending[0], replica)}{behind_it(pending[1:])}"
        return _Stall(_BEHIND, evidence, max(pending[0].time, replica.moved))
    if pointer < end and not _has_finished(database, replica, end):
        evidence = f"{name} is behind. {position} The entries that it needs were not found in the log."
        return _Stall(_BEHIND, evidence, max(database.moved, replica.moved))
    return None


def _label(database: Database, replica: DatabaseReplica) -> str:
    """Return a phrase such as "s1|r2 of the database shop at /databases/shop"."""
    called = replica.server.database if replica.server else database.name
    place = f"{called} at {database.path}" if called else database.path
    return f"{replica.name} of the database {place}"


def _is_following(replica: DatabaseReplica, pending: list[Task], end: int) -> bool:
    """Return whether an active replica lacks at most the last entry.

    Skipped entries do not move log_ptr, so after many of them the next statement is far ahead of it.
    """
    return bool(replica.is_active) and all(task.number >= end for task in pending)


def _has_finished(database: Database, replica: DatabaseReplica, number: int) -> bool:
    return any(task.number == number and replica.name in task.finished for task in database.tasks)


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
