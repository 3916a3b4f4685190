"""Compare system.parts with the znodes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict
from clickhouse_sim.inspector.diagnosis.facts.disks import absent_cause
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.recovery.rollbacks import find_rollback, rollback_findings
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed


def registration(waits: Waits) -> Iterator[Finding]:
    """Report where the disks and the znodes differ."""
    table = waits.table
    if rollback := find_rollback(table):
        yield from rollback_findings([rollback], waits.rule).values()
        return
    for replica, disk in waits.disks.items():
        by_kind: dict[str, dict[PartName, Cause]] = defaultdict(dict)
        for part in sorted(disk.absent):
            cause = absent_cause(table, waits.disks, replica, part)
            by_kind[cause.kind][part] = cause
        # A restart gives up every absent part, so it is not advised while one of them is the last copy.
        for kind in sorted(by_kind, key=lambda each: each != "part-on-no-disk")[:1]:
            first, cause = next(iter(by_kind[kind].items()))
            evidence = cause.root
            if rest := listed(sorted(disk.absent - {first})):
                evidence += f" The disk of {replica.name} also lacks {rest}."
            yield finding(Severity.ERROR, kind, table, replica.name, evidence, **cause.values)
        if names := listed(row["name"] for row in disk.unexpected):
            root = f"The system.parts of {replica.name} has {names}, but its znodes do not."
            cause = waits.unregistered_cause(replica, root, Verdict.STUCK)
            yield finding(Severity.WARNING, cause.kind, table, replica.name, cause.root, **cause.values)
