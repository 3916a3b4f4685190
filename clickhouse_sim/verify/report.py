"""The result of a verification. The field names are those of its JSON form."""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from replica.protocol.plurals import counted

PROGRAM, COORDINATOR = "program", "coordinator"  # the actors of a step, besides the replicas


class Verdict(StrEnum):
    """From the worst to the best."""

    LOST = "lost"
    DUPLICATED = "duplicated"
    WRONG = "wrong rows"  # by --expect or --assert
    GAVE_UP = "gave up"
    INCONCLUSIVE = "inconclusive"
    EXACTLY_ONCE = "exactly once"

    @property
    def exit_code(self) -> int:
        return {Verdict.LOST: 1, Verdict.DUPLICATED: 1, Verdict.WRONG: 1, Verdict.EXACTLY_ONCE: 0}.get(self, 3)


@dataclass(frozen=True, slots=True)
class Cause:
    """`kind` is a stable name for programs."""

    kind: str
    explanation: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Difference:
    """How a table differs from the run without faults. `changed` rows have other values in the same number of rows.

    The samples are rows in TabSeparated format.
    """

    table: str
    replicas: tuple[str, ...]
    columns: tuple[str, ...]
    expected: int
    found: int
    lost: int = 0
    duplicated: int = 0
    changed: int = 0
    missing_sample: tuple[str, ...] = ()
    extra_sample: tuple[str, ...] = ()
    added: int = 0

    def as_added(self) -> Difference:
        """Count the extra rows as new ones, such as dead letters, instead of duplicates."""
        return replace(self, duplicated=0, added=self.duplicated + self.changed, changed=0)

    @property
    def summary(self) -> str:
        counts = [
            f"{getattr(self, name):,} {name}"
            for name in ("lost", "duplicated", "changed", "added")
            if getattr(self, name)
        ]
        where = f" on {', '.join(self.replicas)}" * bool(self.replicas)
        totals = f"expected {counted(self.expected, 'row')}, found {self.found:,}"
        return f"{self.table}{where}: {totals} ({', '.join(counts)})"


@dataclass(frozen=True, slots=True)
class Step:
    """A message between the program, a replica and the coordinator. `kind` is request, response or fault.

    `insert` is 0 unless it concerns one block of an INSERT.
    """

    source: str
    target: str
    text: str
    kind: str
    insert: int
    statement: int = 0


@dataclass(frozen=True, slots=True)
class StatementSummary:
    """One statement of a run. `sql` is redacted and has no data, and `inserts` are the numbers of its blocks.

    `outcome` is what the program got, such as `OK`, `OK, deduplicated`, `a closed connection` or an error's name.
    `error` is the message if the server refused it without a fault. `fault` names the fault that hit it, and
    `stale` the tables that it read on a replica that was behind.
    """

    number: int
    replica: str
    sql: str
    outcome: str
    error: str = ""
    fault: str = ""
    stale: tuple[str, ...] = ()
    inserts: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Run:
    """One run. Without a fault, `fault` is empty and `position` is 0. `exit_status` is None after a timeout.

    A fault is at the insert `position`, at `statement`, or in the whole run. With several faults, `fault` is
    `several faults` and `schedule` lists them as `--schedule` does. `statements` and `steps` are empty after a pass.
    """

    fault: str
    position: int
    verdict: Verdict
    repeat: str
    cause: Cause | None = None
    differences: tuple[Difference, ...] = ()
    exit_status: int | None = 0
    program_seconds: float = 0.0
    output: str = ""
    steps: tuple[Step, ...] = ()
    statement: int = 0
    schedule: str = ""
    statements: tuple[StatementSummary, ...] = ()
    restarts: int = 0

    @property
    def name(self) -> str:
        if self.schedule:
            return self.schedule.replace(",", ", ").replace("@", " at ").replace(":", " ")
        place = f" at insert {self.position}" if self.position else f" at statement {self.statement}"
        return (self.fault or "no fault") + place * bool(self.position or self.statement)


@dataclass(frozen=True, slots=True)
class Split:
    """One part of `--split`. The parts of a verification have the same `digest` of their options and schema.

    The last `promoted` runs are judged only because this part has no other run with a fault.
    """

    part: int
    parts: int
    digest: str
    restart: bool
    promoted: int = 0


@dataclass(slots=True)
class Report:
    """`inserts`, `rows`, `statements` and `refused` describe the run without faults.

    `assumed` and `untested` are short phrases that limit a pass, and `notes` are sentences. `unjudged` has the runs
    in which the program did not finish under a fault that only gives a note; they do not affect the verdict.
    `hint` says how to finish sooner, if the verification mostly waited.
    """

    command: str
    clickhouse_version: str
    seed: int
    inserts: int = 0
    rows: dict[str, int] = field(default_factory=dict)
    runs: list[Run] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    statements: int = 0
    refused: list[StatementSummary] = field(default_factory=list)
    unjudged: list[Run] = field(default_factory=list)
    assumed: list[str] = field(default_factory=list)
    untested: list[str] = field(default_factory=list)
    shards: list[list[str]] = field(default_factory=list)  # the servers of each
    split: Split | None = None
    hint: str = ""

    @property
    def verdict(self) -> Verdict:
        return min((run.verdict for run in self.runs), key=list(Verdict).index, default=Verdict.INCONCLUSIVE)

    @property
    def passed(self) -> bool:
        return self.verdict is Verdict.EXACTLY_ONCE

    def __bool__(self) -> bool:
        """So that `assert verify(...)` cannot pass by mistake."""
        return self.passed

    def require_a_judged_fault(self) -> None:
        """A pass needs one survived failure. Without any, the unfinished runs count."""
        if not any(run.position or run.statement or run.schedule for run in self.runs):
            self.split = self.split and replace(self.split, promoted=len(self.unjudged))
            self.runs, self.unjudged = self.runs + self.unjudged, []

    def findings(self) -> list[list[Run]]:
        """Return the runs that did not pass, grouped by verdict and cause, the worst first."""
        groups: dict[tuple[Verdict, str], list[Run]] = {}
        for run in sorted(self.runs, key=lambda each: list(Verdict).index(each.verdict)):
            if run.cause is not None:
                groups.setdefault((run.verdict, run.cause.kind), []).append(run)
        return list(groups.values())

    def by_fault(self) -> dict[str, list[Run]]:
        groups: dict[str, list[Run]] = {}
        for run in self.runs:
            groups.setdefault(run.fault or "no fault", []).append(run)
        return groups

    def record(self) -> dict[str, Any]:
        return {"verdict": self.verdict, "exit_code": self.verdict.exit_code, **asdict(self)}


def tally(runs: list[Run]) -> str:
    """Return counts such as `2 lost, 8 exactly once`."""
    counts = Counter(run.verdict for run in runs)
    return ", ".join(f"{counts[verdict]} {verdict}" for verdict in Verdict if counts[verdict])
