"""Guarantees hold on a replica whose ZooKeeper follower lags behind the leader."""

import asyncio

import pytest

from clickhouse_sim.simulation.model.client_history import block_of, rows_of
from coordinator.api import Watch, WatchOutcome
from replica.api.commands import Action, DropPartition, DropReplica, InsertOptions, InsertStatus, SyncReplica
from replica.api.errors import ReplicaIsNotInQuorum, TableWasNotDropped
from tests.support.small_world import keys_of, simulated

SEQUENTIAL = InsertOptions(insert_quorum="2", insert_quorum_parallel=False)


async def start(small):
    await small.start("r1", "r2", "r3")
    await small.create("r1", "r2", "r3")


async def let_r3_lag(small):
    await asyncio.sleep(2)
    small.world.service.set_follower_lag("r3", 20)


@simulated
async def test_reads_and_watches_lag_until_a_sync(small):
    await start(small)
    writer, reader = await small.session(), small.state("r3").writable_session()
    early, late = Watch(), Watch()
    await reader.exists("/a", early)
    await let_r3_lag(small)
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


@simulated
async def test_sync_replica_includes_an_acknowledged_insert(small):
    await start(small)
    await let_r3_lag(small)
    await small.insert("r1", 1)
    await small.server("r3").execute(SyncReplica("default", "t"))
    assert await small.keys("r3") == keys_of(1)


@simulated
async def test_a_sequential_read_does_not_miss_an_acknowledged_insert(small):
    await start(small)
    await small.stop_action("r3", Action.FETCHES)
    await let_r3_lag(small)
    assert (await small.server("r1").insert("default", "t", SEQUENTIAL, 0, block_of(1))).status is InsertStatus.STORED
    with pytest.raises(ReplicaIsNotInQuorum):
        await small.server("r3").scan("default", "t", sequential_consistency=True)


@simulated
async def test_truncate_includes_a_new_partition(small):
    await start(small)
    await let_r3_lag(small)
    await small.insert("r1", 1)
    await small.server("r3").execute(DropPartition("default", "t", alter_sync=2))
    assert await small.keys("r1") == []


@simulated
async def test_dropped_rows_are_not_taken_for_duplicates(small):
    await start(small)
    insert = ("default", "t", InsertOptions(async_insert=True), 0, rows_of([0]))
    await small.server("r3").insert(*insert)
    await let_r3_lag(small)
    await small.server("r1").execute(DropPartition("default", "t"))
    assert (await small.server("r3").insert(*insert)).status is InsertStatus.STORED


@simulated
async def test_a_replica_that_just_came_back_is_not_dropped(small):
    await start(small)
    await small.world.stop("r2")
    await let_r3_lag(small)
    await small.start("r2")
    await small.writable("r2")
    with pytest.raises(TableWasNotDropped):
        await small.server("r3").execute(DropReplica("default", "t", "r2"))


@simulated
async def test_a_majority_counts_a_replica_that_just_joined(small):
    await small.start("r1", "r3")
    await small.create("r3")
    await let_r3_lag(small)
    await small.create("r1")
    await small.stop_action("r1", Action.FETCHES)
    options = InsertOptions(insert_quorum="auto", insert_quorum_timeout=1000)
    assert (await small.server("r3").insert("default", "t", options, 0, rows_of([0]))).status is InsertStatus.UNKNOWN
