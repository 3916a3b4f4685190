"""SYSTEM RESTART and RESTORE REPLICA on a disk that refuses: the table is there again once the disk allows it."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.workloads.operator import lose_tree
from replica.api.commands import Command, DropTable, RestartReplica, RestoreReplica
from replica.api.errors import NotEnoughSpace, TableIsReadOnly, UnknownTable
from tests.support.cluster import Cluster, keys_of

RESTART = RestartReplica("default", "t")


async def with_a_rotten_part(cluster: Cluster) -> None:
    """On r1, which cannot be put aside, because r1's disk is full."""
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 0, 1)
    await cluster.settled("r1", "r2")
    image = cluster.world.images["r1"]
    image.corrupt(f"data/default/t/{cluster.parts('r1')[0]}/data.arrow", 3)
    image.full = True


async def refused(cluster: Cluster, command: Command) -> None:
    with pytest.raises(NotEnoughSpace, match="No space left"):
        await cluster.server("r1").execute(command)


async def test_a_table_that_could_not_be_restarted_is_once_there_is_room(cluster: Cluster) -> None:
    await with_a_rotten_part(cluster)
    for _ in range(2):
        await refused(cluster, RESTART)
        await asyncio.sleep(10)
    cluster.world.images["r1"].full = False
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == keys_of(0, 1)


async def test_a_server_that_starts_on_a_full_disk_has_its_table_once_there_is_room(cluster: Cluster) -> None:
    await with_a_rotten_part(cluster)
    await cluster.kill("r1")
    cluster.world.start("r1")
    await asyncio.sleep(10)
    with pytest.raises(TableIsReadOnly, match="No space left"):
        await cluster.keys("r1")
    cluster.world.images["r1"].full = False
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == keys_of(0, 1)


async def test_a_table_that_could_not_be_restarted_can_be_dropped(cluster: Cluster) -> None:
    await with_a_rotten_part(cluster)
    await refused(cluster, RESTART)
    cluster.world.images["r1"].full = False
    await cluster.server("r1").execute(DropTable("default", "t"))
    await asyncio.sleep(60)
    with pytest.raises(UnknownTable):
        cluster.server("r1").table("default", "t")


async def test_a_table_that_could_not_be_restored_is_once_there_is_room(cluster: Cluster) -> None:
    await with_a_rotten_part(cluster)
    await lose_tree(await cluster.observer(), TABLE.root)
    while "are gone" not in cluster.state("r1").readonly_reason:
        await asyncio.sleep(0.1)
    await refused(cluster, RestoreReplica("default", "t"))
    await asyncio.sleep(10)
    cluster.world.images["r1"].full = False
    for name in ("r2", "r1"):
        while await (await cluster.observer()).exists(TABLE.replica(name).root) is None:
            with contextlib.suppress(Exception):
                await cluster.server(name).execute(RestoreReplica("default", "t"))
            await asyncio.sleep(1)
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == keys_of(0, 1)
