"""After quiescence, all queues are empty and no block number lock remains to block merges."""

from __future__ import annotations

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.api import Session
from replica.protocol.znodes import TableZnodes

NAME = INVARIANTS.add("queues drain and locks are released")


async def check_nothing_left_over(session: Session, table: TableZnodes) -> None:
    """No queue entry and no lock of a block number remains."""
    for replica in await session.children(table.replicas):
        if waiting := await session.children(table.replica(replica).queue):
            raise PropertyBroken(NAME, f"{replica} still has {waiting[:5]} in its queue")
    for partition in await session.children(table.block_numbers):
        if locks := await session.children(table.partition(partition)):
            raise PropertyBroken(NAME, f"partition {partition} still has the locks {locks[:5]}")
