"""A problem between shards, which `check` reports as a finding and `why` as an explanation."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from clickhouse_sim.inspector.diagnosis.causes import Verdict
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.waits.explanations import Explanation, Question
from clickhouse_sim.inspector.sources.discovery import TableName
from replica.protocol.part_name import PartName

_VERDICTS = {Severity.UNKNOWN: Verdict.UNKNOWN, None: Verdict.WAITING}


@dataclass(frozen=True, slots=True)
class ShardProblem:
    """`severity` is None for a normal wait. `replica` is the server to act on."""

    severity: Severity | None
    kind: str
    table: TableName | None
    path: str
    replica: str
    evidence: str
    age: float = 0
    part: PartName | None = None
    is_running: bool = False
    cause: tuple[str, str] | None = None
    remedy: str = ""  # the kind whose remedy it has, if that is not its own
    values: Mapping[str, object] = field(default_factory=dict, hash=False)  # they fill in the remedy

    def finding(self) -> Finding | None:
        if self.severity is None:
            return None
        return Finding(
            self.severity,
            self.kind,
            self._name,
            self.path,
            self.replica,
            self.evidence,
            self._advice(),
            cause=self.cause,
        )

    def explanation(self, question: Question) -> Explanation | None:
        is_asked = question.is_general or (self.part is not None and question.part == self.part)
        if not is_asked or question.replica not in (None, self.replica):
            return None
        help_ = self._advice() if self.severity else Advice()
        verdict = _VERDICTS.get(self.severity, Verdict.STUCK)
        return Explanation(
            verdict, self.kind, self._name, self.path, self.replica, [], [], int(self.age), self.evidence, help_
        )

    @property
    def _name(self) -> str:
        return ".".join(self.table or [self.path])

    def _advice(self) -> Advice:
        kind = self.remedy or self.kind
        return advice(
            kind, self.table, self.path, self.replica, is_stopped=not self.is_running or None, **self.values
        )
