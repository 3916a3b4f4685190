"""The log is kept for every replica that is not lost: nothing goes that it has not copied.

A replica whose pointer stands in front of a gap would never learn of what was in it, and not know that either. Who is
left behind must be marked lost first, and who has cloned another one must stand where that one stood.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.protocol.znodes import sequence_number

NAME = "the log waits for whoever is not lost"


class LogIsKept:
    """A replica that has no pointer yet has copied nothing."""

    def __init__(self) -> None:
        self._first = 0
        self._pointers: dict[str, int] = {}
        self._lost: dict[str, bool] = {}

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["log", name], NodeDeleted():
                    self._first = max(self._first, sequence_number(name) + 1)
                case ["replicas", replica, "log_pointer"], NodeCreated(data=data) | DataSet(data=data):
                    self._pointers[replica] = int(data or b"0")
                case ["replicas", replica, "is_lost"], NodeCreated(data=data) | DataSet(data=data):
                    self._lost[replica] = data == b"1"
                case ["replicas", replica], NodeDeleted():
                    self._pointers.pop(replica, None)
        for replica, pointer in sorted(self._pointers.items()):
            if pointer < self._first and not self._lost.get(replica):
                raise PropertyBroken(
                    NAME, f"{replica} is not lost and goes on at {pointer}, but the log begins with {self._first}"
                )
