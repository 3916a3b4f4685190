"""Two shards with a table whose parts can move between them."""

from __future__ import annotations

from typing import Any

from replica.api.commands import KillPartMove, MovePartToShard
from replica.api.rows import Scan
from replica.protocol.znodes import TableZnodes
from tests.support.cluster import Cluster, eventually, rows

SOURCE, DESTINATION = TableZnodes("/clickhouse/tables/01/t"), TableZnodes("/clickhouse/tables/02/t")
TASK = f"{SOURCE.part_moves}/task-0000000000"
MOVE = MovePartToShard("default", "t", "all_0_0_0", DESTINATION.root)
SETTINGS = {
    "assign_part_uuids": "1",
    "part_moves_between_shards_enable": "1",
    "replicated_max_ratio_of_wrong_parts": "1",  # a crash may leave a table's only part uncommitted
    "part_moves_between_shards_delay_seconds": "3",
}
MOVED, STAYED = ([2], [1]), ([1, 2], [])


async def two_shards(cluster: Cluster, **settings: str) -> None:
    """Shard 01 (r1, r2) gets key 1 in all_0_0_0 and key 2 in all_1_1_0. Shard 02 (r3, r4) is empty."""
    await cluster.start_shards()
    await cluster.create_table(partition_by="", settings=SETTINGS | settings)
    for key in (1, 2):
        await cluster.replicas["r1"].insert(rows(key))
    await cluster.settled()


async def last_move(cluster: Cluster, replica: str = "r1") -> dict[str, Any]:
    return (await cluster.server(replica).scan(Scan("system", "part_moves_between_shards"))).to_pylist()[-1]


async def reaches(cluster: Cluster, state: str, replica: str = "r1", tries: int = 0) -> dict[str, Any]:
    async def holds() -> bool:
        move = await last_move(cluster, replica)
        return move["state"] == state and move["num_tries"] >= tries

    await eventually(holds, 600)
    return await last_move(cluster, replica)


async def kill_move(cluster: Cluster, replica: str = "r1") -> str:
    command = KillPartMove("default", "t", (await last_move(cluster, replica))["task_uuid"])
    return (await cluster.server(replica).execute(command))[0]["kill_status"]


async def keys_by_shard(cluster: Cluster) -> tuple[list[int], list[int]]:
    """Wait for all queues. The replicas of a shard must agree, and no pin may be left."""
    await cluster.settled()
    r1, r2, r3, r4 = [await cluster.keys(name) for name in ("r1", "r2", "r3", "r4")]
    assert (r1, r3) == (r2, r4)
    for table in (SOURCE, DESTINATION):
        assert (await (await cluster.observer()).get(table.pinned_part_uuids))[0] == b'{"part_uuids":"[]"}'
    return r1, r3
