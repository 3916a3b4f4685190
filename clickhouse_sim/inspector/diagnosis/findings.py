"""What `chsim check` reports."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from clickhouse_sim.inspector.diagnosis.advice import table_advice
from clickhouse_sim.inspector.diagnosis.steps import Alternative, Step
from clickhouse_sim.inspector.model.table import Table


class Severity(StrEnum):
    """From the worst to the best."""

    ERROR = "error"
    WARNING = "warning"
    UNKNOWN = "unknown"
    INFO = "info"


@dataclass(frozen=True, slots=True)
class Finding:
    """The field names are those of the output. `kind` is a key of remedies/*.toml."""

    severity: Severity
    kind: str
    table: str
    zookeeper_path: str
    replica: str
    evidence: str
    setting: str
    remedy: str
    risk: str
    steps: tuple[Step, ...] = ()
    alternatives: tuple[Alternative, ...] = ()


def finding(severity: Severity, kind: str, table: Table, replica: str, evidence: str, **values: object) -> Finding:
    """`values` fill in the kind's remedy."""
    return Finding(
        severity, kind, table.name, table.path, replica, evidence, *table_advice(kind, table, replica, values)
    )


def exit_code(findings: list[Finding]) -> int:
    """Return 1 if something is wrong, otherwise 3 if something is unknown, otherwise 0."""
    severities = {each.severity for each in findings}
    if severities & {Severity.ERROR, Severity.WARNING}:
        return 1
    return 3 if Severity.UNKNOWN in severities else 0
