"""Checks of system.parts and system.detached_parts."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from operator import attrgetter

from clickhouse_sim.inspector.diagnosis.advice import advice
from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict
from clickhouse_sim.inspector.diagnosis.disks import absent_cause, unregistered_cause
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.ignored_parts import (
    UNREGISTERED,
    Ignored,
    IgnoredParts,
    has_blocks,
    ignored_on,
)
from clickhouse_sim.inspector.diagnosis.leftovers import Restoration, parts_with_rows
from clickhouse_sim.inspector.diagnosis.missing_parts import blocks_in, may_be_dropped
from clickhouse_sim.inspector.diagnosis.rollbacks import find_rollback, rollback_finding
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.entries import decode_detached, decode_part
from clickhouse_sim.inspector.model.table import Replica
from clickhouse_sim.inspector.sources.discovery import TableName, is_named
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from replica.protocol.part_name import PartName


def registration(waits: Waits) -> Iterator[Finding]:
    """Report where the disks and the znodes differ."""
    table = waits.table
    if rollback := find_rollback(table):
        yield rollback_finding([rollback], attrgetter("replica"))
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
            cause = unregistered_cause(table, disk, replica, root, Verdict.STUCK)
            yield finding(Severity.WARNING, cause.kind, table, replica.name, cause.root, **cause.values)


def detached(waits: Waits) -> Iterator[Finding]:
    """Report the parts that a server detached by itself and whose blocks are no longer in the table."""
    restoration = Restoration(waits.table)
    ignored: list[Ignored] = []
    in_table: dict[str, list[PartName]] = defaultdict(list)
    for replica in waits.table.replicas:
        rows = replica.server.detached if replica.server else None
        if not (rows and replica.is_working and replica.is_complete):
            continue
        queue, filled = waits.queues[replica].queue, parts_with_rows(waits, replica)
        rows = [row for row in rows if not restoration.explains(row)]
        own = list(ignored_on(waits.table, replica, rows))
        ignored += (copy for copy in own if not queue.is_going_to_be_dropped(copy.part))
        for partition, parts in filled.items():
            in_table[partition] += parts
        yield from _not_replaced(waits, replica, rows, filled)
    yield from IgnoredParts(waits.table, ignored, in_table).findings()


def _not_replaced(
    waits: Waits, replica: Replica, rows: list[Row], filled: dict[str, list[PartName]]
) -> Iterator[Finding]:
    """Report the once registered parts in detached/ whose blocks no part in `filled` has and no drop explains."""
    queue = waits.queues[replica].queue
    by_severity: dict[Severity, list[str]] = defaultdict(list)
    for name, reason, part in _put_away(rows):
        if reason in UNREGISTERED:
            continue
        is_back = has_blocks(part, filled[part.partition_id])
        is_dropped = reason == "clone" and may_be_dropped(waits.table, replica, part)  # while it was offline
        if not (is_back or is_dropped or queue.is_going_to_be_dropped(part)):
            severity = Severity.WARNING if _is_loss(waits, replica, part, reason) else Severity.INFO
            by_severity[severity].append(name)
    for severity, names in by_severity.items():
        evidence = f"{replica.name} moved {listed(names)} to detached/, and no active part has those blocks."
        if severity is Severity.INFO:
            evidence += " They may belong to inserts that failed, or to data that was dropped later."
        yield finding(severity, "rows-detached", waits.table, replica.name, evidence)


def _is_loss(waits: Waits, replica: Replica, part: PartName, reason: str) -> bool:
    """Whether the part's insert was committed, and no DROP can explain its absence."""
    table = waits.table
    if "broken" in reason:
        count = table.node("lost_part_count").text  # old releases do not count
        return count != "0" and (bool(count) or not may_be_dropped(table, replica, part))
    return not may_be_dropped(table, replica, part)


def _put_away(rows: Iterable[Row]) -> Iterator[tuple[str, str, PartName]]:
    for row in rows:
        reason, part = decode_detached(row["name"])
        if reason and part:
            yield row["name"], reason, part


def non_replicated(snapshot: Snapshot) -> Iterator[Finding]:
    """Report broken parts of tables without replicas."""
    for report in snapshot.servers:
        for name, rows in _detached_of_plain_tables(report, snapshot.scope).items():
            if broken := _broken_for_good(report, name, rows):
                evidence = (
                    f"{report.name} moved {listed(broken)} to detached/. The table has no replica to fetch from."
                )
                help_ = advice("rows-detached", name, "", report.name)
                yield Finding(Severity.WARNING, "rows-detached", ".".join(name), "", report.name, evidence, *help_)


def _detached_of_plain_tables(report: ServerReport, scope: str) -> dict[TableName, list[Row]]:
    """Return the rows of system.detached_parts for each selected table that is not replicated."""
    replicated = {_table(row) for row in report.rows.get("replicas", ()) if row["zookeeper_path"]}
    rows = defaultdict(list)
    for row in report.rows.get("detached_parts", ()):
        name = _table(row)
        if name not in replicated and (not scope or is_named([name], scope)):
            rows[name].append(row)
    return rows


def _broken_for_good(report: ServerReport, table: TableName, detached: list[Row]) -> list[str]:
    """Return the directories of the broken parts whose sources are not all active.

    A covering part proves nothing here, because merges span the gap and block numbers are reused after a restart.
    """
    names = (row["name"] for row in report.rows.get("parts", ()) if row["active"] and _table(row) == table)
    active = list(filter(None, map(decode_part, names)))
    broken = []
    for folder, reason, part in _put_away(detached):
        sources = (other for other in active if other != part and part.contains(other))
        if "broken" in reason and blocks_in(sources) < part.blocks_count:
            broken.append(folder)
    return broken


def _table(row: Row) -> TableName:
    return row["database"], row["table"]
