"""Print the result of `chsim check` in Prometheus's text format, for node_exporter's textfile collector."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click
from prometheus_client import CollectorRegistry, Gauge, generate_latest

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.cli.output.failures import FAILED, failure_of
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.terminal.escaping import printable

if TYPE_CHECKING:
    from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
    from clickhouse_sim.inspector.diagnosis.findings import Finding


@dataclass
class Metrics:
    """What is known of one check so far.

    Every series has the labels `source` and `scope`, because node_exporter drops a series that another file has too.
    """

    source: str = ""
    scope: str = ""
    diagnosis: Diagnosis | None = None
    findings: Sequence[Finding] = ()

    @contextmanager
    def printed_on_failure(self) -> Iterator[None]:
        """Print the exit code that an error will cause, so that it replaces the result of the previous check."""
        try:
            yield
        except click.exceptions.Exit:  # such as --help
            raise
        except Exception as problem:
            failure = problem if isinstance(problem, click.ClickException) else failure_of(problem)
            self.print(failure.exit_code if failure else FAILED, is_completed=False)
            raise

    def print(self, exit_code: int, *, is_completed: bool) -> None:
        registry = CollectorRegistry()
        common = printable(redacted(self.source)), printable(redacted(self.scope))

        def add(name: str, meaning: str, values: Mapping[tuple[str, ...], float], *labels: str) -> None:
            gauge = Gauge(f"chsim_check_{name}", meaning, ["source", "scope", *labels], registry=registry)
            for texts, value in values.items():
                gauge.labels(*common, *map(printable, texts)).inc(value)

        if self.diagnosis:
            add(
                "findings",
                "Number of findings. A symptom has the kind of its root cause in explained_by.",
                _counts(self.findings),
                *("severity", "kind", "table", "explained_by"),
            )
            phrases = [*self.diagnosis.unchecked(), *self.diagnosis.limits()]
            add("not_checked", "What is outside the check.", {(redacted(each),): 1 for each in phrases}, "what")
            add("tables", "Number of replicated tables that were read.", {(): len(self.diagnosis.tables)})
        add("completed", "1 if the check ran to its end, 0 if an error stopped it.", {(): is_completed})
        add("exit_code", "Exit code of the check. Only 0 is an all-clear.", {(): exit_code})
        # This is last, so a file that a full disk has cut short counts as a missing check.
        read_at = self.diagnosis.snapshot.time if self.diagnosis else time.time()
        add("timestamp_seconds", "When the cluster was read, or the check failed, in Unix time.", {(): read_at})
        write(generate_latest(registry))


def _counts(findings: Sequence[Finding]) -> Counter[tuple[str, ...]]:
    counts = Counter[tuple[str, ...]]()
    for finding in findings:
        counts[finding.severity, finding.kind, finding.table, ""] += 1
        counts.update((symptom.severity, symptom.kind, symptom.table, finding.kind) for symptom in finding.also)
    return counts
