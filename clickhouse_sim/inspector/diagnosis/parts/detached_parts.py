"""Report the directories in detached/ whose rows may be nowhere else.

ClickHouse shows neither the rows nor the checksum of such a directory. Its name can be compared with those of active
parts only if both come from the same znodes, because a restore starts the block numbers again. A directory is left
out of the finding if it was detached on request, if an active part or a drop from the same znodes covers it, or if it
was already outdated when SYSTEM RESTORE REPLICA moved it.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from itertools import count, groupby
from operator import attrgetter
from typing import NamedTuple

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.facts.disks import changed_parts
from clickhouse_sim.inspector.diagnosis.facts.missing_parts import may_be_dropped, shows_drop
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
from replica.protocol.plurals import listed
from replica.protocol.quoting import readable_size

_KIND = "rows-detached"
_SIDE_DATABASE = "chsim_backup"
_CLOCK_SKEW_SECONDS = 5
# A registered part gets these prefixes when the replica fetches it again.
_DAMAGED = ("broken", "broken-on-start", "covered-by-broken", "merge-not-byte-identical", "mutate-not-byte-identical")
_MOST_NAMED = 10


class _Directory(NamedTuple):
    """`replica` is what the steps call its server."""

    report: ServerReport
    replica: str
    table: TableName
    row: Row
    reason: str
    part: PartName | None
    created: float = 0  # when its replica's znodes were
    is_foreign: bool = False  # its block numbers may be those of other znodes
    may_be_outdated: bool = False  # this only lowers the severity

    @property
    def name(self) -> str:
        return str(self.row["name"])

    @property
    def date(self) -> float:
        """When it was moved to detached/, or 0 if the release does not say."""
        return unix_time(self.row["modification_time"])

    @property
    def is_older(self) -> bool:
        return 0 < self.date < self.created

    @property
    def is_later(self) -> bool:
        return self.date > self.created + _CLOCK_SKEW_SECONDS

    @property
    def is_of_restore(self) -> bool:
        """Whether SYSTEM RESTORE REPLICA has moved it, which it does just before it creates the znodes."""
        return 0 <= self.created - self.date <= _CLOCK_SKEW_SECONDS


def _directories(report: ServerReport, replica: str, rows: list[Row], created: float = 0) -> Iterator[_Directory]:
    """DROP DETACHED PART gives a directory the prefix deleting_ while it removes it."""
    for row in rows:
        reason, part = decode_detached(row["name"])
        if reason != "deleting":
            yield _Directory(report, replica, (row["database"], row["table"]), row, reason, part, created)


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
    first = min(table.replicas, key=lambda replica: table.snapshot.nodes[replica.path].stat.czxid, default=None)
    replaced = {
        (found.part, found.row["bytes_on_disk"])
        for found in (directories.get(first, []) if first else [])
        if found.reason == "ignored" and found.is_of_restore
    }
    unproven: list[_Directory] = []
    present = PartSet()
    for replica, own in directories.items():
        if own:
            present = _parts_with_rows(waits, replica)
            needed = (found for found in own if not _was_replaced(found, replaced))
            traced = (_with_origin(table, replica, found, directories) for found in needed)
            unproven += (found for found in traced if not _is_explained(waits, replica, found, present, requested))
    if unproven:
        yield _finding(table.name, table.path, unproven, present, accepted)


def _was_replaced(found: _Directory, replaced: Collection[tuple[PartName | None, int]]) -> bool:
    """Whether a restore has moved a part whose rows were already in a later one.

    Such a part gets the prefix ignored_. `replaced` has those of the replica that was restored first, with their
    sizes. That replica's rows are the table's, so the copy of a replica that was a merge behind is not needed either.
    """
    if not (found.part and found.is_of_restore):
        return False
    return found.reason == "ignored" or (found.part, found.row["bytes_on_disk"]) in replaced


def _with_origin(
    table: Table, replica: Replica, found: _Directory, directories: Mapping[Replica, list[_Directory]]
) -> _Directory:
    """Add what is known about the znodes that numbered its part, and whether the part was outdated."""
    if found.part is None:
        return found
    is_foreign = found.is_older or table.never_allocated(found.part)
    if found.reason and found.reason not in _DAMAGED:
        is_foreign |= not found.is_later or _is_numbered_again(table, found.part, found.date, directories)
    # A restore moves the outdated parts to ignored_, and a restart the empty ones that a drop has left.
    follows_drop = not table.never_allocated(found.part) and may_be_dropped(table, replica, found.part)
    may_be_outdated = found.reason == "ignored" and (found.is_older or follows_drop)
    return found._replace(is_foreign=is_foreign, may_be_outdated=may_be_outdated)


def _is_numbered_again(
    table: Table, part: PartName, date: float, directories: Mapping[Replica, list[_Directory]]
) -> bool:
    """Whether a directory may be from before a restore of Keeper, which gives out its block numbers again.

    A crash leaves a part on one replica, and its blocks were inserted before it was detached at `date`. After a
    restore, the other replicas detach the last of those blocks too, and a later insert gets one of them.
    """

    def has_last_block(found: _Directory) -> bool:
        other = None if found.reason in _DAMAGED else found.part
        return bool(other and (other.partition_id, other.max_block) == (part.partition_id, part.max_block))

    def is_inserted_later(name: PartName) -> bool:
        paths = (replica.registered.get(name) for replica in directories)
        return all(path and table.snapshot.nodes[path].stat.ctime // 1000 >= date for path in paths)

    if sum(any(map(has_last_block, own)) for own in directories.values()) > 1:
        return True
    inserts = (name for name in next(iter(directories)).registered if not (name.level or name.mutation))
    return any(is_inserted_later(name) for name in inserts if not name.is_disjoint(part))


def _is_explained(
    waits: Waits, replica: Replica, found: _Directory, present: PartSet, requested: list[PartSet]
) -> bool:
    """`requested` has, for each replica, the names of its directories without a prefix."""
    table, part = waits.table, found.part
    if part is None:
        return False
    is_leaving = bool(waits.queues[replica].dropper(part)) or part in changed_parts(table, replica)
    if found.reason in ("", "attaching"):
        if not found.reason and found.is_later and found.date > table.snapshot.time - _CLOCK_SKEW_SECONDS:
            return True  # a DETACH during the read, whose part the znodes may not have known yet
        if found.is_older or table.never_allocated(part):
            return False
        # Only DETACH and SYSTEM RESTORE REPLICA leave no prefix. DETACH does so later, on every replica, and leaves
        # a gap. Each of these signs can fail alone: by a clock, a lagging replica, or a merge across the gap.
        is_everywhere = all(_overlaps(names, part) for names in requested)
        return is_leaving or sum((found.is_later, is_everywhere, not _overlaps(present, part))) >= 2
    if found.is_later and found.reason not in _DAMAGED and _was_dropped(waits, replica, part):
        return not _may_be_lost(table, found)
    if found.is_foreign:
        return False
    is_refetched = part in waits.queues[replica].producers and any(table.holders(part))
    if is_leaving or is_refetched or part in present:
        return True
    return present.containing(part) is not None and not _may_be_lost(table, found)


def _was_dropped(waits: Waits, replica: Replica, part: PartName) -> bool:
    """Whether the part's rows have left the table on purpose, unless a loss was counted.

    A drop leaves an empty part without a znode for some minutes, and so does a TTL or DELETE that removes all rows
    of a part. A start detaches it. Only the drop of a partition takes a block number. Otherwise the sign is that
    the sources of a merge or mutation were once registered, and nothing is left in their range.
    """
    table = waits.table
    if shows_drop(table, replica, part):
        return True
    if not (part.level or part.mutation) or table.never_allocated(part):
        return False
    counts_losses = table.node("lost_part_count").data is not None
    return counts_losses and not _overlaps(waits.queues[replica].queue.virtual_parts, part)


def _may_be_lost(table: Table, found: _Directory) -> bool:
    """A lost part is replaced by an empty one, which a later merge hides. Not every release counts the losses."""
    counter, is_damaged = table.node("lost_part_count"), found.reason in _DAMAGED
    if counter.data is None:
        return is_damaged
    if counter.data in (b"", b"0") and (is_damaged or not counter.stat.version):  # an operator can reset it
        return False
    return counter.stat.mtime / 1000 >= found.date - _CLOCK_SKEW_SECONDS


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
    missing: list[_Directory] = []
    doubtful: list[_Directory] = []
    for each in found:
        is_covered = each.part and present.containing(each.part)
        (doubtful if is_covered or each.may_be_outdated else missing).append(each)
    evidence = " ".join(filter(None, [_missing_rows(missing), _uncompared(doubtful)]))
    severity = Severity.WARNING if missing else Severity.UNKNOWN

    names = sorted((directory.name, directory.date) for directory in found)
    token = hashlib.sha256(repr((table, path, names)).encode()).hexdigest()[:10]
    if token in accepted:
        return Finding(Severity.INFO, _KIND, table, path, found[0].replica, f"{evidence} They are accepted.")
    drop = [Step(Type.DROP_DETACHED, each.replica, each.table, each.name) for each in found]
    intact = [directory for directory in found if directory.part and not directory.reason.startswith("broken")]
    help_ = advice(_KIND, found[0].table, token=token, drop=drop, look=list(_loading(intact)) or None)
    return Finding(severity, _KIND, table, path, found[0].replica, evidence, help_)


def _missing_rows(found: list[_Directory]) -> str:
    """Return the sentence for the directories that no active part covers, or ""."""
    if not found:
        return ""
    return f"Rows may be MISSING from the table, because no active part covers {_described(found)}."


def _uncompared(found: list[_Directory]) -> str:
    """Return the sentence for the directories that are probably copies, or ""."""
    if not found:
        return ""
    return (
        f"Block numbers cannot show whether the table needs {_described(found)}. A restore of the znodes "
        "leaves such copies."
    )


def _described(found: list[_Directory]) -> str:
    """Name each with its blocks and size, except those inside another: "detached/7_3_5_1 on r2 (blocks 3 to 5…)"."""
    largest = outermost(sorted((each.part for each in found if each.part), key=lambda part: -part.level))
    copies: dict[str, list[_Directory]] = defaultdict(list)
    for each in found:
        if each.part is None or largest.containing(each.part) in (None, each.part):
            copies[each.name].append(each)
    phrases = []
    for name, (first, *others) in sorted(copies.items()):
        phrase = f"detached/{name} on {listed(each.replica for each in (first, *others))}"
        if facts := ", ".join(_facts(first)):
            phrase += f" ({facts})"
        phrases.append(phrase)
    return listed(phrases, _MOST_NAMED)


def _facts(found: _Directory) -> Iterator[str]:
    if part := found.part:
        blocks = f"blocks {part.min_block} to {part.max_block}"
        if part.blocks_count == 1:
            blocks = f"block {part.min_block}"
        yield f"{blocks} of partition {part.partition_id}"
    if found.row["bytes_on_disk"] >= 0:
        yield readable_size(found.row["bytes_on_disk"])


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
