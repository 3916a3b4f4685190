"""A problem in a DDL log, which `check` reports as a finding and `why` as an explanation."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from clickhouse_sim.inspector.diagnosis.causes import Verdict
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.waits.explanations import Explanation, Question, explain
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.ddl import DdlLog, Task
from replica.protocol.plurals import listed
from replica.protocol.quoting import abbreviated

_NO_WAITS = ("unreadable", "database-tables-set-aside", "database-shards-differ")
_VERDICTS = {Severity.ERROR: Verdict.STUCK, Severity.WARNING: Verdict.STUCK, Severity.UNKNOWN: Verdict.UNKNOWN}


@dataclass(frozen=True, slots=True)
class Problem:
    """`severity` is None for a normal wait. `tasks` are the affected ones, starting with the cause.

    `values` fill in the remedy, and `aliases` are other names of the host. `remedy` replaces that of the kind.
    `cause` is that of its finding.
    """

    severity: Severity | None
    kind: str
    path: str
    host: str
    evidence: str
    tasks: Sequence[Task] = ()
    values: Mapping[str, Any] = field(default_factory=dict)
    aliases: Sequence[str] = ()
    remedy: Advice | None = None
    cause: tuple[str, str] | None = None

    def finding(self) -> Finding | None:
        if self.severity is None:
            return None
        return Finding(
            self.severity, self.kind, "", self.path, self.host, self.evidence, self._advice(), (), self.cause
        )

    def explanation(self, question: Question, now: float) -> Explanation | None:
        names = [task.name for task in self.tasks if question.is_general or question.entry == task.name]
        is_asked = question.replica in (None, self.host, *self.aliases) and (question.is_general or names)
        if not is_asked or self.severity is Severity.INFO or self.kind in _NO_WAITS:
            return None
        age = max((now - task.time for task in self.tasks if task.name in names), default=0)
        verdict, help_ = (_VERDICTS[self.severity], self._advice()) if self.severity else (Verdict.WAITING, Advice())
        return Explanation(
            verdict, self.kind, "", self.path, self.host, names, [], max(0, int(age)), self.evidence, help_
        )

    def _advice(self) -> Advice:
        task = self.tasks[0].name if self.tasks else None
        return self.remedy or advice(self.kind, path=self.path, replica=self.host, task=task, **self.values)


def with_stalled_table(problem: Problem, tables: list[Waits]) -> Problem:
    """Add why the table of a running statement is stalled. Such a statement waits for the table's replicas."""
    if not (problem.severity and problem.tasks and problem.host in problem.tasks[0].active):
        return problem
    changed = problem.tasks[0].changed_table
    names = (changed, f"{problem.values.get('database')}.{changed}")  # the log of a database omits its name
    for waits in tables:
        if waits.table.name not in names:
            continue
        for wait in explain(waits):
            if wait.verdict is Verdict.STUCK and (wait.entries or wait.mutations):
                stall = f"Its table is stalled by {wait.cause} in {wait.zookeeper_path}: {wait.explanation}"
                return replace(problem, evidence=f"{problem.evidence} {stall}")
    return problem


def task_label(task: Task) -> str:
    return f"{task.name} ({abbreviated(' '.join(task.query.split()), 100)})" if task.query else task.name


def behind_it(tasks: Sequence[Task]) -> str:
    """Return a sentence after a space, or "" for no tasks."""
    verb = "waits" if len(tasks) == 1 else "wait"
    return f" {listed(task.name for task in tasks)} {verb} behind it." if tasks else ""


def unreadable(log: DdlLog) -> Iterator[Problem]:
    by_reason: dict[str, list[str]] = defaultdict(list)
    for path, reason in log.gaps.items():
        by_reason[reason].append(path)
    for reason, paths in by_reason.items():
        yield Problem(Severity.UNKNOWN, "unreadable", log.path, "", f"Cannot read {listed(paths, 2)}: {reason}.")
