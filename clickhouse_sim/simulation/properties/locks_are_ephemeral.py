"""Block number locks and `is_active` are ephemeral.

Otherwise a server that crashes during an insert would block merges permanently.
"""

from __future__ import annotations

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated

NAME = INVARIANTS.add("locks are ephemeral")


class LocksAreEphemeral:
    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["block_numbers", _, _] | ["replicas", _, "is_active"], NodeCreated(path, owner=0):
                    raise PropertyBroken(NAME, f"{path} is not ephemeral and would outlive its session")
