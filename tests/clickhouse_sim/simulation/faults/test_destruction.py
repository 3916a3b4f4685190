"""The reference model of destroyed rows agrees with what replicas can recover."""

from __future__ import annotations

import asyncio

import pytest

from clickhouse_sim.simulation.faults.destruction import let_start_by_force
from clickhouse_sim.simulation.model.standard_table import FOLDER, TABLE, keys_in
from clickhouse_sim.simulation.world.gate import context_of
from replica.api.commands import OptimizeTable
from replica.protocol.part_name import PartName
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
        assert small.destruction.has_destroyed(PartName.parse("0_0_0_0")) == broken

        small.world.network.heal("r2", "coordinator")
        await small.start("r1")
        await small.settled("r1", "r2")
        assert set(await small.keys("r2")) == set(keys_of(1, 2)) - gone
        assert await small.lost_parts() == int(broken)
        assert sum(name.startswith("covered-by-broken") for name in small.detached("r2")) == (2 if broken else 0)
        await small.insert("r2", 1, 2)
        assert await small.keys("r2") == keys_of(1, 2)

    play(scenario)


@pytest.mark.parametrize("file", ["checksums.txt", "columns.txt", "count.txt", "data.arrow"])
def test_a_clone_finishes_when_a_file_is_corrupted_in_every_copy(file: str) -> None:
    async def scenario(small: SmallWorld) -> None:
        await small.start("r1", "r2", "r3")
        await small.create("r1", "r2")
        await small.insert("r1", 1)
        await small.settled("r1", "r2")
        for name in ("r1", "r2"):
            small.rot(name, "0_0_0_0", file)
            assert keys_in(small.world.images[name], PartName.parse("0_0_0_0")) == []
        await small.create("r3")
        await small.settled("r3", "r1", "r2")
        assert await small.keys("r3") == [key for key in keys_of(1) if key % 2]
        assert await small.lost_parts() == 1

    play(scenario)


def test_the_operator_forces_a_start_when_the_only_part_was_not_committed() -> None:
    async def scenario(small: SmallWorld) -> None:
        await small.start("r1")
        await small.create("r1")
        small.world.network.lose_next_request("r1", "Create,Delete")
        insert = asyncio.create_task(small.insert("r1", 1), context=context_of(small.world.life("r1").gate))
        await asyncio.wait([insert], timeout=2)
        small.kill("r1")
        await small.start("r1")
        await asyncio.sleep(60)
        assert small.state("r1").is_readonly
        await let_start_by_force(await small.session(), TABLE, "r1", small.state("r1").readonly_reason)
        await small.writable("r1")
        await small.insert("r1", 1)
        assert await small.keys("r1") == keys_of(1)

    play(scenario)
