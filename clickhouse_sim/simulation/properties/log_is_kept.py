"""Log trimming keeps every entry that a replica has yet to copy, unless the replica is marked lost.

A replica would silently miss the trimmed entries. After cloning, a replica must continue from its source's log
pointer.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.protocol.znodes import sequence_number

NAME = INVARIANTS.add("log trimming keeps needed entries")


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
                    NAME,
                    f"{replica} is not marked lost and points to {pointer}, but the log starts at {self._first}",
                )
