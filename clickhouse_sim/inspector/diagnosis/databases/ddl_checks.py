"""Checks of the distributed DDL queue.

Each host executes the tasks that list it in order, one at a time unless pool_size is raised. A failure is written to
`finished` and never retried. ClickHouse: DDLWorker.cpp.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.databases.ddl_problems import Problem, behind_it, task_label, unreadable
from clickhouse_sim.inspector.diagnosis.findings import Severity
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.ddl import DdlQueue, Status, Task
from clickhouse_sim.inspector.model.hosts import report_of
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.syntax import clauses, leading_name
from replica.protocol.plurals import listed
from replica.protocol.quoting import abbreviated

_TASK_LIFETIME = 7 * 86400  # the default of task_max_lifetime; expired tasks stay until the next statement
# The host already was in the state that the statement asks for: the object exists, or it does not.
_NOTHING_TO_DO = {"CREATE": (57, 82, 387, 493, 609), "DROP": (60, 81, 192, 511)}


def queue_problems(queue: DdlQueue, snapshot: Snapshot, stuck_after: float) -> Iterator[Problem]:
    yield from unreadable(queue)
    # Cleanup removes `active` first and `finished` last.
    tasks = [each for each in queue.tasks if each.is_complete and ("active" in each.children or not each.children)]
    by_host: dict[str, list[Task]] = defaultdict(list)
    for task in tasks:
        for host in task.hosts:
            by_host[host].append(task)
    checks = _Checks(queue, snapshot, stuck_after)
    for host, own in sorted(by_host.items()):
        yield from checks.waiting(host, own)
        yield from checks.failed(host, own)
    yield from (checks.undecodable(task) for task in tasks if task.problem)


class _HostProgress:
    """The tasks that list one host, sorted by what the host has done with them.

    For example, a host has finished query-1 and query-3, is active in query-4, and has no znode in the others:

        query-1  taken
        query-2  skipped, because the host has taken a later one
        query-3  taken
        query-4  taken and running
        query-5  queued
    """

    def __init__(self, host: str, tasks: list[Task]) -> None:
        self.host = host
        self.taken = [task for task in tasks if host in task.finished or host in task.active]
        self.running = [task for task in self.taken if host not in task.finished]
        untaken = [task for task in tasks if host not in task.finished and host not in task.active]
        reached = self.taken[-1].number if self.taken else -1
        self.skipped = [task for task in untaken if task.number < reached]
        self.queued = untaken[len(self.skipped) :]
        self.last_finish = max((task.finished[host].time for task in tasks if host in task.finished), default=0)

    def could_start(self, task: Task) -> float:
        """Return the time from which the host was free to execute the task."""
        return max(task.time, self.last_finish)

    def passed(self, skipped: Task) -> float:
        """Return the earliest time in the host's znodes of the tasks after one that it has skipped."""
        host = self.host
        later = (task for task in self.taken if task.number > skipped.number)
        return min(task.finished[host].time if host in task.finished else task.active[host] for task in later)


class _Checks:
    def __init__(self, queue: DdlQueue, snapshot: Snapshot, stuck_after: float) -> None:
        self._queue = queue
        self._snapshot = snapshot
        self._now = snapshot.time
        self._stuck_after = stuck_after
        self._when_recent = Severity.UNKNOWN if snapshot.is_time_estimated else None
        self._members = {_cluster(task): task.hosts for task in queue.tasks if task.hosts}

    def waiting(self, host: str, tasks: list[Task]) -> Iterator[Problem]:
        """Report the tasks that the host has not finished. `tasks` are all that list it, in order."""
        progress = _HostProgress(host, tasks)
        if progress.running:
            yield self._still_running(progress)
        elif progress.queued:
            yield self._not_taken(progress)
        if skipped := _unresolved(host, progress.skipped, tasks):
            yield self._skipped(progress, skipped)

    def _still_running(self, progress: _HostProgress) -> Problem:
        """Report a task that the host is executing. It is an error only if other tasks wait behind it."""
        host, path, first = progress.host, self._queue.path, progress.running[0]
        # A host that keeps retrying creates its `active` znode again each time.
        since = min(first.active[host], progress.could_start(first))
        evidence = f"{host} has been executing {task_label(first)} in {path} for {self._age(since)}."
        evidence += behind_it(progress.queued)
        severity = self._if_overdue(since, Severity.ERROR if progress.queued else Severity.WARNING)
        return Problem(severity, "ddl-task-running", path, host, evidence, progress.running + progress.queued)

    def _not_taken(self, progress: _HostProgress) -> Problem:
        """Report a host that executes nothing although tasks wait. That is normal if it has left the cluster."""
        host, path, queued = progress.host, self._queue.path, progress.queued
        since = progress.could_start(queued[0])
        is_connected = self._queue.connected.get(host)  # None if the release does not record it
        has_left = all(host not in self._members[_cluster(task)] for task in queued)

        evidence = f"{host} has not taken {task_label(queued[0])} in {path} for {self._age(since)}."
        evidence += behind_it(queued[1:])
        if not progress.taken:
            evidence += " It has taken none of the tasks in the queue."
        if is_connected:
            evidence += " Its DDL worker is connected."
        elif is_connected is not None:
            evidence += " No server is connected as this host."
        if has_left:
            evidence += " Later tasks for the same cluster no longer list it."

        severity = self._if_overdue(since, Severity.INFO if has_left else Severity.ERROR)
        report = report_of(self._snapshot, host.rpartition(":")[0])
        is_running = is_connected or (report and report.rows)
        values = {"is_stopped": None if is_running else True}
        return Problem(severity, "ddl-host-absent", path, host, evidence, queued, values)

    def _skipped(self, progress: _HostProgress, skipped: list[Task]) -> Problem:
        """Report the tasks that the host has passed without executing them."""
        host, path = progress.host, self._queue.path
        evidence = (
            f"{host} has taken later tasks in {path}, but not {listed(map(task_label, skipped), 1)}. "
            "Its schema may differ from that of the other hosts."
        )
        # A host that catches up during the read seems to have passed the tasks that were read first.
        since = progress.passed(skipped[0])
        severity = self._if_overdue(since, self._unless_expired(skipped[-1], Severity.WARNING))
        return Problem(severity, "ddl-task-skipped", path, host, evidence, skipped)

    def failed(self, host: str, tasks: list[Task]) -> Iterator[Problem]:
        """Report the tasks that failed on this host and succeeded on another.

        A task that failed everywhere changed nothing, and its client got the error.
        """
        failed = [task for task in tasks if host in task.finished and task.finished[host].code and _succeeded(task)]
        groups: dict[Severity, list[Task]] = defaultdict(list)
        for task in _unresolved(host, failed, tasks):
            is_harmless = task.finished[host].code in _NOTHING_TO_DO.get(task.query.partition(" ")[0], ())
            groups[Severity.INFO if is_harmless else self._unless_expired(task, Severity.WARNING)].append(task)
        for severity, (first, *rest) in groups.items():
            evidence = (
                f"{task_label(first)} in {self._queue.path} succeeded on {listed(_succeeded(first))}, but failed on "
                f"{host} {self._age(first.finished[host].time)} ago: {_error(first.finished[host])}."
            )
            if rest:
                evidence += f" So did {listed(task.name for task in rest)}."
            yield Problem(severity, "ddl-task-failed", self._queue.path, host, evidence, [first, *rest])

    def undecodable(self, task: Task) -> Problem:
        """Servers that cannot parse a task report an error and skip it. They may know a format that we do not."""
        evidence = f"{task.name} in {self._queue.path} cannot be decoded: {task.problem}."
        errors = {host: status for host, status in task.finished.items() if status.code}
        if errors:
            evidence += f" {listed(errors)} rejected it: {_error(next(iter(errors.values())))}."
        if task.active:
            evidence += f" It is active on {listed(task.active)}."
        severity = Severity.WARNING if errors else Severity.UNKNOWN
        severity = severity if task.active else self._unless_expired(task, severity)
        return Problem(severity, "ddl-task-undecodable", self._queue.path, "", evidence, [task])

    def _if_overdue(self, time: float, severity: Severity) -> Severity | None:
        return severity if max(0, self._now - time) >= self._stuck_after else self._when_recent

    def _unless_expired(self, task: Task, severity: Severity) -> Severity:
        return Severity.INFO if self._now - task.time > _TASK_LIFETIME else severity

    def _age(self, time: float) -> str:
        return duration(max(0, self._now - time))


def _unresolved(host: str, missed: list[Task], tasks: list[Task]) -> list[Task]:
    """Leave out what reached the host by replication, was repeated on it, or concerns an object dropped since."""
    if not missed:
        return []
    done = {_effect(task): task.number for task in tasks if host in _succeeded(task)}
    dropped = {task.target[1:]: task.number for task in tasks if task.target and _is_dropped_everywhere(task)}
    return [
        task
        for task in missed
        if host not in task.replicated
        and done.get(_effect(task), -1) < task.number
        and not (task.target and dropped.get(task.target[1:], -1) > task.number)
    ]


def _effect(task: Task) -> object:
    """Two statements with hidden strings may differ in them."""
    if task.target or HIDDEN in task.query:
        return task.target or task.name
    stated = clauses(task.query, "IF NOT EXISTS", "IF EXISTS", "ON CLUSTER")
    texts = (leading_name(text)[1] if keyword == "ON CLUSTER" else text for keyword, text in stated.items())
    return " ".join(filter(None, texts))


def _is_dropped_everywhere(task: Task) -> bool:
    codes = (0, *_NOTHING_TO_DO["DROP"])
    return task.query.startswith("DROP") and all(
        host in task.finished and task.finished[host].code in codes for host in task.hosts
    )


def _succeeded(task: Task) -> list[str]:
    return [host for host, status in task.finished.items() if status.code == 0 and host not in task.unreplicated]


def _cluster(task: Task) -> str:
    name, _ = leading_name(clauses(task.query, "ON CLUSTER").get("ON CLUSTER", ""))
    return ".".join(name) or task.name


def _error(status: Status) -> str:
    return abbreviated(status.message.strip().partition("\n")[0], 300).rstrip(".") or f"code {status.code}"
