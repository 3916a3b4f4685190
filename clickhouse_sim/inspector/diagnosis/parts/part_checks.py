"""Checks that compare the parts of replicas."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import replace
from itertools import combinations
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.causes import Verdict
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import (
    has_log_gap,
    is_recent_release,
    missing_part_values,
)
from clickhouse_sim.inspector.diagnosis.remedies.steps import Type
from clickhouse_sim.inspector.diagnosis.remedies.stops import needed_starts
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.snapshot import name_of
from clickhouse_sim.inspector.sources.system_tables import unix_time
from clickhouse_sim.inspector.syntax import settings_of
from replica.api.errors import ChecksumDoesntMatch, ClickHouseError
from replica.protocol.log_entry import MERGE_TYPES
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted, listed
from replica.storage.parts.checksums import PartHeader, compare

_LIMITS = {
    "parts_to_delay_insert": 1000,
    "parts_to_throw_insert": 3000,
    "max_parts_in_total": 100_000,
    "max_avg_part_size_for_too_many_parts": 2**30,
}
_OLD_LIMITS = {"parts_to_delay_insert": 150, "parts_to_throw_insert": 300, "max_avg_part_size_for_too_many_parts": 0}
_MERGE_PAUSE_SECONDS = 60  # the default of max_merge_selecting_sleep_ms
_LOSS_AFTER_ERROR_SECONDS = 600  # twice the longest backoff of a failed fetch
_LOSS_IS_NEWS_SECONDS = 86_400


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
    lacking: dict[Replica, dict[PartName, Replica]] = {}
    for replica in replicas:
        expected = (part for part in kept if part not in waits.disks[replica].unregistered)  # see disk_checks.py
        if missing := sorted(part for part in expected if not waits.queues[replica].accounts_for(part)):
            lacking[replica] = {part: kept[part] for part in missing}
    is_diverged = len(lacking) == len(replicas)
    for replica, places in lacking.items():
        holders = listed(sorted({holder.name for holder in places.values()}))
        evidence = f"{replica.name} lacks {listed(places)}, present on {holders}, and has no entry to catch up."
        values = missing_part_values(table, waits.queues[replica], replica, places, is_diverged=is_diverged)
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
        yield from _too_many_parts(waits, replica)
    counter = table.node("lost_part_count")
    if (lost := counter.text[:20]).isdecimal() and int(lost):
        age = table.age(counter.stat.mtime / 1000)
        evidence = (
            f"The table has lost {counted(int(lost), 'part')} since it was created, the last {duration(age)} ago."
        )
        evidence += "".join(f" {sentence}" for sentence in _named_losses(table, counter.stat.mtime / 1000))
        is_recent = age < _LOSS_IS_NEWS_SECONDS and not table.snapshot.is_time_estimated
        yield finding(Severity.WARNING if is_recent else Severity.INFO, "parts-were-lost", table, "", evidence)


def _named_losses(table: Table, last_loss: float) -> Iterator[str]:
    """Quote the servers' errors about parts that no replica has, if they fit this table's last loss.

    system.errors keeps only the last such message of each server, and it does not name the table.
    """
    reports = {report.name: report for report in table.snapshot.servers}
    named = set()
    for replica in table.replicas:
        if not replica.server:
            continue
        for row in reports[replica.server.server].rows.get("errors", ()):
            message = row["last_error_message"].partition(" (cannot execute ")[0]
            part = next(filter(None, map(PartName.try_parse, message.split())), None)
            is_of_loss = abs(unix_time(row["last_error_time"]) - last_loss) < _LOSS_AFTER_ERROR_SECONDS
            if part and part not in named and is_of_loss and _may_be_lost(table, part):
                named.add(part)
                yield f'system.errors on {replica.name} names one in partition {part.partition_id}: "{message}".'


def _may_be_lost(table: Table, part: PartName) -> bool:
    """The server puts an empty part in the place of a lost one."""
    own = (replica.server.parts.get(part) for replica in table.replicas if replica.server and replica.server.parts)
    return part.partition_id in table.node("block_numbers").children and not any(row and row["rows"] for row in own)


def _too_many_parts(waits: Waits, replica: Replica) -> Iterator[Finding]:
    """Report a replica that delays or refuses inserts. If one of its merges is stuck, that is the cause."""
    table, server = waits.table, replica.server
    parts = list(server.active_parts if server and server.parts is not None else replica.parts)
    excess = _exceeded_limit(replica, parts, _part_limits(table, replica))
    if excess is None:
        return
    effect = "refuses inserts with TOO_MANY_PARTS" if excess.severity is Severity.ERROR else "delays inserts"
    evidence = f"{excess.clause}, so {replica.name} {effect}: {excess.setting} is {excess.limit:,}"
    if not server or server.setting(excess.setting) is None:
        evidence += " by the default of its release; the setting was not read"
    values: dict[str, object] = {"limit": excess.setting, "raised": 2 * max(excess.limit, len(parts))}
    values["cure"] = "Insert fewer and larger blocks, or use async_insert. Inserts resume when merges have caught up."
    partitions = len({part.partition_id for part in parts})
    if excess.setting == "max_parts_in_total" and 2 * partitions > len(parts):
        evidence += f". They are in {partitions:,} partitions, and a merge joins only parts of one"
        values["cure"] = "Drop old partitions, or move the rows to a table with a coarser PARTITION BY."
    elif _is_merging(waits, replica):
        evidence += ". Merges run, but inserts outrun them"
    else:
        values["starts"] = [step for step in needed_starts(table, replica.name) if step.type is not Type.START_MERGES]
    own = settings_of(server.definition["create_table_query"]) if server and server.definition else {}
    if throttles := [f"{name} = {value}" for name, value in own.items() if "merge" in name]:
        evidence += f". The table sets {listed(throttles, 10)}"
    found = finding(excess.severity, "too-many-parts", table, replica.name, f"{evidence}.", **values)
    causes = (waits.cause(replica, entry) for entry in replica.queue if entry.type in MERGE_TYPES)
    stuck = next((cause for cause in causes if cause.verdict is Verdict.STUCK), None)
    yield replace(found, cause=(stuck.kind, stuck.replica)) if stuck else found


def _is_merging(waits: Waits, replica: Replica) -> bool:
    """No system table lists the stops, but a merge that runs or has just ended shows that there is none."""
    server = replica.server
    if server is None:
        return False
    merged = (unix_time(row["modification_time"]) for part, row in server.active_parts.items() if part.level)
    is_running = any(not row["is_fetch"] for row in server.running.values())
    return is_running or waits.table.age(max(merged, default=0)) < min(waits.stuck_after, _MERGE_PAUSE_SECONDS)


class _Excess(NamedTuple):
    """A limit on the number of parts that a replica has reached."""

    severity: Severity
    setting: str
    limit: int
    clause: str  # states the number of parts


def _part_limits(table: Table, replica: Replica) -> dict[str, int]:
    """Return the replica's value of each of `_LIMITS`, or the default of its release if the value was not read."""
    limits = dict(_LIMITS)
    # Releases before 23.1 do not create this znode.
    if not is_recent_release(replica) or table.snapshot.node(f"{table.path}/async_blocks") is None:
        limits |= _OLD_LIMITS
    for name in _LIMITS:
        if replica.server and (value := replica.server.setting(name)) is not None:
            limits[name] = value
    return limits


def _exceeded_limit(replica: Replica, parts: list[PartName], limits: dict[str, int]) -> _Excess | None:
    """Apply the limits of MergeTreeData.cpp, `delayInsertOrThrowIfNeeded`, the most severe first."""
    if len(parts) >= limits["max_parts_in_total"]:
        clause = f"The table has {len(parts):,} active parts"
        return _Excess(Severity.ERROR, "max_parts_in_total", limits["max_parts_in_total"], clause)
    if not parts:
        return None
    partition, count = Counter(part.partition_id for part in parts).most_common(1)[0]
    if 0 < limits["max_avg_part_size_for_too_many_parts"] * count < _bytes_in(replica, partition):
        return None  # large parts are exempt from the limits of a partition
    for severity, setting in ((Severity.ERROR, "parts_to_throw_insert"), (Severity.WARNING, "parts_to_delay_insert")):
        if 0 < limits[setting] <= count:
            return _Excess(severity, setting, limits[setting], f"Partition {partition} has {count:,} active parts")
    return None


def _bytes_in(replica: Replica, partition: str) -> int:
    """Return the size of the partition's active parts, or 0 if system.parts was not read."""
    if not replica.server:
        return 0
    parts = replica.server.active_parts
    return sum(row["bytes_on_disk"] for part, row in parts.items() if part.partition_id == partition)
