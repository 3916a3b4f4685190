"""SYSTEM RESTORE REPLICA in the simulated world, with a loss of power at a drawn moment of it."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from clickhouse_sim.simulation.model.plans import TREE_LOST
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.properties.equal_parts import check_equal_parts
from clickhouse_sim.simulation.properties.registered_on_disk import check_parts_on_disk
from clickhouse_sim.simulation.runners.runner import simulate
from clickhouse_sim.simulation.workloads.operator import lose_tree
from replica.api.commands import RestoreReplica
from replica.api.errors import ClickHouseError
from tests.support.cluster import Cluster, eventually, keys_of, play

NAMES = ["r1", "r2"]
BLOCKS = 4
RESTORE = RestoreReplica("default", "t")


async def _try(cluster: Cluster, name: str) -> None:
    with suppress(ClickHouseError):
        await cluster.server(name).execute(RESTORE)


async def _has_every_row(cluster: Cluster, name: str) -> bool:
    try:
        return await cluster.keys(name) == keys_of(*range(BLOCKS))
    except ClickHouseError:
        return False  # it is starting


async def _history(cluster: Cluster) -> str:
    """Lose the znodes, cut r1's power during its restore, then restore both. Return how far the first try came."""
    await cluster.start(*NAMES)
    await cluster.create(*NAMES)
    await cluster.insert("r1", *range(BLOCKS))
    await eventually(lambda: _has_every_row(cluster, "r2"))
    session = await cluster.session()
    await lose_tree(session, TABLE.root)
    await eventually(lambda: "are gone" in cluster.state("r1").readonly_reason, 600)
    restoring = asyncio.create_task(_try(cluster, "r1"))
    await asyncio.sleep(cluster.tape.choose("moment of the crash", range(900)) / 1000)
    registered = await session.exists(TABLE.replica("r1").root) is not None
    how = "done" if restoring.done() else "attaching" if registered else "not registered"
    cluster.world.crash("r1", lose_unsynced=True)
    restoring.cancel()
    await cluster.start("r1")
    for name in NAMES:
        while await session.exists(TABLE.replica(name).root) is None:
            await _try(cluster, name)
            await asyncio.sleep(1)
    for name in NAMES:
        await cluster.state(name).restored.wait()
    for name in NAMES:
        await eventually(partial(_has_every_row, cluster, name), 300)
    await asyncio.sleep(60)
    for name in NAMES:
        assert await _has_every_row(cluster, name)
        await check_parts_on_disk(session, name, cluster.server(name), TABLE)
    await check_equal_parts(session, TABLE)
    return how


@pytest.mark.exhaustive
def test_every_row_comes_back_once_whenever_the_power_was_lost() -> None:
    assert {play(_history, seed) for seed in range(30)} >= {"not registered", "attaching"}


async def test_every_row_comes_back_once_after_a_power_loss(cluster: Cluster) -> None:
    await _history(cluster)


@pytest.mark.sample(2)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 5))
def test_all_replicas_come_back_through_faults(seed: int) -> None:
    assert len(simulate(seed, TREE_LOST).metrics["acknowledged"]) == 16
