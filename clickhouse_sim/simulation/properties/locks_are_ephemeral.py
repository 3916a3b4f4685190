"""A lock of a block number, and a replica's sign of life, go with the session that made them.

Otherwise a server that dies in the middle of an insert holds merges back for ever.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from coordinator.core.tree import NodeCreated

NAME = "locks go with their session"


class LocksAreEphemeral:
    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["block_numbers", _, _] | ["replicas", _, "is_active"], NodeCreated(path, owner=0):
                    raise PropertyBroken(NAME, f"{path} would outlive the session that made it")
