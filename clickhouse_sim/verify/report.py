"""The result of a verification. The field names are those of its JSON form."""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from replica.protocol.plurals import counted


class Verdict(StrEnum):
    """From the worst to the best."""

    LOST = "lost"
    DUPLICATED = "duplicated"
    GAVE_UP = "gave up"
    INCONCLUSIVE = "inconclusive"
    EXACTLY_ONCE = "exactly once"

    @property
    def exit_code(self) -> int:
        return {Verdict.LOST: 1, Verdict.DUPLICATED: 1, Verdict.EXACTLY_ONCE: 0}.get(self, 3)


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
    """A message between the program, a replica and the coordinator. `kind` is request, response or fault."""

    source: str
    target: str
    text: str
    kind: str
    insert: int


@dataclass(frozen=True, slots=True)
class Run:
    """One run. Without a fault, `fault` is empty and `position` is 0. `exit_status` is None after a timeout."""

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

    @property
    def name(self) -> str:
        return (self.fault or "no fault") + f" at insert {self.position}" * bool(self.position)


@dataclass(slots=True)
class Report:
    """`inserts` and `rows` describe the run without faults. `notes` say what was not checked."""

    command: str
    clickhouse_version: str
    seed: int
    inserts: int = 0
    rows: dict[str, int] = field(default_factory=dict)
    runs: list[Run] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def verdict(self) -> Verdict:
        return min((run.verdict for run in self.runs), key=list(Verdict).index, default=Verdict.INCONCLUSIVE)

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
