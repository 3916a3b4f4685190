"""A replica registers only its own inserts and parts that its queue produces or drops.

Merge selection and drops rely on the queue, so a part must not arrive before its log entry is copied, even if another
replica already has it.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName

NAME = INVARIANTS.add("only expected parts are registered")


class RegisteredIsExpected:
    """Keeps what each replica's queue makes, and what it has registered."""

    def __init__(self) -> None:
        self._queued: dict[tuple[str, str], LogEntry] = {}
        self._parts: dict[str, set[PartName]] = {}

    def follow(self, transaction: TableTransaction) -> None:
        brought: list[PartName] = []
        new: dict[tuple[str, PartName], None] = {}
        for change in transaction.changes:
            match change:
                case ["log", _], NodeCreated(data=data):
                    entry = entry_of(data)
                    brought += [] if entry is None else entry.virtual_parts
                case ["replicas", replica, "queue", name], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is not None:
                        self._queued[replica, name] = entry
                case ["replicas", replica, "queue", name], NodeDeleted():
                    self._queued.pop((replica, name), None)
                case ["replicas", replica, "parts", name], NodeCreated():
                    new[replica, PartName.parse(name)] = None
                case ["replicas", replica, "parts", name], NodeDeleted():
                    part = PartName.parse(name)
                    new.pop((replica, part), None)
                    self._parts.get(replica, set()).discard(part)
        for replica, part in new:
            if part not in brought and not self._is_expected(replica, part):
                raise PropertyBroken(NAME, f"{replica} registered {part}, which no entry in its queue produces")
            self._parts.setdefault(replica, set()).add(part)

    def _is_expected(self, replica: str, part: PartName) -> bool:
        queued = [entry for (of, _), entry in self._queued.items() if of == replica]
        made = [each for entry in queued for each in entry.virtual_parts]
        dropped = [entry.drop_range for entry in queued if entry.drop_range is not None]
        return any(each.contains(part) for each in (*made, *dropped, *self._parts.get(replica, ())))
