"""Tracks from part znodes which replicas hold each part, which found it destroyed, and which parts were dropped."""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.protocol.part_name import PartName


class PartHolders:
    """`registered` are the replicas of the table, `active` those that have an `is_active`."""

    def __init__(self) -> None:
        self.registered: set[str] = set()
        self.active: set[str] = set()
        self._parts: dict[str, set[PartName]] = {}
        self._destroyed: dict[str, set[PartName]] = {}
        self._dropped: dict[str, list[PartName]] = {}
        self._seen: set[PartName] = set()
        self._forgotten: set[PartName] = set()  # dropped before FORGET PARTITION, and the name is not reused yet

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["replicas", replica, "parts", name], NodeCreated():
                    part = PartName.parse(name)
                    self._parts.setdefault(replica, set()).add(part)
                    self._seen.add(part)
                    self._forgotten.discard(part)
                case ["replicas", replica, "parts", name], NodeDeleted():
                    part = PartName.parse(name)
                    self._parts[replica].discard(part)
                    if part in _queued(transaction, replica):
                        self._destroyed.setdefault(replica, set()).add(part)
                case ["replicas", replica, "host"], NodeDeleted():
                    self._destroyed.setdefault(replica, set()).update(self._parts.get(replica, ()))
                case ["replicas", replica, "is_active"], NodeCreated():
                    self.active.add(replica)
                case ["replicas", replica, "is_active"], NodeDeleted():
                    self.active.discard(replica)
                case ["replicas", replica], NodeCreated():
                    self.registered.add(replica)
                case ["replicas", replica], NodeDeleted():
                    self.registered.discard(replica)
                case ["log", _], NodeCreated(data=data):
                    self._note_drop(data)
                case ["block_numbers", partition_id], NodeDeleted():
                    for drop_range in self._dropped.pop(partition_id, ()):  # the partition's names will be reused
                        self._forgotten.update(filter(drop_range.contains, self._seen))

    def _note_drop(self, data: bytes | None) -> None:
        entry = entry_of(data)
        if entry is not None and (drop_range := entry.drop_range) is not None:
            self._dropped.setdefault(drop_range.partition_id, []).append(drop_range)

    def of(self, part: PartName) -> dict[str, PartName]:
        """The replicas that have the part, each with what it has: the part, or one that covers it."""
        return _having(self._parts, part)

    def who_lost(self, part: PartName) -> dict[str, PartName]:
        """The replicas that had the part and found it gone from their disks, or left with it, as `of`."""
        return _having(self._destroyed, part)

    def is_dropped(self, part: PartName) -> bool:
        """Return whether the log has dropped the part, even if a replica has not executed that entry yet."""
        ranges = self._dropped.get(part.partition_id, ())
        return part in self._forgotten or any(each.contains(part) for each in ranges)


def _queued(transaction: TableTransaction, replica: str) -> list[PartName | None]:
    """The parts that the replica has put into its queue in this transaction."""
    entries = [
        entry_of(change.data)
        for where, change in transaction.changes
        if where[:3] == ("replicas", replica, "queue") and isinstance(change, NodeCreated)
    ]
    return [entry.new_part for entry in entries if entry is not None]


def _having(parts_of: dict[str, set[PartName]], part: PartName) -> dict[str, PartName]:
    found = {replica: _held(parts, part) for replica, parts in sorted(parts_of.items())}
    return {replica: held for replica, held in found.items() if held is not None}


def _held(parts: set[PartName], part: PartName) -> PartName | None:
    if part in parts:
        return part
    return next((each for each in parts if each.contains(part)), None)
