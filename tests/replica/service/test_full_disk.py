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
from tests.support.small_world import keys_of, simulated

PLAIN = replace(DEFINITION, engine=Engine.MERGE_TREE, zookeeper_path="", replica_name="")
OTHER = replace(DEFINITION, table="u", zookeeper_path="/u")


async def with_a_full_disk(world, definition):
    await world.start("r1")
    await world.execute("r1", definition)
    await world.insert("r1", 0, 1)
    world.world.images["r1"].full = True


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("definition", [DEFINITION, PLAIN], ids=["replicated", "plain"])
@simulated
async def test_insert(world, definition, is_async):
    async def insert():
        return await world.server("r1").insert("default", "t", InsertOptions(async_insert=is_async), 0, block_of(2))

    await with_a_full_disk(world, definition)
    assert (await insert()).failure().code == 243
    assert await world.keys("r1") == keys_of(0, 1)
    world.world.images["r1"].full = False
    assert (await insert()).status is InsertStatus.STORED
    assert await world.keys("r1") == keys_of(0, 1, 2)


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
@simulated
async def test_statement(world, command):
    await with_a_full_disk(world, PLAIN)
    with pytest.raises(NotEnoughSpace):
        await world.server("r1").execute(command)
    world.world.images["r1"].full = False
    world.kill("r1")
    await world.start("r1")
    await asyncio.sleep(5)
    assert await world.keys("r1") == keys_of(0, 1)
    await world.server("r1").execute(command)
