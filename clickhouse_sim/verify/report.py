"""The result of a verification. The field names are those of its JSON form."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from clickhouse_sim.verify.coverage import BEHIND_FINDING, NOT_RUN, Cells, Verdict, verdict_of, waived
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

SEVERAL = "several faults"
EARLIER_VERSION = "0.3.0"  # in `stated` of a report that did not record it
PROGRAM, COORDINATOR = "program", "coordinator"  # the actors of a step, besides the replicas


@dataclass(frozen=True, slots=True)
class Cause:
    """`kind` is a stable name for programs. With `may_be_lease`, the source may still deliver the lost rows.

    `statement` is the number, in the run without faults, of the one that a reviewer should look at, or 0.
    """

    kind: str
    explanation: str
    remedy: str
    may_be_lease: bool = False
    statement: int = 0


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
        table = f"{self.table} on {', '.join(self.replicas)}" if self.replicas else self.table
        counts = {"lost": self.lost, "duplicated": self.duplicated, "changed": self.changed, "added": self.added}
        # A row that counts as lost or duplicated without changing the number of rows is a wrong total.
        excess = 0 if self.added else self.duplicated - self.lost - (self.found - self.expected)
        counts["duplicated" if excess > 0 else "lost"] -= abs(excess)
        listed = ", ".join(f"{count:,} {name}" for name, count in counts.items() if count)
        rows = f"expected {counted(self.expected, 'row')}, found {self.found:,} ({listed})"
        if not excess:
            return f"{table}: {rows}"
        totals = f"the totals are too {'large' if excess > 0 else 'small'} in {abs(excess):,}"
        if listed:
            return f"{table}: {rows}, and {totals}"
        return f"{table}: {totals} of {counted(self.found, 'row')}"


@dataclass(frozen=True, slots=True)
class TableChange:
    """What a migration does to a table without faults. `before` and `after` count its rows, if it exists then.

    With `is_same`, it has the same rows as before in the columns that it has kept. `dropped_columns` are those that
    had values. A view's target `lacks` so many of the rows that its views would give.
    """

    table: str
    before: int | None
    after: int | None
    is_same: bool = False
    dropped_columns: tuple[str, ...] = ()
    lacks: int = 0
    unfed_from: tuple[str, ...] = ()  # the tables whose new rows no longer reach it through a view
    renamed_to: str = ""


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
    start: int = 0  # the number of restarts before it
    sender: str = ""  # in a run with several clients: `other client`, `copy 1` or `copy 2`


@dataclass(frozen=True, slots=True)
class RequestSummary:
    """A request to another service, which followed the statement `after`. `left_out` more are not listed."""

    after: int
    service: str
    request: str
    outcome: str
    fault: str = ""
    start: int = 0
    left_out: int = 0


@dataclass(frozen=True, slots=True)
class Run:
    """One run. Without a fault, `fault` is empty and `position` is 0. `exit_status` is None after a timeout.

    A fault is at the insert `position`, at `statement`, in the whole run, or at several `places` of a sweep. With
    other combinations, `schedule` lists the faults as `--schedule` does. `gap` is the name that `--accept` takes.
    `statements`, `requests` and `steps` are empty after a pass.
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
    places: int = 1
    gap: str = ""
    confirm: str = ""  # the command that repeats a finding of the model on real servers
    renumbered: tuple[str, ...] = ()  # the places of the faults, if this run numbers them differently
    requests: tuple[RequestSummary, ...] = ()
    settle: str = ""  # the command that repeats the run with a long wait for the source's lease
    moment: str = "at"  # another client acts `after` or `during` it, and a source can fail `before` the first
    location: str = ""  # with --migration, the path and line that a reviewer should look at

    @property
    def name(self) -> str:
        if self.schedule:
            return abbreviated(self.schedule.replace(",", ", ").replace("@", " at ").replace(":", " "))
        if self.places > 1:
            return f"{self.fault} at {self.places:,} places"
        fault = self.fault or "no fault"
        if self.position:
            return f"{fault} {self.moment} insert {self.position}"
        if self.statement:
            return f"{fault} {self.moment} statement {self.statement}"
        return fault

    @property
    def heading(self) -> str:
        """`name` and `repeat` count as in the run without faults, but the cause and the statements as in this run."""
        if not self.renumbered:
            return self.name
        return f"{self.name} ({abbreviated(', '.join(self.renumbered))} in this run)"


@dataclass(frozen=True, slots=True)
class Split:
    """One part of `--split`. The parts of a verification have the same `digest` of their options and schema.

    `promoted` is 0, except in reports without `coverage`. There, so many last runs count only in this part.
    """

    part: int
    parts: int
    digest: str
    restart: bool
    promoted: int = 0


@dataclass(frozen=True, slots=True)
class VariantRuns:
    """One way of repeating a run. `status` is `run` or `not needed`."""

    name: str
    description: str
    executions: int
    status: str

    @classmethod
    def of(cls, name: str, description: str, executions: int) -> VariantRuns:
        return cls(name, description, executions, "run" if executions else "not needed")


@dataclass(frozen=True, slots=True)
class Service:
    """Something other than ClickHouse that the program connected to. `reason` says why it was not faulted."""

    address: str
    faulted: bool
    reason: str = ""
    error_responses: bool = False  # it has also answered with error statuses; otherwise only its connections failed


@dataclass(frozen=True, slots=True)
class MigrationFiles:
    """The `files` of `--migration` that were verified, after so many `earlier_files`.

    With `assumes_one_server`, neither the options nor the files show that production has more.
    """

    runner: str
    earlier_files: int
    files: tuple[str, ...]
    assumes_one_server: bool = False


@dataclass(slots=True)
class Report:
    """The verdict follows from `coverage` and the `accepted` gaps. `unjudged` has the runs with such a gap.

    `inserts`, `rows`, `statements`, `refused` and `sent` describe the run without faults. `stated` names the options
    that state the right result. `assumed` and `untested` are short phrases that limit a pass, and `notes` are
    sentences that state facts. A doubt is never a note, but a gap. `hint` says why runs went one at a time.

    An entry of `runs` can stand for several `executions` of the program, and each of those for several `starts`.
    At most `jobs` ran at once. The first of `assumed` is the deployment, and the next three matter most.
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
    coverage: list[Cells] = field(default_factory=list)
    accepted: list[str] = field(default_factory=list)
    sent: list[StatementSummary] = field(default_factory=list)
    stated: list[str] = field(default_factory=list)
    against: list[str] = field(default_factory=list)  # the real servers, without passwords
    executions: int = 0
    starts: int = 0
    executed_statements: int = 0
    variants: list[VariantRuns] = field(default_factory=list)
    jobs: int = 1
    warm_starts: bool = False
    why_serial: str = ""  # completes "because", if runs with faults went one at a time
    why_cold: str = ""  # likewise, if all their starts were cold
    services: list[Service] = field(default_factory=list)
    why_unwatched: str = ""  # completes "because", if `services` may lack some
    live_tables: list[str] = field(default_factory=list)  # those into which another client inserted
    migration: MigrationFiles | None = None
    changes: list[TableChange] = field(default_factory=list)  # empty unless the run without faults is a migration

    @property
    def verdict(self) -> Verdict:
        return verdict_of(self.coverage, self.accepted)

    @property
    def passed(self) -> bool:
        return self.verdict is Verdict.EXACTLY_ONCE

    def __bool__(self) -> bool:
        """So that `assert verify(...)` cannot pass by mistake."""
        return self.passed

    @property
    def waived(self) -> set[str]:
        return waived(self.coverage, self.accepted)

    def set_runs(self, runs: Sequence[Run]) -> None:
        """Call after `coverage` has changed."""
        gaps = self.waived
        self.runs = [run for run in runs if run.gap not in gaps]
        self.unjudged = [run for run in runs if run.gap in gaps]
        self.untested = [f"{counted(count, 'cell')} ({gap})" for gap, count in self.gaps().items() if gap in gaps]

    def gaps(self) -> Counter[str]:
        """Return the number of cells of each gap."""
        counts: Counter[str] = Counter()
        for cells in self.coverage:
            if cells.gap:
                counts[cells.gap] += cells.count
        return counts

    def is_behind_finding(self, gap: str) -> bool:
        """Return True if the cells of this gap were left out because the verdict was already wrong rows."""
        return gap == BEHIND_FINDING or (gap == NOT_RUN and self.verdict.exit_code == 1)

    def progress(self) -> tuple[int, int]:
        """Return the number of decided cells, and that of all cells that the verdict counts."""
        gaps = self.waived
        total = sum(cells.count for cells in self.coverage if cells.gap not in gaps)
        return total - self.gaps()[NOT_RUN], total

    def findings(self) -> list[list[Run]]:
        """Return the runs that did not pass, grouped by verdict and cause, the worst first."""
        groups: dict[tuple[Verdict, str, str], list[Run]] = {}
        for run in sorted(self.runs, key=lambda each: list(Verdict).index(each.verdict)):
            if run.cause is not None:
                groups.setdefault((run.verdict, run.gap, run.cause.kind), []).append(run)
        return list(groups.values())

    def record(self) -> dict[str, Any]:
        return {"verdict": self.verdict, "exit_code": self.verdict.exit_code, **asdict(self)}
