"""A statement that meets a full disk fails with NOT_ENOUGH_SPACE, loses nothing and can be repeated."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from replica.api.commands import (
    AlterSettings,
    CreateDatabase,
    Engine,
    InsertOptions,
    InsertStatus,
    Mutate,
    OptimizeTable,
    RenameTable,
)
from replica.api.errors import NotEnoughSpace
from replica.api.rows import InsertBlock
from replica.server.service.rename_journal import commit_renames
from tests.support.cluster import keys_of

PLAIN = replace(DEFINITION, engine=Engine.MERGE_TREE, zookeeper_path="", replica_name="")
OTHER = replace(DEFINITION, table="u", zookeeper_path="/u")


async def with_a_full_disk(cluster, definition):
    await cluster.start("r1")
    await cluster.execute("r1", definition)
    await cluster.insert("r1", 0, 1)
    cluster.world.images["r1"].full = True


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("definition", [DEFINITION, PLAIN], ids=["replicated", "plain"])
async def test_insert(cluster, definition, is_async):
    async def insert():
        return await cluster.server("r1").insert(
            InsertBlock("default", "t", InsertOptions(async_insert=is_async), 0, block_of(2))
        )

    await with_a_full_disk(cluster, definition)
    assert (await insert()).failure().code == 243
    assert await cluster.keys("r1") == keys_of(0, 1)
    cluster.world.images["r1"].full = False
    assert (await insert()).status is InsertStatus.STORED
    assert await cluster.keys("r1") == keys_of(0, 1, 2)


@pytest.mark.parametrize(
    "command",
    [
        OTHER,
        CreateDatabase("d"),
        replace(PLAIN, or_replace=True),
        RenameTable("default", "t", "default", "u"),
        AlterSettings("default", "t", {"parts_to_throw_insert": "100"}),
        OptimizeTable("default", "t", final=True),
        Mutate("default", "t", "DELETE WHERE k = 0"),
    ],
    ids=lambda command: type(command).__name__,
)
async def test_statement(cluster, command):
    await with_a_full_disk(cluster, PLAIN)
    with pytest.raises(NotEnoughSpace):
        await cluster.server("r1").execute(command)
    cluster.world.images["r1"].full = False
    await cluster.kill("r1")
    await cluster.start("r1")
    await asyncio.sleep(5)
    assert await cluster.keys("r1") == keys_of(0, 1)
    await cluster.server("r1").execute(command)


async def test_a_start_waits_for_space_to_complete_a_rename(cluster):
    await cluster.start("r1")
    await cluster.execute("r1", PLAIN)
    await cluster.insert("r1", 0, 1)
    await commit_renames(cluster.server("r1")._environment.disk, {("default", "t"): replace(PLAIN, table="u")})
    await cluster.kill("r1")
    image = cluster.world.images["r1"]
    image.full = True
    asyncio.get_running_loop().call_later(5, setattr, image, "full", False)
    await cluster.start("r1")
    await cluster.execute("r1", RenameTable("default", "u", "default", "t"))
    assert await cluster.keys("r1") == keys_of(0, 1)
