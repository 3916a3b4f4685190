"""Block numbers strictly increase during the lifetime of a partition.

A reused number would give two blocks the same part name, so one would be rejected or overwritten.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated, NodeDeleted

NAME = INVARIANTS.add("block numbers are never reused")


class BlockNumbersAreNew:
    """A partition's life ends with its znode."""

    def __init__(self) -> None:
        self._last: dict[str, str] = {}

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["block_numbers", partition, lock], NodeCreated():
                    last = self._last.get(partition, "")
                    if lock <= last:
                        raise PropertyBroken(NAME, f"{lock} of partition {partition} was allocated after {last}")
                    self._last[partition] = lock
                case ["block_numbers", partition], NodeDeleted():
                    self._last.pop(partition, None)
