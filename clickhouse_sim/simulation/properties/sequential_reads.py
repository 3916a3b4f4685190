"""A sequential read includes all blocks acknowledged by sequential quorums, and no part with a pending quorum.

With `select_sequential_consistency`, a client on any replica must see its own writes and no rows that a failed quorum
could remove.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK, InsertHistory, keys_of
from clickhouse_sim.simulation.model.standard_table import TABLE, keys_in
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.world.world import World
from replica.replication.quorum.status import QuorumStatus
from replica.server.service.server import Server

NAME = INVARIANTS.add("sequential reads are consistent")


def check_sequential_read(
    world: World[Server], replica: str, keys: Set[int], due: Iterable[int], history: InsertHistory
) -> None:
    """Check a response that has just arrived. `due` are the blocks that were acknowledged before the request."""
    for number in due:
        if missing := [key for key in keys_of(number) if key not in keys]:
            raise PropertyBroken(NAME, f"a sequential read on {replica} missed rows {missing} of block {number}")
    status = world.service.processor.tree.nodes().get(TABLE.quorum_status)
    if status is None:
        return
    part = QuorumStatus.parse(status.data or b"").part
    for key in keys_in(world.images[replica], part):
        is_nowhere_else = len(history.tried[key // ROWS_PER_BLOCK]) == 1
        if key in keys and is_nowhere_else:
            raise PropertyBroken(NAME, f"a sequential read on {replica} included {part}, whose quorum is pending")
