"""Recognizes the defects of ClickHouse's partition commands. See `defects` for the rules."""

from __future__ import annotations

from collections import Counter

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.defects import HALF_MOVED, LATE_COPY
from coordinator.core.processor import Transaction
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName


class PartitionDefects:
    """Follows the table `t`, and counts in `met`.

    `late_copies` has the replica and name of each part that the latest transaction registered with a REPLACE_RANGE
    entry of an earlier session. That replica may have removed its files. So may one that has made only the first
    commit of MOVE PARTITION. `lost` has the parts of these two kinds that were then replaced by an empty part,
    because nothing else had their rows.
    """

    def __init__(self, met: Counter[str]) -> None:
        self._met = met
        self.late_copies: set[tuple[str, str]] = set()
        self.lost: set[PartName] = set()
        self._removed: set[PartName] = set()
        self._moving: set[tuple[str, PartName]] = set()
        self._owners: dict[tuple[str, ...], int] = {}  # the session of each lock and `is_active`

    def follow_other_tables(self, transaction: Transaction) -> None:
        for change in transaction.changes:
            if isinstance(change, NodeCreated) and "/log/log-" in change.path:
                entry = entry_of(change.data)
                if entry and entry.replace_range and entry.replace_range.from_table == "t":
                    self._moving |= {(entry.source_replica, part.source) for part in entry.replace_range.parts}

    def follow(self, transaction: TableTransaction) -> None:
        self.late_copies = set()
        registered = None
        committer = None  # a commit releases its locks before it creates its entry
        for where, change in transaction.changes:
            match where, change:
                case ["block_numbers", _, _] | ["replicas", _, "is_active"], NodeCreated():
                    self._owners[where] = change.owner
                case ["block_numbers", _, _], NodeDeleted():
                    committer = self._owners.pop(where, None)
                case ["log", _], NodeCreated(data=data) if entry := entry_of(data):
                    self._logged(entry, committer)
                case ["replicas", _, "parts", name], NodeCreated():
                    registered = PartName.parse(name)
                case ["lost_part_count"], DataSet() if registered and registered in self._removed:
                    self.lost.add(registered)
                case ["block_numbers", partition_id], NodeDeleted():  # FORGET PARTITION: its names are used again
                    self.lost = {part for part in self.lost if part.partition_id != partition_id}
                case ["replicas", replica, "parts", name], NodeDeleted():
                    if (replica, part := PartName.parse(name)) in self._moving:
                        self._removed.add(part)
                        self._met[HALF_MOVED] += 1

    def _logged(self, entry: LogEntry, committer: int | None) -> None:
        replica = entry.source_replica
        if entry.replace_range and committer != self._owners.get(("replicas", replica, "is_active")):
            self.late_copies = {(replica, str(part.new)) for part in entry.replace_range.parts}
            self._removed |= {part.new for part in entry.replace_range.parts}
            self._met[LATE_COPY] += bool(self.late_copies)
        if dropped := entry.drop_range:
            self._moving = {(name, part) for name, part in self._moving if not dropped.contains(part)}
            self._removed = {part for part in self._removed if not dropped.contains(part)}
