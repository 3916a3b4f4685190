"""Checks of the replicas of a Replicated database.

A replica executes the committed entries in order, and retries a failing one without writing the error to ZooKeeper.
ClickHouse: DatabaseReplicatedWorker.cpp.
"""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.ddl_problems import Problem, behind_it, task_label, unreadable
from clickhouse_sim.inspector.diagnosis.findings import Severity
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.ddl import Database, DatabaseReplica, Task
from clickhouse_sim.inspector.sources.snapshot import Snapshot


def database_problems(database: Database, snapshot: Snapshot, stuck_after: float) -> Iterator[Problem]:
    yield from unreadable(database)
    for replica in database.replicas:
        pending = database.pending(replica)
        if state := _state(database, replica, pending, snapshot.time):
            kind, since, evidence = state
            severity: Severity | None = Severity.ERROR
            if since is not None and max(0, snapshot.time - since) < stuck_after:
                severity = Severity.UNKNOWN if snapshot.is_time_estimated else None
            yield Problem(severity, kind, database.path, replica.name, evidence, pending)
    for task in database.tasks:
        if task.problem and not any(task in database.pending(each) for each in database.replicas):
            evidence = f"{task.name} in {database.path} cannot be decoded: {task.problem}. No replica waits for it."
            yield Problem(Severity.INFO, "ddl-task-undecodable", database.path, "", evidence, [task])


def _state(
    database: Database, replica: DatabaseReplica, pending: list[Task], now: float
) -> tuple[str, float | None, str] | None:
    """Return the kind, since when it holds if it is normal for a while, and the evidence."""
    name, pointer, end = f"{replica.name} of the database {database.path}", replica.log_ptr, database.max_log_ptr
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
    if database.logs_to_keep is not None and pointer + database.logs_to_keep < end:
        return (
            "database-replica-lost",
            None,
            f"{name} is lost: the log keeps {database.logs_to_keep:,} entries. {position}",
        )
    if replica.is_marked_lost:
        return "database-replica-lost", None, f"{name} has reset its digest after repeated failures. {position}"
    if replica.is_active is False:
        return "database-replica-inactive", None, f"{name} is not active. {position}"
    if pending:
        first = pending[0]
        evidence = f"{name} is behind. {position} {_next_step(first, replica)}{behind_it(pending[1:])}"
        return "database-replica-behind", max(first.time, replica.moved), evidence
    if pointer < end and not any(task.number == end and replica.name in task.finished for task in database.tasks):
        evidence = f"{name} is behind. {position} The entries that it needs were not found in the log."
        return "database-replica-behind", max(database.moved, replica.moved), evidence
    return None


def _next_step(task: Task, replica: DatabaseReplica) -> str:
    if task.problem:
        return f"The next entry, {task.name}, cannot be decoded: {task.problem}."
    if replica.name in task.active:
        return f"It is executing or retrying {task_label(task)}."
    if "try" in task.children:
        return f"It waits for the initiator to commit {task_label(task)}."
    return f"It has not finished {task_label(task)}."
