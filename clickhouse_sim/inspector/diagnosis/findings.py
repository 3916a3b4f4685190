"""What `chsim check` reports."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice, Advised
from clickhouse_sim.inspector.diagnosis.remedies.templates import table_advice
from clickhouse_sim.inspector.model.table import Table


class Severity(StrEnum):
    """From the worst to the best."""

    ERROR = "error"
    WARNING = "warning"
    UNKNOWN = "unknown"
    INFO = "info"

    @property
    def rank(self) -> int:
        return list(Severity).index(self)


@dataclass(frozen=True, slots=True)
class Symptom:
    """A finding that another one explains. The field names are those of the output."""

    severity: Severity
    kind: str
    table: str
    zookeeper_path: str
    replica: str
    evidence: str

    @classmethod
    def of(cls, found: Finding) -> Symptom:
        return cls(found.severity, found.kind, found.table, found.zookeeper_path, found.replica, found.evidence)


@dataclass(frozen=True, slots=True)
class Finding(Advised):
    """The field names are those of the output. `kind` is a key of remedies/*.toml.

    `cause` is not output. It has the kind and the replica of the root cause, where they may differ from these.
    """

    severity: Severity
    kind: str
    table: str
    zookeeper_path: str
    replica: str
    evidence: str
    advice: Advice = field(default_factory=Advice)
    also: tuple[Symptom, ...] = ()
    cause: tuple[str, str] | None = None

    def record(self) -> dict[str, Any]:
        return Advised.record(self) | {"also": list(map(asdict, self.also))}


READ_ONLY_SHARD = ("", "")
"""The place of a cause that is known only to be a read-only table on another server."""

READ_ONLY_TABLE = "table-read-only"
"""The kind of a cause that is whatever keeps one replica read-only. The path of that replica follows it."""


class Disaster(NamedTuple):
    """One finding for many tables and databases. `places` has the path and the name of each affected replica."""

    finding: Finding
    places: set[tuple[str, str]]


def finding(severity: Severity, kind: str, table: Table, replica: str, evidence: str, **values: object) -> Finding:
    """`values` fill in the kind's remedy."""
    return Finding(
        severity, kind, table.name, table.path, replica, evidence, table_advice(kind, table, replica, values)
    )


def exit_code(findings: list[Finding]) -> int:
    """Return 1 if something is wrong, otherwise 3 if something is unknown, otherwise 0."""
    severities = {each.severity for each in findings}
    if severities & {Severity.ERROR, Severity.WARNING}:
        return 1
    return 3 if Severity.UNKNOWN in severities else 0
