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
from replica.dedup.hashes import HashKind
from replica.dedup.tokens import SourceToken
from replica.keeper.dedup_ids import remove_ids_inside
from replica.protocol.part_name import PartName
from tests.support.small_world import simulated

LIMIT = 2048
KEYS = list(range(0, 80, 2))  # all in partition 0
IDS = TABLE.deduplication_directory(HashKind.UNIFIED)
NO_MERGES = {"max_replicated_merges_in_queue": "0"}
SOURCE = replace(DEFINITION, table="s", zookeeper_path="/s", settings=NO_MERGES)


async def start(small, *names):
    await small.start(*names)
    await small.create(*names, **NO_MERGES)


async def insert_singly(small, keys, table="t"):
    for key in keys:
        await small.server("r1").insert("default", table, InsertOptions(), 0, rows_of([key]))


async def insert_batch(small, name="r1", keys=KEYS, **options):
    """Insert one part with an id for each row."""
    tokens = [SourceToken(1, f"token {key}", 0) for key in keys]
    return await small.server(name).insert_together("default", "t", InsertOptions(**options), tokens, rows_of(keys))


def id_count(small):
    return small.world.service.processor.tree.stat(IDS).num_children


async def kill_after_first_batch(small, name):
    async with asyncio.timeout(120):
        while id_count(small) == len(KEYS):
            await asyncio.sleep(0.002)
    small.kill(name)
    await asyncio.sleep(1)
    assert id_count(small) > 0
    await small.start(name)


async def assert_can_insert_again(small, name):
    await small.settled(name)
    assert (id_count(small), await small.keys(name)) == (0, [])
    assert (await insert_batch(small, name, KEYS[-1:])).status is InsertStatus.STORED


@pytest.mark.parametrize("crash", [False, True])
@simulated
async def test_drop_part_with_many_ids(small, crash):
    await start(small, "r1")
    await insert_batch(small)
    small.world.service.max_request_bytes = 600
    dropping = asyncio.create_task(small.server("r1").execute(DropPart("default", "t", "0_0_0_0", alter_sync=0)))
    if crash:
        await kill_after_first_batch(small, "r1")
        await asyncio.gather(dropping, return_exceptions=True)
    else:
        await dropping
        assert id_count(small) == 0
    small.world.service.max_request_bytes = LIMIT
    await assert_can_insert_again(small, "r1")


@pytest.mark.parametrize("crash", [False, True])
@simulated
async def test_lost_part_with_many_ids(small, crash):
    await start(small, "r1")
    await insert_batch(small)
    small.world.service.max_request_bytes = 1024
    small.rot("r1", "0_0_0_0")
    small.state("r1").check_part(PartName.parse("0_0_0_0"))
    if crash:
        await kill_after_first_batch(small, "r1")
    await small.until(small.lost_parts)
    await assert_can_insert_again(small, "r1")


@pytest.mark.parametrize("crash", [False, True])
@simulated
async def test_failed_quorum_with_many_ids(small, crash):
    await start(small, "r1", "r2")
    await small.stop_action("r2", Action.FETCHES)
    await insert_batch(small, insert_quorum="2", insert_quorum_timeout=1000)
    assert id_count(small) == len(KEYS)
    small.world.service.max_request_bytes = 1024
    await small.world.stop("r1")
    await small.execute("r2", SwitchAction(Action.FETCHES, False))
    if crash:
        await kill_after_first_batch(small, "r2")
    await assert_can_insert_again(small, "r2")


@simulated
async def test_a_slow_replica_does_not_remove_the_id_of_a_block_inserted_again(small):
    await start(small, "r1", "r2")
    await insert_batch(small, keys=[0])
    await small.settled("r1", "r2")
    part = PartName.parse("0_0_0_0")
    small.world.service.set_follower_lag("r2", 100)
    await remove_ids_inside(small.state("r1").writable_session(), TABLE, part)
    await insert_batch(small, keys=[0])
    await remove_ids_inside(small.state("r2").writable_session(), TABLE, part)
    assert id_count(small) == 1


@simulated
async def test_catching_up_cloning_repairing_and_dropping_many_parts(small):
    await start(small, "r1", "r2")
    await small.world.stop("r2")
    await insert_singly(small, KEYS)
    await small.start("r3")
    small.world.service.max_request_bytes = LIMIT
    await small.start("r2")
    await small.create("r3", **NO_MERGES)
    await small.settled("r1", "r2", "r3")
    await small.server("r1").execute(OptimizeTable("default", "t", final=True))
    await small.settled("r1", "r2", "r3")
    small.rot("r1", "0_0_39_1")
    small.state("r1").check_part(PartName.parse("0_0_39_1"))
    await asyncio.sleep(30)
    assert await small.registered("r1") == ["0_0_39_1"]
    assert [await small.keys(name) for name in ("r1", "r2", "r3")] == [KEYS] * 3
    await small.server("r2").execute(DropTable("default", "t"))
    await small.server("r3").execute(DropPartition("default", "t"))
    assert await small.registered("r3") == []


@simulated
async def test_truncate_of_many_partitions(small):
    await small.start("r1")
    await small.execute("r1", replace(DEFINITION, partition_by="k"))
    await small.server("r1").insert("default", "t", InsertOptions(), 0, rows_of(KEYS))
    small.world.service.max_request_bytes = LIMIT
    await small.server("r1").execute(DropPartition("default", "t"))
    await assert_can_insert_again(small, "r1")


@pytest.mark.parametrize("rows", [14, 40], ids=["commit", "block number"])
@simulated
async def test_an_insert_with_too_many_ids_is_refused_and_leaves_nothing(small, rows):
    await start(small, "r1")
    small.world.service.max_request_bytes = LIMIT
    session = small.state("r1").writable_session()
    (part,) = (await insert_batch(small, keys=KEYS[:rows])).parts
    assert part.status is InsertStatus.NOT_STORED
    assert "async_insert_max_query_number" in part.error
    assert await session.children(TABLE.partition("0")) == []
    assert list(small.state("r1").store.parts()) == []


@pytest.mark.parametrize(
    "command",
    [ReplacePartition("default", "t", "default", "s", "0"), MovePartition("default", "t", "default", "s", "0")],
)
@simulated
async def test_copying_too_many_parts_is_refused_before_any_id_is_removed(small, command):
    await start(small, "r1")
    await small.execute("r1", SOURCE)
    for table in "st":
        await insert_singly(small, KEYS[:12], table)
    small.world.service.max_request_bytes = LIMIT
    with pytest.raises(TooManyParts, match="OPTIMIZE"):
        await small.server("r1").execute(command)
    assert (id_count(small), await small.keys("r1")) == (12, KEYS[:12])


@simulated
async def test_an_oversized_table_definition_is_refused(small):
    await start(small, "r1")
    small.world.service.max_request_bytes = LIMIT
    with pytest.raises(KeeperException, match="keeper_max_request_size"):
        await small.server("r1").execute(SOURCE)
    assert not small.state("r1").is_readonly
