"""Find the directories in detached/ that may have rows which the table lacks.

ClickHouse shows neither the rows nor the checksum of such a directory. Its name can be compared with those of active
parts only if both come from the same znodes, because a restore starts the block numbers again. A directory is not
needed if it was detached on request, if an active part or a drop from the same znodes covers it, or if it was already
outdated when SYSTEM RESTORE REPLICA moved it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.facts.disks import changed_parts
from clickhouse_sim.inspector.diagnosis.facts.missing_parts import may_be_dropped, shows_drop
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.entries import decode_detached, outermost
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from clickhouse_sim.inspector.sources.system_tables import unix_time
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet

_CLOCK_SKEW_SECONDS = 5
# A registered part gets these prefixes when the replica fetches it again.
_DAMAGED = ("broken", "broken-on-start", "covered-by-broken", "merge-not-byte-identical", "mutate-not-byte-identical")


class Directory(NamedTuple):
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
    def is_unexpected(self) -> bool:
        """Whether the server has moved it by itself, and not because a registered part was damaged."""
        return bool(self.reason) and self.reason not in _DAMAGED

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


class Assessment(NamedTuple):
    """`unproven` may have rows that the table needs. `covered` are excused by their block numbers alone."""

    unproven: list[Directory]
    covered: list[Directory]
    present: PartSet  # the table's parts


def directories_of(report: ServerReport, replica: str, rows: list[Row], created: float = 0) -> Iterator[Directory]:
    """DROP DETACHED PART gives a directory the prefix deleting_ while it removes it."""
    for row in rows:
        reason, part = decode_detached(row["name"])
        if reason != "deleting":
            yield Directory(report, replica, (row["database"], row["table"]), row, reason, part, created)


def _created(table: Table, replica: Replica) -> int:
    """Return when the replica's znodes were created, in whole seconds as the dates of directories are."""
    return table.snapshot.nodes[replica.path].stat.ctime // 1000


def assess(waits: Waits) -> Assessment:
    """Compare the directories of a table with its parts.

    A replica that does not work has a finding of its own, and is compared later.
    """
    table, reports = waits.table, {report.name: report for report in waits.table.snapshot.servers}
    directories = {
        replica: list(directories_of(reports[state.server], replica.name, state.detached, _created(table, replica)))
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
    shared_ends = _shared_ends(directories.values())
    unproven, covered, present = [], [], PartSet()
    for replica, own in directories.items():
        if own:
            present = _parts_with_rows(waits, replica)
        for directory in own:
            if _was_replaced(directory, replaced):
                continue
            found = _with_origin(table, replica, directory, shared_ends)
            if not _is_explained(waits, replica, found, present, requested):
                unproven.append(found)
            elif found.is_unexpected and found.part and present.containing(found.part):
                covered.append(found)
    return Assessment(unproven, covered, present)


def _was_replaced(found: Directory, replaced: Collection[tuple[PartName | None, int]]) -> bool:
    """Whether a restore has moved a part whose rows were already in a later one.

    Such a part gets the prefix ignored_. `replaced` has those of the replica that was restored first, with their
    sizes. That replica's rows are the table's, so the copy of a replica that was a merge behind is not needed either.
    """
    if not (found.part and found.is_of_restore):
        return False
    return found.reason == "ignored" or (found.part, found.row["bytes_on_disk"]) in replaced


def _shared_ends(directories: Iterable[list[Directory]]) -> set[tuple[str, int]]:
    """Return the partitions and last blocks that several replicas have detached, other than as damaged."""
    ends: Counter[tuple[str, int]] = Counter()
    for own in directories:
        parts = (found.part for found in own if found.reason not in _DAMAGED)
        ends.update({(part.partition_id, part.max_block) for part in parts if part})
    return {end for end, replicas in ends.items() if replicas > 1}


def _with_origin(table: Table, replica: Replica, found: Directory, shared_ends: set[tuple[str, int]]) -> Directory:
    """Add what is known about the znodes that numbered its part, and whether the part was outdated."""
    if found.part is None:
        return found
    is_foreign = found.is_older or table.never_allocated(found.part)
    if found.is_unexpected:
        is_foreign |= not found.is_later or _is_numbered_again(table, found.part, found.date, shared_ends)
    # A restore moves the outdated parts to ignored_, and a restart the empty ones that a drop has left.
    follows_drop = not table.never_allocated(found.part) and may_be_dropped(table, replica, found.part)
    may_be_outdated = found.reason == "ignored" and (found.is_older or follows_drop)
    return found._replace(is_foreign=is_foreign, may_be_outdated=may_be_outdated)


def _is_numbered_again(table: Table, part: PartName, date: float, shared_ends: set[tuple[str, int]]) -> bool:
    """Whether a directory may be from before a restore of Keeper, which gives out its block numbers again.

    A crash leaves a part on one replica, and its blocks were inserted before it was detached at `date`. After a
    restore, the other replicas detach the last of those blocks too, and a later insert gets one of them.
    """
    if (part.partition_id, part.max_block) in shared_ends:
        return True
    return any(time >= date and not name.is_disjoint(part) for name, time in table.insert_times.items())


def _is_explained(
    waits: Waits, replica: Replica, found: Directory, present: PartSet, requested: list[PartSet]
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
    if found.is_later and found.is_unexpected and _was_dropped(table, replica, part, present):
        return not _may_be_lost(table, found)
    if found.is_foreign:
        return False
    is_refetched = part in waits.queues[replica].producers and any(table.holders(part))
    if is_leaving or is_refetched or part in present:
        return True
    # A TTL or DELETE can empty the covering part. A lost part is also replaced by an empty one, but that is counted.
    is_emptied = found.is_unexpected and _counts_losses(table) and replica.parts.containing(part) not in (None, part)
    return (is_emptied or present.containing(part) is not None) and not _may_be_lost(table, found)


def _was_dropped(table: Table, replica: Replica, part: PartName, present: PartSet) -> bool:
    """Whether the part's rows have left the table on purpose, unless a loss was counted.

    A drop leaves an empty part without a znode for some minutes, and so does a TTL or DELETE that removes all rows
    of a part. A start detaches it. Only the drop of a partition takes a block number. Otherwise the sign is that
    the sources of a merge or mutation were once registered, and nothing is left in their range.
    """
    if shows_drop(table, replica, part):
        return True
    if not (part.level or part.mutation) or table.never_allocated(part):
        return False
    return _counts_losses(table) and not _overlaps(present, part)


def _counts_losses(table: Table) -> bool:
    return table.node("lost_part_count").data is not None


def _may_be_lost(table: Table, found: Directory) -> bool:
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
