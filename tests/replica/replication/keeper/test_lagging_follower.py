"""Guarantees hold on a replica whose ZooKeeper follower lags behind the leader."""

import asyncio

import pytest

from clickhouse_sim.simulation.model.client_history import block_of, rows_of
from coordinator.api import Watch, WatchOutcome
from replica.api.commands import Action, DropPartition, DropReplica, InsertOptions, InsertStatus, SyncReplica
from replica.api.errors import ReplicaIsNotInQuorum, TableWasNotDropped
from replica.api.rows import InsertBlock, Scan
from tests.support.cluster import keys_of

SEQUENTIAL = InsertOptions(insert_quorum="2", insert_quorum_parallel=False)


async def start(cluster):
    await cluster.start("r1", "r2", "r3")
    await cluster.create("r1", "r2", "r3")


async def let_r3_lag(cluster):
    await asyncio.sleep(2)
    cluster.world.service.set_follower_lag("r3", 20)


async def test_reads_and_watches_lag_until_a_sync(cluster):
    await start(cluster)
    writer, reader = await cluster.observer(), cluster.state("r3").writable_session()
    early, late = Watch(), Watch()
    await reader.exists("/a", early)
    await let_r3_lag(cluster)
    await writer.create("/a")
    assert await reader.exists("/a") is None
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(early.wait(), 1)
    await reader.sync("/")
    assert await reader.exists("/a") is not None
    assert await asyncio.wait_for(early.wait(), 1) is WatchOutcome.CHANGED
    await writer.create("/b")
    assert await reader.exists("/b", late) is None
    assert await asyncio.wait_for(late.wait(), 21) is WatchOutcome.CHANGED


async def test_sync_replica_includes_an_acknowledged_insert(cluster):
    await start(cluster)
    await let_r3_lag(cluster)
    await cluster.insert("r1", 1)
    await cluster.server("r3").execute(SyncReplica("default", "t"))
    assert await cluster.keys("r3") == keys_of(1)


async def test_a_sequential_read_does_not_miss_an_acknowledged_insert(cluster):
    await start(cluster)
    await cluster.stop_action("r3", Action.FETCHES)
    await let_r3_lag(cluster)
    assert (
        await cluster.server("r1").insert(InsertBlock("default", "t", SEQUENTIAL, 0, block_of(1)))
    ).status is InsertStatus.STORED
    with pytest.raises(ReplicaIsNotInQuorum):
        await cluster.server("r3").scan(Scan("default", "t", sequential_consistency=True))


async def test_truncate_includes_a_new_partition(cluster):
    await start(cluster)
    await let_r3_lag(cluster)
    await cluster.insert("r1", 1)
    await cluster.server("r3").execute(DropPartition("default", "t", alter_sync=2))
    assert await cluster.keys("r1") == []


async def test_dropped_rows_are_not_taken_for_duplicates(cluster):
    await start(cluster)
    insert = ("default", "t", InsertOptions(async_insert=True), 0, rows_of([0]))
    await cluster.server("r3").insert(InsertBlock(*insert))
    await let_r3_lag(cluster)
    await cluster.server("r1").execute(DropPartition("default", "t"))
    assert (await cluster.server("r3").insert(InsertBlock(*insert))).status is InsertStatus.STORED


async def test_a_replica_that_just_came_back_is_not_dropped(cluster):
    await start(cluster)
    await cluster.world.stop("r2")
    await let_r3_lag(cluster)
    await cluster.start("r2")
    await cluster.writable("r2")
    with pytest.raises(TableWasNotDropped):
        await cluster.server("r3").execute(DropReplica("default", "t", "r2"))


async def test_a_majority_counts_a_replica_that_just_joined(cluster):
    await cluster.start("r1", "r3")
    await cluster.create("r3")
    await let_r3_lag(cluster)
    await cluster.create("r1")
    await cluster.stop_action("r1", Action.FETCHES)
    options = InsertOptions(insert_quorum="auto", insert_quorum_timeout=1000)
    assert (
        await cluster.server("r3").insert(InsertBlock("default", "t", options, 0, rows_of([0])))
    ).status is InsertStatus.UNKNOWN
