"""Permanent data loss is counted, and no part is declared lost while all rows have a copy."""

from __future__ import annotations

from collections.abc import Set

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.api import Session
from replica.protocol.znodes import TableZnodes

NAME = INVARIANTS.add("data loss is reported")


async def check_loss_is_reported(session: Session, table: TableZnodes, missing: int, gone: Set[int]) -> None:
    """The table counts lost parts if acknowledged rows are missing, and only if some were destroyed everywhere."""
    value, _ = await session.get(table.lost_part_count)
    lost = int(value or b"0")
    if missing and not lost:
        raise PropertyBroken(NAME, f"{missing} acknowledged rows are missing, but lost_part_count is 0")
    if lost and not gone:
        raise PropertyBroken(NAME, f"{lost} parts were declared lost, but every row still had a copy")
