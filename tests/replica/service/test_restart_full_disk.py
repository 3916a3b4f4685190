"""SYSTEM RESTART and RESTORE REPLICA on a disk that refuses: the table is there again once the disk allows it."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.workloads.operator import lose_tree
from replica.api.commands import Command, DropTable, RestartReplica, RestoreReplica
from replica.api.errors import NotEnoughSpace, TableIsReadOnly, UnknownTable
from tests.support.small_world import SmallWorld, keys_of, play

RESTART = RestartReplica("default", "t")


async def with_a_rotten_part(world: SmallWorld) -> None:
    """On r1, which cannot be put aside, because r1's disk is full."""
    await world.start("r1", "r2")
    await world.create("r1", "r2")
    await world.insert("r1", 0, 1)
    await world.settled("r1", "r2")
    image = world.world.images["r1"]
    image.rot(f"data/default/t/{world.parts('r1')[0]}/data.arrow", 3)
    image.full = True


async def refused(world: SmallWorld, command: Command) -> None:
    with pytest.raises(NotEnoughSpace, match="No space left"):
        await world.server("r1").execute(command)


def test_a_table_that_could_not_be_restarted_is_once_there_is_room() -> None:
    async def story(world: SmallWorld) -> None:
        await with_a_rotten_part(world)
        for _ in range(2):
            await refused(world, RESTART)
            await asyncio.sleep(10)
        world.world.images["r1"].full = False
        await world.settled("r1", "r2")
        assert await world.keys("r1") == keys_of(0, 1)

    play(story)


def test_a_server_that_starts_on_a_full_disk_has_its_table_once_there_is_room() -> None:
    async def story(world: SmallWorld) -> None:
        await with_a_rotten_part(world)
        world.kill("r1")
        world.world.start("r1")
        await asyncio.sleep(10)
        with pytest.raises(TableIsReadOnly, match="No space left"):
            await world.keys("r1")
        world.world.images["r1"].full = False
        await world.settled("r1", "r2")
        assert await world.keys("r1") == keys_of(0, 1)

    play(story)


def test_a_table_that_could_not_be_restarted_can_be_dropped() -> None:
    async def story(world: SmallWorld) -> None:
        await with_a_rotten_part(world)
        await refused(world, RESTART)
        world.world.images["r1"].full = False
        await world.server("r1").execute(DropTable("default", "t"))
        await asyncio.sleep(60)
        with pytest.raises(UnknownTable):
            world.server("r1").table("default", "t")

    play(story)


def test_a_table_that_could_not_be_restored_is_once_there_is_room() -> None:
    async def story(world: SmallWorld) -> None:
        await with_a_rotten_part(world)
        await lose_tree(await world.session(), TABLE.root)
        while "are gone" not in world.state("r1").readonly_reason:
            await asyncio.sleep(0.1)
        await refused(world, RestoreReplica("default", "t"))
        await asyncio.sleep(10)
        world.world.images["r1"].full = False
        for name in ("r2", "r1"):
            while await (await world.session()).exists(TABLE.replica(name).root) is None:
                with contextlib.suppress(Exception):
                    await world.server(name).execute(RestoreReplica("default", "t"))
                await asyncio.sleep(1)
        await world.settled("r1", "r2")
        assert await world.keys("r1") == keys_of(0, 1)

    play(story)
