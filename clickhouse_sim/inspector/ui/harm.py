"""Group the findings of `chsim check` by kind, and order them by harm: rows, then blocked work, then severity."""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, Symptom
from clickhouse_sim.inspector.diagnosis.recovery.rollbacks import OUTDATED
from clickhouse_sim.inspector.diagnosis.remedies.cautions import caution
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Mutation, Replica
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.ui.remedies import with_choices

ROWS_AT_RISK = frozenset(
    {
        "all-replicas-lost",
        "database-tables-set-aside",
        "log-gap",
        "log-pointer-ahead",
        "macro-mismatch",
        "merged-part-conflict",
        "part-lost",
        "part-missing",
        "part-not-on-disk",
        "part-on-inactive-replica",
        "part-on-no-disk",
        "part-unregistered",
        "parts-differ",
        "parts-intersect",
        "replicas-on-different-keepers",
        "replicas-on-different-paths",
        "rows-detached",
        "send-queue-broken",
        "send-queue-failing",
        "table-not-replicated",
        "znodes-outdated",
    }
)
"""The kinds with which rows are gone, may go, or differ between replicas although no entry will repair that."""

_PLACES = 3


class Wait(NamedTuple):
    """An entry in a replica's queue, a log entry that it has yet to copy, or an unfinished mutation."""

    replica: Replica
    subject: DecodedEntry | Mutation
    cause: Cause

    @property
    def name(self) -> str:
        return self.subject.id if isinstance(self.subject, Mutation) else self.subject.znode


class Work(NamedTuple):
    """`unit` is entries, mutations or tasks."""

    unit: str
    path: str
    replica: str
    name: str


class Harm(NamedTuple):
    finding: Finding
    blocked: frozenset[Work]
    rehearsal: str

    @property
    def members(self) -> tuple[Finding | Symptom, ...]:
        """The root cause and its symptoms."""
        return self.finding, *self.finding.also

    @property
    def risks_rows(self) -> bool:
        serious = (each for each in self.members if each.severity in (Severity.ERROR, Severity.WARNING))
        return any(each.kind in ROWS_AT_RISK for each in serious)

    def is_at(self, path: str) -> bool:
        return any(each.zookeeper_path == path for each in self.members)


def pending(waits: Waits, replica: Replica) -> Iterator[Wait]:
    for entry in waits.queues[replica].entries.values():
        yield Wait(replica, entry, waits.cause(replica, entry))
    for mutation in waits.mutations[replica].unfinished:
        yield Wait(replica, mutation, waits.mutation_cause(replica, mutation))


def harms(diagnosis: Diagnosis, options: Sequence[str] = ()) -> list[Harm]:
    """Return the root causes, the most harmful first. `options` make `chsim rehearse` read the same source."""
    blocked, tables = _blocked(diagnosis), {table.path for table in diagnosis.tables}
    found = []
    for each in diagnosis.root_causes():
        path = each.zookeeper_path
        members = (own for own in (Symptom.of(each), *each.also) if own.severity is not Severity.INFO)
        work = (work for own in members for work in blocked.get((own.zookeeper_path, own.kind, own.replica), ()))
        command = shlex.join(["chsim", "rehearse", path, *options]) if each.steps and path in tables else ""
        found.append(Harm(each, frozenset(work), command))
    return sorted(found, key=lambda each: _rank([each]))


def cause_groups(found: Iterable[Harm], shown: int | None = None) -> list[Row]:
    """Return one group for each kind and severity, with its first `shown` findings, or all if they are few."""
    groups: dict[tuple[str, Severity], list[Harm]] = defaultdict(list)
    for each in found:
        groups[each.finding.kind, each.finding.severity].append(each)
    return [cause_group(members, shown) for members in sorted(groups.values(), key=_rank)]


def cause_group(members: Sequence[Harm], shown: int | None = None) -> Row:
    first = members[0].finding
    rows = members if len(members) <= _PLACES else members[:shown]
    alike = [own for each in members for own in each.members if own.kind == first.kind]
    places = list(dict.fromkeys((each.zookeeper_path, each.table) for each in alike))
    return {
        "kind": first.kind,
        "severity": first.severity,
        "risks_rows": any(each.risks_rows for each in members),
        "blocked": Counter(sorted(each.unit for each in _work(members))),
        "replicas": sorted({each.replica for each in alike} - {""}),
        "places": {
            "total": len(places),
            "tables": sum(bool(name) for _, name in places),
            "rows": [{"path": path, "name": name} for path, name in places[:_PLACES]],
        },
        "total": len(members),
        "explains": Counter(own.kind for each in members for own in each.members if own.kind != first.kind),
        "rows": [
            with_choices(each.finding) | {"rehearsal": each.rehearsal, "caution": caution(each.finding.evidence)}
            for each in rows
        ],
    }


def _work(members: Sequence[Harm]) -> set[Work]:
    return {work for each in members for work in each.blocked}


def _rank(members: Sequence[Harm]) -> tuple[bool, bool, int, int, int]:
    """Outdated znodes come first, because the other remedies can make a server detach its newer parts."""
    first, risks_rows = members[0].finding, any(each.risks_rows for each in members)
    size = sum(len(each.members) for each in members)
    return first.kind != OUTDATED, not risks_rows, -len(_work(members)), first.severity.rank, -size


def _blocked(diagnosis: Diagnosis) -> dict[tuple[str, str, str], set[Work]]:
    """Index the work by path, kind and replica. A finding names the replica that waits, the one at fault, or none."""
    blocked: dict[tuple[str, str, str], set[Work]] = defaultdict(set)
    for waits in diagnosis.waits:
        path = waits.table.path
        for wait in (each for replica in waits.table.replicas for each in pending(waits, replica)):
            for cause in (single for single in wait.cause.separated if single.verdict is not Verdict.WAITING):
                is_mutation = isinstance(wait.subject, Mutation)
                work = Work("mutations" if is_mutation else "entries", path, wait.replica.name, wait.name)
                for name in (wait.replica.name, cause.replica, ""):
                    blocked[path, cause.kind, name].add(work)
                if is_mutation:
                    blocked[path, "mutation-stuck", wait.replica.name].add(work)
    for each in diagnosis.ddl_problems:
        if each.severity is Severity.ERROR:  # the tasks of a warning have failed or were skipped, and hold up nothing
            blocked[each.path, each.kind, each.host].update(
                Work("tasks", each.path, "", task.name) for task in each.tasks
            )
    return blocked
