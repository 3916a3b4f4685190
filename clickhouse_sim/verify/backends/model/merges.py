"""Merge the parts of tables now, as the background may at any time. Runs on the cluster's event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress

from clickhouse_sim.throwaway.replica_set import ReplicaSet
from clickhouse_sim.verify.backends.model.lag.lag import STOP_REPLICATION, Lag, identity
from clickhouse_sim.verify.injection.lag import BLOCKED_SECONDS
from replica.api.commands import Action, OptimizeTable
from replica.api.errors import ClickHouseError


async def merge_parts(replicas: ReplicaSet, lag: Lag, names: Collection[str]) -> None:
    """Leave one part in each partition of these tables, on each server where the program has not stopped that."""
    copies = [
        (host, table)
        for host in list(replicas.running.values())
        for table in host.server.stored_tables()
        if table.full_name in names
    ]
    for host, table in copies:
        await lag.catch_up_copy((host.name, identity(table)))
    for host, table in copies:
        if any(map(table.blockers.is_stopped, (Action.MERGES, *STOP_REPLICATION))):
            continue
        database, name = table.definition.database, table.definition.table
        for partition_id in list(table.store.active.partition_ids()):  # OPTIMIZE stops at the first that it skips
            command = OptimizeTable(
                database, name, partition_id=partition_id, final=True, skip_merged_partitions=True
            )
            with suppress(TimeoutError, ClickHouseError):  # what cannot merge keeps its parts in production too
                async with asyncio.timeout(BLOCKED_SECONDS):
                    await host.call(host.server.table(database, name).optimize(command))
