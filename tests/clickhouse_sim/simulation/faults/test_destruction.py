"""The reference model of destroyed rows agrees with what replicas can recover."""

from __future__ import annotations

import pytest

from clickhouse_sim.simulation.model.standard_table import FOLDER
from replica.api.commands import OptimizeTable
from tests.support.small_world import SmallWorld, keys_of, play


@pytest.mark.parametrize("broken", [False, True])
def test_sources_of_a_broken_registered_part_are_not_copies(broken: bool) -> None:
    async def scenario(small: SmallWorld) -> None:
        await small.start("r1", "r2")
        await small.create("r1", "r2")
        await small.insert("r1", 1, 2)
        await small.settled("r1", "r2")
        await small.execute("r1", OptimizeTable("default", "t", final=True))
        await small.settled("r1", "r2")
        merged = small.parts("r2")[0]
        small.kill("r1", "r2")
        if broken:
            small.rot("r2", merged)
        # Without the coordinator, r2 detaches the broken part but cannot unregister it yet.
        small.world.network.cut("r2", "coordinator")
        await small.start("r2")
        assert small.world.images["r2"].exists(f"{FOLDER}/{merged}") != broken
        small.destruction.lose_disk("r1")
        gone = {key for key in keys_of(1, 2) if broken and key % 2 == 0}
        assert small.destruction.keys == gone

        small.world.network.heal("r2", "coordinator")
        await small.start("r1")
        await small.settled("r1", "r2")
        assert set(await small.keys("r2")) == set(keys_of(1, 2)) - gone
        assert await small.lost_parts() == int(broken)
        assert sum(name.startswith("covered-by-broken") for name in small.detached("r2")) == (2 if broken else 0)
        await small.insert("r2", 1, 2)
        assert await small.keys("r2") == keys_of(1, 2)

    play(scenario)
