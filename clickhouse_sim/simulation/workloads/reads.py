"""A client that reads with `select_sequential_consistency`, from any replica, while others insert."""

from __future__ import annotations

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.waiting import pause
from clickhouse_sim.simulation.model.client_history import InsertHistory
from clickhouse_sim.simulation.properties.defects import Defects
from clickhouse_sim.simulation.properties.sequential_reads import SequentialRead
from clickhouse_sim.simulation.properties.sync_is_current import check_synced, log_end
from replica.api.commands import SyncMode, SyncReplica
from replica.api.errors import ClickHouseError
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance


async def read_now_and_again(
    cluster: SimulatedCluster, chance: Chance, times: int, history: InsertHistory, defects: Defects
) -> None:
    """Run SELECTs. A replica may refuse one, but not answer wrongly. Raises PropertyBroken."""
    client = cluster.client("reader")
    for _ in range(times):
        await pause(chance, 5, "pause before a read")
        replica = chance.choose("replica to read", cluster.replicas)
        read = SequentialRead(cluster.world, replica, history, defects)
        try:
            keys = await client.settled_keys(replica, "t")
        except ClickHouseError:
            continue
        read.check(set(keys))


async def sync_now_and_again(cluster: SimulatedCluster, chance: Chance, times: int) -> None:
    """Run SYSTEM SYNC REPLICA … PULL on random replicas. Raises PropertyBroken if one returns too early."""
    client, tree = cluster.client("reader"), cluster.world.service.processor.tree
    for _ in range(times):
        await pause(chance, 20, "pause before a sync")
        replica, end = chance.choose("replica to sync", cluster.replicas), log_end(tree)
        if await client.try_execute(replica, SyncReplica(DEFAULT_DATABASE, "t", SyncMode.PULL)):
            check_synced(tree, replica, end)
