"""Every acknowledged block is on every replica exactly once, despite faults, retries and merges.

This is the guarantee to clients; the other invariants support it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence, Set

from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK, InsertHistory
from clickhouse_sim.simulation.properties.block_ids import BlockIds, Id, most_copies
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from replica.api.rows import Scan
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("acknowledged blocks are stored exactly once")


async def check_every_acknowledged_block_once(
    name: str,
    server: Server,
    history: InsertHistory,
    blocks: Sequence[BlockIds],
    forgotten: Mapping[Id, int],
    gone: Set[int],
) -> int:
    """Each acknowledged block is on the replica exactly once, whole; each other at most once.

    It may be there once for each token that it was tried under (OPTIMIZE … DEDUPLICATE leaves one of equal rows), and
    as many times more as its ids were forgotten. Only rows whose keys are in `gone` may be missing; how many of those
    are.
    """
    missing = 0
    copies = Counter((await server.scan(Scan(DEFAULT_DATABASE, "t"))).column("k").to_pylist())
    for keys, times in most_copies(blocks, forgotten).items():
        found = [copies.pop(key, 0) for key in keys]
        number = keys[0] // ROWS_PER_BLOCK
        absent = {key for key, count in zip(keys, found, strict=True) if not count}
        is_due = number in history.acknowledged
        missing += len(absent) if is_due else 0
        if max(found) > times or (is_due and not gone >= absent):
            raise PropertyBroken(
                NAME, f"{name}: rows {keys} of block {number} occur {found} times, expected 1 to {times}"
            )
    if copies:
        raise PropertyBroken(NAME, f"{name} has rows that no client inserted: {sorted(copies)[:5]}")
    return missing
