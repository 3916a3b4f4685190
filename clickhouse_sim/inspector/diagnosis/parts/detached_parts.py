"""Report the directories in detached/ whose rows may be nowhere else.

ClickHouse shows neither the rows nor the checksum of such a directory. Its name can be compared with those of active
parts only if both come from the same znodes, because a restore starts the block numbers again. A directory is left
out of the finding only if it was detached on request, or if it is a damaged copy of a part that the table has again.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import count, groupby
from operator import attrgetter
from typing import NamedTuple

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.facts.disks import changed_parts
from clickhouse_sim.inspector.diagnosis.facts.missing_parts import may_be_dropped
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import unix_time
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.copies import Copy, plain_tables
from clickhouse_sim.inspector.model.entries import decode_detached, decode_part, outermost
from clickhouse_sim.inspector.model.hosts import labels
from clickhouse_sim.inspector.model.ownership import definition_on
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName, is_named, sql_name
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport, Snapshot
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.plurals import counted, listed

_KIND = "rows-detached"
_SIDE_DATABASE = "chsim_backup"
_CLOCK_SKEW_SECONDS = 5
# A registered part gets these prefixes when the replica fetches it again.
_DAMAGED = ("broken", "broken-on-start", "covered-by-broken", "merge-not-byte-identical", "mutate-not-byte-identical")


class _Directory(NamedTuple):
    """`replica` is what the steps call its server."""

    report: ServerReport
    replica: str
    table: TableName
    row: Row
    reason: str
    part: PartName | None
    is_older: bool = False  # than its replica's znodes
    may_be_outdated: bool = False  # this only lowers the severity

    @property
    def name(self) -> str:
        return str(self.row["name"])


def _directories(report: ServerReport, replica: str, rows: list[Row], created: float = 0) -> Iterator[_Directory]:
    """DROP DETACHED PART gives a directory the prefix deleting_ while it removes it."""
    for row in rows:
        reason, part = decode_detached(row["name"])
        if reason != "deleting":
            is_older = 0 < unix_time(row["modification_time"]) < created
            yield _Directory(report, replica, (row["database"], row["table"]), row, reason, part, is_older)


def _created(table: Table, replica: Replica) -> int:
    """Return when the replica's znodes were created, in whole seconds as the dates of directories are."""
    return table.snapshot.nodes[replica.path].stat.ctime // 1000


def of_replicas(waits: Waits, accepted: Collection[str]) -> Iterator[Finding]:
    """Yield at most one finding. A replica that does not work has a finding of its own, and is compared later."""
    table, reports = waits.table, {report.name: report for report in waits.table.snapshot.servers}
    directories = {
        replica: list(_directories(reports[state.server], replica.name, state.detached, _created(table, replica)))
        for replica in table.replicas
        if (state := replica.server) and state.detached is not None and replica.is_working and replica.is_complete
    }
    requested = [
        outermost(found.part for found in own if found.part and not found.reason) for own in directories.values()
    ]
    unproven: list[_Directory] = []
    present = PartSet()
    for replica, own in directories.items():
        if own:
            present = _parts_with_rows(waits, replica)
            unproven += (
                _with_likely_origin(table, replica, found)
                for found in own
                if not _is_explained(waits, replica, found, present, requested)
            )
    if unproven:
        yield _finding(table.name, table.path, unproven, present, accepted)


def _is_explained(
    waits: Waits, replica: Replica, found: _Directory, present: PartSet, requested: list[PartSet]
) -> bool:
    """`requested` has, for each replica, the names of its directories without a prefix."""
    table, part, date = waits.table, found.part, unix_time(found.row["modification_time"])
    is_later = date > _created(table, replica) + _CLOCK_SKEW_SECONDS
    if part and not found.reason and is_later and date > table.snapshot.time - _CLOCK_SKEW_SECONDS:
        return True  # a DETACH during the read, whose part the znodes may not have known yet
    if part is None or found.is_older or table.never_allocated(part):
        return False  # it is from other znodes
    is_leaving = waits.queues[replica].dropper(part) or part in changed_parts(table, replica)
    if found.reason in _DAMAGED:
        # A part that was lost is replaced by an empty one, which a later merge hides.
        has_lost_none = table.node("lost_part_count").data in (b"", b"0")
        is_refetched = part in waits.queues[replica].producers and any(table.holders(part))
        return bool(is_leaving or is_refetched or part in present or (has_lost_none and present.containing(part)))
    if found.reason not in ("", "attaching"):
        return False
    # Only DETACH and SYSTEM RESTORE REPLICA leave no prefix. DETACH does so later, on every replica, and leaves a
    # gap. Each of these signs can fail alone: by a clock, a lagging replica, or a merge across the gap.
    is_everywhere = all(_overlaps(names, part) for names in requested)
    return bool(is_leaving) or sum((is_later, is_everywhere, not _overlaps(present, part))) >= 2


def _with_likely_origin(table: Table, replica: Replica, found: _Directory) -> _Directory:
    """A restore moves the outdated parts to ignored_, and a restart the empty ones that a drop has left."""
    if found.reason != "ignored" or found.part is None:
        return found
    follows_drop = not table.never_allocated(found.part) and may_be_dropped(table, replica, found.part)
    return found._replace(may_be_outdated=found.is_older or follows_drop)


def _overlaps(parts: PartSet, part: PartName) -> bool:
    return bool(parts.around(part, 0))


def _parts_with_rows(waits: Waits, replica: Replica) -> PartSet:
    """Return what the replica has or will get, without the empty parts that replace lost or dropped ones."""
    known = (replica.server.parts if replica.server else None) or {}
    parts = (part for part in (*waits.queues[replica].queue.virtual_parts, *known) if not part.is_fake_drop_range)
    return outermost(part for part in parts if part not in known or (known[part]["active"] and known[part]["rows"]))


def of_plain_tables(snapshot: Snapshot, accepted: Collection[str]) -> Iterator[Finding]:
    """Yield a finding for each non-replicated table with directories that it has detached by itself.

    A covering part proves nothing here, because merges span the gap and block numbers are reused after a restart.
    """
    for report in snapshot.servers:
        replicated = {
            (row["database"], row["table"]) for row in report.rows.get("replicas", ()) if row["zookeeper_path"]
        }
        by_table = defaultdict(list)
        for found in _directories(report, labels(snapshot)[report.name], report.rows.get("detached_parts", [])):
            is_selected = not snapshot.scope or is_named([found.table], snapshot.scope)
            if (
                found.table not in replicated
                and is_selected
                and not (found.part and found.reason in ("", "attaching"))
            ):
                by_table[found.table].append(found)
        for name, own in by_table.items():
            rows = (row for row in report.rows.get("parts", ()) if (row["database"], row["table"]) == name)
            active = outermost(filter(None, (decode_part(row["name"]) for row in rows if row["active"])))
            if unproven := [found for found in own if not _has_sources(active, found.part)]:
                yield _finding(".".join(name), "", unproven, PartSet(), accepted)


def _has_sources(active: PartSet, part: PartName | None) -> bool:
    """Whether the parts from which it was merged are active."""
    sources = [Part(name, True) for name in active.covered_by(part) if name != part] if part else []
    return part is not None and Rows(sources).has(Part(part, True))


def _finding(table: str, path: str, found: list[_Directory], present: PartSet, accepted: Collection[str]) -> Finding:
    suspects = (each for each in found if not each.may_be_outdated)
    uncovered = {each.name for each in suspects if not (each.part and present.containing(each.part))}
    if uncovered:
        doubt = f"No active part covers {listed(sorted(uncovered))}, so the table may lack those rows."
    else:
        doubt = "A restore or a restart leaves such copies, but names do not prove that the table has the rows."
    evidence, severity = f"{_summary(found)} {doubt}", Severity.WARNING if uncovered else Severity.UNKNOWN

    names = sorted((directory.name, unix_time(directory.row["modification_time"])) for directory in found)
    token = hashlib.sha256(repr((table, path, names)).encode()).hexdigest()[:10]
    if token in accepted:
        return Finding(Severity.INFO, _KIND, table, path, found[0].replica, f"{evidence} They are accepted.")
    drop = [Step(Type.DROP_DETACHED, each.replica, each.table, each.name) for each in found]
    intact = [directory for directory in found if directory.part and not directory.reason.startswith("broken")]
    help_ = advice(_KIND, found[0].table, token=token, drop=drop, look=list(_loading(intact)) or None)
    return Finding(severity, _KIND, table, path, found[0].replica, evidence, help_)


def _summary(found: list[_Directory]) -> str:
    """Return a sentence such as "detached/ on r2 has 2 parts of partition 7: 7_0_0_0 and ignored_7_1_1_0."."""
    names = sorted({directory.name for directory in found})
    text = f"detached/ on {listed(sorted({each.replica for each in found}))} has {counted(len(names), 'part')}"
    if partitions := sorted({each.part.partition_id for each in found if each.part}):
        text += f" of partition {listed(partitions)}"
    if reasons := sorted({each.reason for each in found} - {""}):
        text += f", with the reason {listed(reasons)}"
    return f"{text}: {listed(names)}."


def _loading(intact: list[_Directory]) -> Iterator[Step]:
    """Yield the steps that load copies of the directories into a new non-replicated table on each server."""
    for replica, own in groupby(intact, attrgetter("replica")):
        first, *_ = directories = list(own)
        # DDL in the table's own database may be replicated, or impossible.
        names = ((_SIDE_DATABASE, f"{'_'.join(first.table)}_{number}") for number in count(1))
        side = next(name for name in names if name not in plain_tables(first.report))
        definition = Copy(first.report, definition_on(first.report, first.table)).definition
        clauses = definition.keys + definition.settings if definition else ""  # recent releases copy them
        text = f" AS {sql_name(first.table)} ENGINE = MergeTree{'' if HIDDEN in clauses else clauses}"
        yield Step(Type.CREATE_DATABASE, replica, side)
        yield Step(Type.CREATE_TABLE, replica, side, "TABLE", text)
        for each in directories:
            yield Step(Type.COPY_DETACHED, replica, side, each.name, str(each.part), other=first.table)
            yield Step(Type.ATTACH_PART, replica, side, str(each.part))
