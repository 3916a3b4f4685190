"""Checks that compare the parts of replicas."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.remedy_values import has_log_gap, missing_part_values
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.snapshot import name_of
from replica.api.errors import ChecksumDoesntMatch, ClickHouseError
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted
from replica.storage.checksums import PartHeader, compare

_PARTS_TO_DELAY_INSERT = 1000


def only_on_inactive(waits: Waits) -> Iterator[Finding]:
    """Report the parts that active replicas expect and can neither fetch nor merge."""
    table = waits.table
    stranded: dict[str, set[PartName]] = defaultdict(set)
    for replica in (each for each in table.replicas if each.is_active):
        for part, entry in waits.queues[replica].producers.items():
            cause = waits.cause(replica, entry)
            if cause.kind == "part-on-inactive-replica":
                sources = entry.entry.source_parts if entry.entry else ()
                stranded[cause.replica].update(each for each in sources or [part] if _is_stranded(table, each))
    for name, parts in stranded.items():
        evidence = f"{name} is not active, and no active replica has {listed(sorted(parts))}."
        yield finding(Severity.ERROR, "part-on-inactive-replica", table, name, evidence)


def _is_stranded(table: Table, part: PartName) -> bool:
    holders = table.holders(part)
    return bool(holders) and not any(each.is_active for each in holders)


def divergence(waits: Waits) -> Iterator[Finding]:
    """Report parts that one replica will keep and another will never get."""
    table = waits.table
    replicas = [
        each for each in table.replicas if each.is_complete and not each.is_lost and not has_log_gap(table, each)
    ]
    kept = {part: replica for replica in replicas for part in replica.parts if _is_settled(waits, replica, part)}
    for replica in replicas:
        expected = (part for part in kept if part not in waits.disks[replica].unregistered)  # see disk_checks.py
        if missing := sorted(part for part in expected if not waits.queues[replica].accounts_for(part)):
            holders = listed(sorted({kept[each].name for each in missing}))
            evidence = f"{replica.name} lacks {listed(missing)}, present on {holders}, and has no entry to catch up."
            places = {each: kept[each] for each in missing}
            values = missing_part_values(table, waits.queues[replica], replica, places)
            yield finding(Severity.ERROR, "part-missing", table, replica.name, evidence, **values)


def _is_settled(waits: Waits, replica: Replica, part: PartName) -> bool:
    created = waits.table.snapshot.nodes[replica.registered[part]].stat.ctime / 1000
    is_kept = waits.queues[replica].queue.will_be(part) and str(part) not in waits.failed_quorums
    is_kept &= part not in waits.disks[replica].absent
    return bool(created) and is_kept and (waits.is_overdue(created) or waits.table.snapshot.is_time_estimated)


def intersections(waits: Waits) -> Iterator[Finding]:
    for replica in waits.table.replicas:
        if pairs := listed(f"{one} with {other}" for one, other in replica.intersections):
            evidence = f"Parts overlap although neither covers the other: {pairs}."
            yield finding(Severity.ERROR, "parts-intersect", waits.table, replica.name, evidence)


def checksums(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    headers: dict[PartName, dict[bytes, str]] = defaultdict(dict)
    for replica in table.replicas:
        for part in replica.parts:
            if header := table.part_header(replica.registered[part]):
                headers[part].setdefault(header, replica.name)
    different, undecodable = [], []
    sides: dict[str, object] = {}
    for part, copies in headers.items():
        try:
            for one, other in combinations(map(PartHeader.parse, copies) if len(copies) > 1 else (), 2):
                if one.columns_hash == other.columns_hash:  # ClickHouse also skips copies with other columns
                    compare(one, other)
        except ChecksumDoesntMatch:
            different.append(f"{part} ({', '.join(copies.values())})")
            sides = sides or _sides(table, part)
        except ClickHouseError:
            undecodable.append(part)
    if different:
        evidence = f"Checksums differ for {listed(different)}."
        yield finding(Severity.ERROR, "parts-differ", table, "", evidence, **sides)
    if undecodable:
        evidence = f"The headers of {listed(undecodable)} differ between replicas and cannot be decoded."
        yield finding(Severity.UNKNOWN, "unreadable", table, "", evidence)


def _sides(table: Table, part: PartName) -> dict[str, object]:
    """Return the part's directory, the replicas with its first copy, and those with another."""
    paths = {each.name: each.registered[part] for each in table.replicas if part in each.registered}
    first = next(iter(paths.values()))
    same = [name for name, path in paths.items() if table.part_header(path) == table.part_header(first)]
    return {"part": name_of(first), "one": same, "rest": [name for name in paths if name not in same]}


def part_counts(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    for replica in table.replicas:
        count, partition = replica.parts.largest_partition()
        if count >= _PARTS_TO_DELAY_INSERT:
            evidence = f"Partition {partition} has {count:,} active parts."
            yield finding(Severity.WARNING, "too-many-parts", table, replica.name, evidence)
    if (lost := table.node("lost_part_count").text[:20]).isdecimal() and int(lost):
        evidence = f"The table has lost {counted(int(lost), 'part')} since it was created."
        yield finding(Severity.INFO, "parts-were-lost", table, "", evidence)
