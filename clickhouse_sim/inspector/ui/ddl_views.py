"""The JSON documents for DDL queues and Replicated databases."""

from __future__ import annotations

from collections import Counter, defaultdict

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.cautions import caution
from clickhouse_sim.inspector.model.ddl import Database, DdlQueue, Task
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.ui.lists import matcher, paged

Log = DdlQueue | Database

_UNFINISHED = {"running", "pending", "unknown"}


def ddl_logs(diagnosis: Diagnosis) -> list[Log]:
    return [*diagnosis.ddl_queues, *diagnosis.databases]


def log_name(log: Log) -> str:
    return "DDL queue" if isinstance(log, DdlQueue) else "Replicated database"


def ddl_summary(log: Log) -> Row:
    return {
        "path": log.path,
        "name": log_name(log),
        "hosts": len(log.hosts if isinstance(log, DdlQueue) else log.replicas),
        "tasks": len(log.tasks),
        "unfinished": sum(map(_is_unfinished, _states(log).values())),
    }


def ddl_view(log: Log, query: str, state: str, page: int) -> Row:
    """List the unfinished tasks in the order of their execution, then the others, the newest first."""
    states, matches = _states(log), matcher(query)
    tasks = [
        task
        for task in log.tasks
        if (not state or state in states[task.name].values()) and matches(task.name, task.query, *states[task.name])
    ]
    tasks.sort(key=lambda task: (0, task.number) if _is_unfinished(states[task.name]) else (1, -task.number))
    return {
        "path": log.path,
        "name": log_name(log),
        "max_log_ptr": log.max_log_ptr if isinstance(log, Database) else None,
        "hosts": _hosts(log, Counter(pair for each in states.values() for pair in each.items())),
        "tasks": paged(tasks, page, lambda task: _task(task, states[task.name])),
    }


def _is_unfinished(states: dict[str, str]) -> bool:
    return not _UNFINISHED.isdisjoint(states.values())


def _states(log: Log) -> dict[str, dict[str, str]]:
    """Return the state of each task on each host."""
    if isinstance(log, DdlQueue):
        # A host takes tasks in order, so it does not return to one that is before its latest.
        latest = {host: task.number for task in log.tasks for host in (*task.active, *task.finished)}
        return {
            task.name: {
                host: _state(task, host, is_pending=task.number > latest.get(host, -1))
                for host in (*task.hosts, *task.active, *task.finished)
            }
            for task in log.tasks
        }
    states: dict[str, dict[str, str]] = {task.name: {} for task in log.tasks}
    for replica in log.replicas:
        waiting = {task.name for task in log.pending(replica)}
        for task in log.tasks:
            is_pending = None if replica.log_ptr is None else task.name in waiting
            states[task.name][replica.name] = _state(task, replica.name, is_pending=is_pending)
    return states


def _state(task: Task, host: str, *, is_pending: bool | None) -> str:
    if status := task.finished.get(host):
        return {0: "done", None: "unknown"}.get(status.code, "failed")
    if host in task.active:
        return "running"
    if is_pending is None or not task.is_complete:
        return "unknown"
    return "pending" if is_pending else "skipped"


def _hosts(log: Log, counts: Counter[tuple[str, str]]) -> list[Row]:
    hosts: list[tuple[str, bool | None, int | None]]
    if isinstance(log, DdlQueue):
        hosts = [(name, log.connected.get(name), None) for name in log.hosts]
    else:
        hosts = [(each.name, each.is_active, each.log_ptr) for each in log.replicas]
    return [
        {
            "name": name,
            "state": {True: "active", False: "inactive", None: "unknown"}[is_active],
            "log_ptr": log_ptr,
            **{state: counts[name, state] for state in ("done", "failed", "running", "pending")},
        }
        for name, is_active, log_ptr in hosts
    ]


def _task(task: Task, states: dict[str, str]) -> Row:
    messages = defaultdict(str, {host: status.message for host, status in task.finished.items() if status.code})
    return {
        "name": task.name,
        "time": task.time,
        "query": task.query,
        "problem": task.problem,
        "hosts": [
            {"name": host, "state": state, "message": messages[host], "caution": caution(messages[host])}
            for host, state in states.items()
        ],
    }
