"""A statement that is cancelled, at whichever moment, leaves nothing half done."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.world.gate import context_of
from replica.api.commands import Action, AlterSettings, Command, DropPartition, DropTable, RestartReplica
from replica.server.service.catalog import Catalog
from tests.support.cluster import Cluster, keys_of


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
async def test_the_table_works_afterwards_and_is_what_the_catalog_says(
    cluster: Cluster, command: Command, milliseconds: int
) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    server = cluster.server("r1")
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(milliseconds / 1000):
            await server.execute(command)
    await server.execute(replace(DEFINITION, if_not_exists=True))
    async with asyncio.timeout(60):
        await cluster.insert("r1", 1)
    await cluster.settled("r1")
    assert await Catalog(cluster.world.life("r1").environment.disk).load() == [cluster.state("r1").definition]


@pytest.mark.parametrize("milliseconds", range(2, 40, 2))
async def test_no_block_number_stays_locked(cluster: Cluster, milliseconds: int) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 1)
    truncating = asyncio.create_task(cluster.server("r1").execute(DropPartition("default", "t")))
    await asyncio.sleep(milliseconds / 1000)
    await cluster.execute("r1", RestartReplica("default", "t"))
    await asyncio.gather(truncating, asyncio.sleep(1), return_exceptions=True)
    session = await cluster.observer()
    assert [await session.children(TABLE.partition(each)) for each in "01"] == [[], []]


@pytest.mark.parametrize("milliseconds", range(10, 40, 2))
async def test_what_a_cancelled_pull_has_copied_is_carried_out(cluster: Cluster, milliseconds: int) -> None:
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.stop_action("r2", Action.PULLING_REPLICATION_LOG)
    await cluster.insert("r1", 1)
    cluster.state("r2").switch(Action.PULLING_REPLICATION_LOG, stop=False)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(milliseconds / 1000):
            await cluster.state("r2").puller().pull()
    await cluster.settled("r2")
    assert await cluster.keys("r2") == keys_of(1)


async def test_a_part_whose_drop_a_restart_has_interrupted_is_not_shown_again(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 1)
    await cluster.execute("r1", DropPartition("default", "t", "0", alter_sync=0))
    while "0_0_0_0" in await cluster.registered("r1"):
        pass
    await cluster.execute("r1", RestartReplica("default", "t"))
    await cluster.stop_action("r1", Action.REPLICATION_QUEUES)
    await cluster.writable("r1")
    assert len(cluster.state("r1").queue) == 1
    assert cluster.parts("r1") == ["1_0_0_0"]


async def test_an_insert_that_nobody_waits_for_ends_with_its_server(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    cluster.world.network.cut("r1", "coordinator")
    life = cluster.world.life("r1")
    client = asyncio.create_task(cluster.insert("r1", 1), context=context_of(life.gate))
    await asyncio.sleep(30)
    client.cancel()
    await asyncio.sleep(1)
    assert await cluster.world.stop("r1") == []
