"""A statement that is cancelled, at whichever moment, leaves nothing half done."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.world.gate import context_of
from replica.api.commands import Action, AlterSettings, Command, DropPartition, DropTable, RestartReplica
from replica.service.catalog import Catalog
from tests.support.small_world import SmallWorld, keys_of, play


@pytest.mark.parametrize("milliseconds", [1, 3, 5, 8, 12])
@pytest.mark.parametrize(
    "command",
    [
        RestartReplica("default", "t"),
        DropTable("default", "t"),
        AlterSettings("default", "t", {"old_parts_lifetime": "7"}),
    ],
    ids=lambda command: type(command).__name__,
)
def test_the_table_works_afterwards_and_is_what_the_catalog_says(command: Command, milliseconds: int) -> None:
    async def story(small: SmallWorld) -> None:
        await small.start("r1")
        await small.create("r1")
        server = small.server("r1")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(milliseconds / 1000):
                await server.execute(command)
        await server.execute(replace(DEFINITION, if_not_exists=True))
        async with asyncio.timeout(60):
            await small.insert("r1", 1)
        await small.settled("r1")
        assert await Catalog(small.world.life("r1").environment.disk).load() == [small.state("r1").definition]

    play(story)


@pytest.mark.parametrize("milliseconds", range(2, 40, 2))
def test_no_block_number_stays_locked(milliseconds: int) -> None:
    async def story(small: SmallWorld) -> None:
        await small.start("r1")
        await small.create("r1")
        await small.insert("r1", 1)
        truncating = asyncio.create_task(small.server("r1").execute(DropPartition("default", "t")))
        await asyncio.sleep(milliseconds / 1000)
        await small.execute("r1", RestartReplica("default", "t"))
        await asyncio.gather(truncating, asyncio.sleep(1), return_exceptions=True)
        session = await small.session()
        assert [await session.children(TABLE.partition(each)) for each in "01"] == [[], []]

    play(story)


@pytest.mark.parametrize("milliseconds", range(10, 40, 2))
def test_what_a_cancelled_pull_has_copied_is_carried_out(milliseconds: int) -> None:
    async def story(small: SmallWorld) -> None:
        await small.start("r1", "r2")
        await small.create("r1", "r2")
        await small.stop_action("r2", Action.PULLING_REPLICATION_LOG)
        await small.insert("r1", 1)
        small.state("r2").switch(Action.PULLING_REPLICATION_LOG, stop=False)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(milliseconds / 1000):
                await small.state("r2").puller().pull()
        await small.settled("r2")
        assert await small.keys("r2") == keys_of(1)

    play(story)


def test_a_part_whose_drop_a_restart_has_interrupted_is_not_shown_again() -> None:
    async def story(small: SmallWorld) -> None:
        await small.start("r1")
        await small.create("r1")
        await small.insert("r1", 1)
        await small.execute("r1", DropPartition("default", "t", "0", alter_sync=0))
        while "0_0_0_0" in await small.registered("r1"):
            pass
        await small.execute("r1", RestartReplica("default", "t"))
        await small.stop_action("r1", Action.REPLICATION_QUEUES)
        await small.writable("r1")
        assert len(small.state("r1").queue) == 1
        assert small.parts("r1") == ["1_0_0_0"]

    play(story)


def test_an_insert_that_nobody_waits_for_ends_with_its_server() -> None:
    async def story(small: SmallWorld) -> None:
        await small.start("r1")
        await small.create("r1")
        small.world.network.cut("r1", "coordinator")
        life = small.world.life("r1")
        client = asyncio.create_task(small.insert("r1", 1), context=context_of(life.gate))
        await asyncio.sleep(30)
        client.cancel()
        await asyncio.sleep(1)
        assert await small.world.stop("r1") == []

    play(story)
