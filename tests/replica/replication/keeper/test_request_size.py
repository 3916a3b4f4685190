"""Work that exceeds the coordinator's request size limit is split or refused, and never ends the session."""

import asyncio
from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.client_history import rows_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from replica.api.commands import (
    Action,
    DropPart,
    DropPartition,
    DropTable,
    InsertOptions,
    InsertStatus,
    MovePartition,
    OptimizeTable,
    ReplacePartition,
    SwitchAction,
)
from replica.api.errors import KeeperException, TooManyParts
from replica.api.rows import InsertBlock
from replica.dedup.hashes import HashKind
from replica.dedup.tokens import SourceToken
from replica.protocol.part_name import PartName
from replica.replication.keeper.dedup_ids import remove_ids_inside

LIMIT = 2048
KEYS = list(range(0, 80, 2))  # all in partition 0
IDS = TABLE.deduplication_directory(HashKind.UNIFIED)
NO_MERGES = {"max_replicated_merges_in_queue": "0"}
SOURCE = replace(DEFINITION, table="s", zookeeper_path="/s", settings=NO_MERGES)


async def start(cluster, *names):
    await cluster.start(*names)
    await cluster.create(*names, **NO_MERGES)


async def insert_singly(cluster, keys, table="t"):
    for key in keys:
        await cluster.server("r1").insert(InsertBlock("default", table, InsertOptions(), 0, rows_of([key])))


async def insert_batch(cluster, name="r1", keys=KEYS, **options):
    """Insert one part with an id for each row."""
    tokens = [SourceToken(1, f"token {key}", 0) for key in keys]
    return await cluster.server(name).insert_together("default", "t", InsertOptions(**options), tokens, rows_of(keys))


def id_count(cluster):
    return cluster.world.service.processor.tree.stat(IDS).num_children


async def kill_after_first_batch(cluster, name):
    async with asyncio.timeout(120):
        while id_count(cluster) == len(KEYS):
            await asyncio.sleep(0.002)
    await cluster.kill(name)
    await asyncio.sleep(1)
    assert id_count(cluster) > 0
    await cluster.start(name)


async def assert_can_insert_again(cluster, name):
    await cluster.settled(name)
    assert (id_count(cluster), await cluster.keys(name)) == (0, [])
    await cluster.world.stop(name)  # its cache of ids may have been filled before they were removed
    await cluster.start(name)
    assert (await insert_batch(cluster, name, KEYS[-1:])).status is InsertStatus.STORED


@pytest.mark.parametrize("crash", [False, True])
async def test_drop_part_with_many_ids(cluster, crash):
    await start(cluster, "r1")
    await insert_batch(cluster)
    cluster.world.service.max_request_bytes = 600
    dropping = asyncio.create_task(cluster.server("r1").execute(DropPart("default", "t", "0_0_0_0", alter_sync=0)))
    if crash:
        await kill_after_first_batch(cluster, "r1")
        await asyncio.gather(dropping, return_exceptions=True)
    else:
        await dropping
        assert id_count(cluster) == 0
    cluster.world.service.max_request_bytes = LIMIT
    await assert_can_insert_again(cluster, "r1")


async def test_a_failed_quorum_keeps_the_ids_of_a_batch(cluster):
    await start(cluster, "r1", "r2")
    await cluster.stop_action("r2", Action.FETCHES)
    await insert_batch(cluster, insert_quorum="2", insert_quorum_timeout=1000)
    cluster.world.service.max_request_bytes = 1024
    await cluster.world.stop("r1")
    await cluster.execute("r2", SwitchAction(Action.FETCHES, False))
    await cluster.settled("r2")
    assert (id_count(cluster), await cluster.keys("r2")) == (len(KEYS), [])


async def test_a_slow_replica_does_not_remove_the_id_of_a_block_inserted_again(cluster):
    await start(cluster, "r1", "r2")
    await insert_batch(cluster, keys=[0])
    await cluster.settled("r1", "r2")
    part = PartName.parse("0_0_0_0")
    cluster.world.service.set_follower_lag("r2", 100)
    await remove_ids_inside(cluster.state("r1").writable_session(), TABLE, part)
    await insert_batch(cluster, keys=[0])
    await remove_ids_inside(cluster.state("r2").writable_session(), TABLE, part)
    assert id_count(cluster) == 1


async def test_catching_up_cloning_repairing_and_dropping_many_parts(cluster):
    await start(cluster, "r1", "r2")
    await cluster.world.stop("r2")
    await insert_singly(cluster, KEYS)
    await cluster.start("r3")
    cluster.world.service.max_request_bytes = LIMIT
    await cluster.start("r2")
    await cluster.create("r3", **NO_MERGES)
    await cluster.settled("r1", "r2", "r3")
    await cluster.server("r1").execute(OptimizeTable("default", "t", final=True))
    await cluster.settled("r1", "r2", "r3")
    cluster.corrupt("r1", "0_0_39_1")
    cluster.state("r1").check_part(PartName.parse("0_0_39_1"))
    await asyncio.sleep(30)
    assert await cluster.registered("r1") == ["0_0_39_1"]
    assert [await cluster.keys(name) for name in ("r1", "r2", "r3")] == [KEYS] * 3
    await cluster.server("r2").execute(DropTable("default", "t"))
    await cluster.server("r3").execute(DropPartition("default", "t"))
    assert await cluster.registered("r3") == []


async def test_truncate_of_many_partitions(cluster):
    await cluster.start("r1")
    await cluster.execute("r1", replace(DEFINITION, partition_by="k"))
    await cluster.server("r1").insert(InsertBlock("default", "t", InsertOptions(), 0, rows_of(KEYS)))
    cluster.world.service.max_request_bytes = LIMIT
    await cluster.server("r1").execute(DropPartition("default", "t"))
    await assert_can_insert_again(cluster, "r1")


@pytest.mark.parametrize("rows", [14, 40], ids=["commit", "block number"])
async def test_an_insert_with_too_many_ids_is_refused_and_leaves_nothing(cluster, rows):
    await start(cluster, "r1")
    cluster.world.service.max_request_bytes = LIMIT
    session = cluster.state("r1").writable_session()
    (part,) = (await insert_batch(cluster, keys=KEYS[:rows])).parts
    assert part.status is InsertStatus.NOT_STORED
    assert "async_insert_max_query_number" in part.error
    assert await session.children(TABLE.partition("0")) == []
    assert list(cluster.state("r1").store.parts()) == []


@pytest.mark.parametrize(
    "command",
    [ReplacePartition("default", "t", "default", "s", "0"), MovePartition("default", "t", "default", "s", "0")],
)
async def test_copying_too_many_parts_is_refused_before_any_id_is_removed(cluster, command):
    await start(cluster, "r1")
    await cluster.execute("r1", SOURCE)
    for table in "st":
        await insert_singly(cluster, KEYS[:12], table)
    cluster.world.service.max_request_bytes = LIMIT
    with pytest.raises(TooManyParts, match="OPTIMIZE"):
        await cluster.server("r1").execute(command)
    assert (id_count(cluster), await cluster.keys("r1")) == (12, KEYS[:12])


async def test_an_oversized_table_definition_is_refused(cluster):
    await start(cluster, "r1")
    cluster.world.service.max_request_bytes = LIMIT
    with pytest.raises(KeeperException, match="keeper_max_request_size"):
        await cluster.server("r1").execute(SOURCE)
    assert not cluster.state("r1").is_readonly
