"""Every deduplication id has its rows; otherwise it would reject them permanently."""

from __future__ import annotations

from collections.abc import Sequence, Set

from clickhouse_sim.simulation.properties.block_ids import BlockIds
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.api import Session
from replica.api.rows import Scan
from replica.dedup.hashes import HashKind
from replica.protocol.znodes import TableZnodes
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("every deduplication id has its rows")


async def check_ids_have_their_rows(
    session: Session, table: TableZnodes, name: str, server: Server, blocks: Sequence[BlockIds], gone: Set[int]
) -> None:
    """No id is there without its rows, which it would refuse for ever, and none that no block has.

    As in ClickHouse, the ids of rows that are `gone`, because their last copy was destroyed, stay (test_races.py).
    """
    stored = set((await server.scan(Scan(DEFAULT_DATABASE, "t"))).column("k").to_pylist())
    keys = {known: each.keys for each in blocks for known in each.ids}
    for kind in HashKind:
        for block_id in await session.children(table.deduplication_directory(kind)):
            if (kind, block_id) not in keys:
                raise PropertyBroken(NAME, f"{kind}/{block_id} does not belong to any inserted block")
            if not (stored | gone).issuperset(keys[kind, block_id]):
                missing = f"{name}: {kind}/{block_id} exists, but its rows {keys[kind, block_id]} are missing"
                raise PropertyBroken(NAME, missing)
