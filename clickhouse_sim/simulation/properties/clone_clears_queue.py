"""A lost replica has none of its old queue entries after cloning.

Their parts may have been fetched, merged or dropped since, so executing them would repeat work.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted

NAME = INVARIANTS.add("cloning clears the old queue")


class CloneClearsQueue:
    """`_old` are the entries that a lost replica had in its queue when it was marked so, and still has."""

    def __init__(self) -> None:
        self._queued: dict[str, set[str]] = {}
        self._old: dict[str, set[str]] = {}

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["replicas", replica, "queue", name], NodeCreated():
                    self._queued.setdefault(replica, set()).add(name)
                case ["replicas", replica, "queue", name], NodeDeleted():
                    self._queued.get(replica, set()).discard(name)
                    self._old.get(replica, set()).discard(name)
                case ["replicas", replica, "is_lost"], DataSet(data=b"1"):
                    self._old.setdefault(replica, set(self._queued.get(replica, ())))
                case ["replicas", replica, "is_lost"], DataSet(data=b"0"):
                    if old := sorted(self._old.pop(replica, ())):
                        raise PropertyBroken(NAME, f"{replica} still has old queue entries after cloning: {old[:5]}")
