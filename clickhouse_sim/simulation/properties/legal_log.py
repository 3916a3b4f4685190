"""The log can be executed in order: new parts do not exist yet, and merges cover adjacent parts completely.

Concurrent leaders or a merge across an uncommitted block number could put rows in two parts, or cover a part without
its rows. A part logged after the range that drops it would make replicas diverge. A single part can be dropped only
while it exists.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.api.errors import LogicalError, observing_logical_errors
from replica.protocol.log_entry import MERGE_TYPES, EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet

NAME = INVARIANTS.add("log entries form a valid history")


class LegalLog:
    """Keeps the parts that exist once everything in the log is done."""

    def __init__(self) -> None:
        self._parts = PartSet()
        self._ranges: list[PartName] = []

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["log", name], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is None:
                        raise PropertyBroken(NAME, f"{name} cannot be read")
                    try:
                        with observing_logical_errors(None):
                            self._add(name, entry)
                    except LogicalError as problem:
                        raise PropertyBroken(NAME, f"{name}: {problem}") from problem
                case ["quorum", "failed_parts", name], NodeCreated():
                    self._give_up(PartName.parse(name))
                case ["block_numbers", partition_id], NodeDeleted():
                    # FORGET PARTITION restarts block numbers, so part names are reused.
                    self._ranges = [each for each in self._ranges if each.partition_id != partition_id]

    def _add(self, znode: str, entry: LogEntry) -> None:
        if entry.type in MERGE_TYPES:
            self._check_sources(znode, entry)
        for part in entry.virtual_parts:
            if not part.is_fake_drop_range:
                self._add_part(znode, entry, part)
        if entry.type is EntryType.DROP_PART and entry.new_part not in self._parts:
            raise PropertyBroken(NAME, f"{znode} drops part {entry.new_part}, but there is no such part")
        if entry.drop_range is not None:
            self._parts.remove_with_covered(entry.drop_range)
            if entry.drop_range.is_fake_drop_range:
                self._ranges.append(entry.drop_range)

    def _give_up(self, part: PartName) -> None:
        """A part that fails its quorum will never be there: nothing may have been made of it."""
        containing = self._parts.containing(part)
        if containing not in (None, part):
            raise PropertyBroken(NAME, f"part {part} is marked as failed, but its rows are in {containing}")
        self._parts.remove(part)

    def _add_part(self, znode: str, entry: LogEntry, part: PartName) -> None:
        containing = self._parts.containing(part)
        if containing is not None:
            raise PropertyBroken(NAME, f"{znode} creates part {part}, but {containing} already covers it")
        if any(each.contains(part) for each in self._ranges):
            raise PropertyBroken(NAME, f"{znode} creates part {part} in a range that was dropped before")
        self._parts.add(part)

    def _check_sources(self, znode: str, entry: LogEntry) -> None:
        """Each source exists, and whatever the new part will cover is a source."""
        assert entry.new_part is not None
        for source in entry.source_parts:
            if source not in self._parts:
                raise PropertyBroken(
                    NAME, f"{znode} merges {source} into {entry.new_part}, but there is no such part"
                )
        covered = [part for part in self._parts.covered_by(entry.new_part) if part not in entry.source_parts]
        if covered:
            raise PropertyBroken(NAME, f"{znode} creates {entry.new_part} without the rows of {covered[0]}")
