"""DROP TABLE in the simulated world, with a loss of power at a drawn moment of it."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.world.gate import context_of
from replica.api.commands import DropTable
from replica.api.rows import Scan
from tests.support.cluster import Cluster, play

NAMES = ["r1", "r2"]


async def _history(last: bool, cluster: Cluster) -> list[str]:
    """Drop on r1 (first on r2, if r1 is to be the last), crash, start and create. Return the stages reached."""
    world = cluster.world
    await cluster.start(*NAMES)
    await cluster.create(*NAMES)
    await cluster.insert("r2", 0, 1, 2)
    if last:
        await world.life("r2").server.execute(DropTable("default", "t"))
    life = world.life("r1")
    dropping = asyncio.create_task(life.server.execute(DropTable("default", "t")), context=context_of(life.gate))
    await asyncio.sleep(cluster.tape.choose("moment of the crash", range(400)) / 1000)
    world.crash("r1", lose_unsynced=True)
    seen = ["dropped" if dropping.done() else "interrupted"]
    dropping.cancel()
    await cluster.start("r1")
    disk = world.life("r1").disk
    if "t.json" in await disk.list("metadata/default"):
        seen.append("not begun")
        assert seen[0] != "dropped"
        assert await disk.list("data/default/t") != [], "as long as the table exists, its parts do"
        await cluster.execute("r1", DropTable("default", "t", if_exists=True))
    while "t.dropped" in await disk.list("metadata/default"):
        await asyncio.sleep(1)
    session = await cluster.session()
    assert await disk.list("metadata/default") == []
    assert not await disk.exists("data/default/t")
    assert await session.exists(TABLE.replica("r1").root) is None
    assert (await session.exists(TABLE.root) is None) == last
    await cluster.execute("r1", DEFINITION)
    await cluster.insert("r1", 7)
    keys = 4 if last else 16
    while (await world.life("r1").server.scan(Scan("default", "t"))).num_rows != keys:
        await asyncio.sleep(1)
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("last", [False, True])
def test_a_drop_is_finished_whenever_the_power_was_lost(last: bool) -> None:
    ends: set[str] = set()
    for seed in range(60):
        ends.update(play(partial(_history, last), seed))
        if seed >= 11 and ends >= {"dropped", "interrupted"}:
            break
    assert ends >= {"dropped", "interrupted"}
