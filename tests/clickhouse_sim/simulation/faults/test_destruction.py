"""The reference model of destroyed rows agrees with what replicas can recover."""

from __future__ import annotations

import asyncio

import pytest

from clickhouse_sim.simulation.harness.forced_start import let_start_by_force
from clickhouse_sim.simulation.model.standard_table import FOLDER, keys_in
from clickhouse_sim.simulation.world.gate import context_of
from replica.api.commands import OptimizeTable
from replica.protocol.part_name import PartName
from tests.support.cluster import Cluster, keys_of


@pytest.mark.parametrize("broken", [False, True])
async def test_sources_of_a_broken_registered_part_are_not_copies(cluster: Cluster, broken: bool) -> None:
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 1, 2)
    await cluster.settled("r1", "r2")
    await cluster.execute("r1", OptimizeTable("default", "t", final=True))
    await cluster.settled("r1", "r2")
    merged = cluster.parts("r2")[0]
    await cluster.kill("r1", "r2")
    if broken:
        cluster.corrupt("r2", merged)
    # Without the coordinator, r2 detaches the broken part but cannot unregister it yet.
    cluster.world.network.cut("r2", "coordinator")
    await cluster.start("r2")
    assert cluster.world.images["r2"].exists(f"{FOLDER}/{merged}") != broken
    cluster.destruction.lose_disk("r1")
    gone = {key for key in keys_of(1, 2) if broken and key % 2 == 0}
    assert cluster.destruction.keys == gone
    assert cluster.destruction.has_destroyed(PartName.parse("0_0_0_0")) == broken

    cluster.world.network.heal("r2", "coordinator")
    await cluster.start("r1")
    await cluster.settled("r1", "r2")
    assert set(await cluster.keys("r2")) == set(keys_of(1, 2)) - gone
    assert await cluster.lost_parts() == int(broken)
    assert sum(name.startswith("covered-by-broken") for name in cluster.detached("r2")) == (2 if broken else 0)
    await cluster.insert("r2", 1, 2)
    assert set(await cluster.keys("r2")) == set(keys_of(1, 2)) - gone, "the ids of a lost part stay"


async def test_corrupting_a_mutated_source_destroys_the_part_that_links_its_file(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.create("r1", min_bytes_for_wide_part="0")
    await cluster.insert("r1", 1)
    await cluster.sql("ALTER TABLE t UPDATE x = 1 WHERE 1 SETTINGS mutations_sync = 2")
    cluster.destruction._corrupt("r1", PartName.parse("0_0_0_0"), "column0.arrow", 100)
    assert cluster.destruction.keys == {key for key in keys_of(1) if key % 2 == 0}


@pytest.mark.parametrize("file", ["checksums.txt", "columns.txt", "count.txt", "data.arrow"])
async def test_a_clone_finishes_when_a_file_is_corrupted_in_every_copy(cluster: Cluster, file: str) -> None:
    await cluster.start("r1", "r2", "r3")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 1)
    await cluster.settled("r1", "r2")
    for name in ("r1", "r2"):
        cluster.corrupt(name, "0_0_0_0", file)
        assert keys_in(cluster.world.images[name], PartName.parse("0_0_0_0")) == []
    await cluster.create("r3")
    await cluster.settled("r3", "r1", "r2")
    assert await cluster.keys("r3") == [key for key in keys_of(1) if key % 2]
    assert await cluster.lost_parts() == 1


async def test_the_operator_forces_a_start_when_the_only_part_was_not_committed(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    cluster.world.network.lose_next_request("r1", "Create,Delete")
    insert = asyncio.create_task(cluster.insert("r1", 1), context=context_of(cluster.world.life("r1").gate))
    await asyncio.wait([insert], timeout=2)
    await cluster.kill("r1")
    await cluster.start("r1")
    await asyncio.sleep(60)
    assert cluster.state("r1").is_readonly
    await let_start_by_force(await cluster.observer(), cluster.state("r1"))
    await cluster.writable("r1")
    await cluster.insert("r1", 1)
    assert await cluster.keys("r1") == keys_of(1)
