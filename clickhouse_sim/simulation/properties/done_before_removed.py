"""A queue entry is removed only after its part, or a covering part, is registered on the replica.

The exceptions are a dropped part, and a broken covering part that is queued to be fetched again. The rule applies to
each part of a REPLACE_RANGE. A drop entry is removed only when no part in its range is registered, unless a wider
drop is still queued.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName

NAME = INVARIANTS.add("queue entries are removed only when done")


class DoneBeforeRemoved:
    """A replica that is lost throws its queue away; that is no breach. A part that failed its quorum is nowhere."""

    def __init__(self) -> None:
        self._queued: dict[tuple[str, str], LogEntry | None] = {}
        self._parts: dict[str, set[PartName]] = {}
        self._clones: set[str] = set()
        self._dropped: list[PartName] = []

    def follow(self, transaction: TableTransaction) -> None:
        gone: list[tuple[str, LogEntry]] = []
        for change in transaction.changes:
            match change:
                case ["log", _], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is not None and entry.drop_range is not None:
                        self._dropped.append(entry.drop_range)
                case ["quorum", "failed_parts", name], NodeCreated():
                    self._dropped.append(PartName.parse(name))
                case ["replicas", replica, "is_lost"], NodeCreated(data=data) | DataSet(data=data):
                    (self._clones.add if data == b"1" else self._clones.discard)(replica)
                case ["replicas", replica, "parts", name], NodeCreated():
                    self._parts.setdefault(replica, set()).add(PartName.parse(name))
                case ["replicas", replica, "parts", name], NodeDeleted():
                    self._parts[replica].discard(PartName.parse(name))
                case ["replicas", replica, "queue", name], NodeCreated(data=data):
                    self._queued[replica, name] = entry_of(data)
                case ["replicas", replica, "queue", name], NodeDeleted():
                    entry = self._queued.pop((replica, name), None)
                    if entry is not None and replica not in self._clones:
                        gone.append((replica, entry))
                case ["replicas", replica], NodeDeleted():
                    self._parts.pop(replica, None)
        for replica, entry in gone:
            self._check(replica, entry)

    def _check(self, replica: str, entry: LogEntry) -> None:
        waiting = [other for (of, _), other in self._queued.items() if of == replica and other is not None]
        registered = self._parts.get(replica, set())
        fetched_again = [other.new_part for other in waiting if other.new_part and not other.source_replica]
        for part in _made(entry):
            if not any(other.contains(part) for other in [*registered, *self._dropped, *fetched_again]):
                raise PropertyBroken(
                    NAME, f"{replica} removed {entry.type} {part} from its queue without having the part"
                )
        dropped = entry.drop_range
        wider = [other.drop_range for other in waiting if other.drop_range is not None]
        if dropped is None or any(other.contains(dropped) for other in wider):
            return
        if left := sorted(part for part in registered if dropped.contains(part)):
            raise PropertyBroken(
                NAME, f"{replica} removed {entry.type} {dropped} from its queue but still has {left[0]}"
            )


def _made(entry: LogEntry) -> list[PartName]:
    """The parts that are there when it is done."""
    return [part for part in entry.virtual_parts if not part.is_fake_drop_range]
