"""A merge is logged only if no block in its range is being inserted.

Otherwise the merged part would cover that block's number without containing its rows.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.protocol.log_entry import MERGE_TYPES, LogEntry

NAME = INVARIANTS.add("a merge spans no uncommitted block")


class MergesPassNoLock:
    def __init__(self) -> None:
        self._locks: dict[str, set[int]] = {}

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["block_numbers", partition, lock], NodeCreated():
                    self._locks.setdefault(partition, set()).add(_number(lock))
                case ["block_numbers", partition, lock], NodeDeleted():
                    self._locks.get(partition, set()).discard(_number(lock))
                case ["log", name], NodeCreated(data=data):
                    entry = entry_of(data)
                    if entry is not None and entry.type in MERGE_TYPES:
                        self._check(name, entry)

    def _check(self, znode: str, entry: LogEntry) -> None:
        merged = entry.new_part
        assert merged is not None
        locks = self._locks.get(merged.partition_id, set())
        if passed := sorted(number for number in locks if merged.min_block <= number <= merged.max_block):
            raise PropertyBroken(NAME, f"{znode} merges into {merged} while block {passed[0]} is being inserted")


def _number(lock: str) -> int:
    return int(lock.rpartition("-")[2])
