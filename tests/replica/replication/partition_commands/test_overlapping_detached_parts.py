"""Detached parts can overlap, because a non-replicated table reuses block numbers after a restart."""

from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.client_history import rows_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from replica.api.commands import AttachPartition, DropPartition, Engine, InsertOptions, OptimizeTable
from replica.api.errors import BadDataPartName
from replica.api.rows import InsertBlock


async def test_attach_partition_refuses_them_and_attach_part_recovers_all_rows(cluster):
    await cluster.start("r1")
    await cluster.execute("r1", replace(DEFINITION, engine=Engine.MERGE_TREE))
    for keys in ([0, 2], [1, 4, 6]):
        for key in keys:
            await cluster.server("r1").insert(InsertBlock("default", "t", InsertOptions(), 0, rows_of([key])))
        await cluster.execute("r1", OptimizeTable("default", "t", partition="0", final=True))
        await cluster.execute("r1", DropPartition("default", "t", "0", detach=True))
        await cluster.world.stop("r1")
        await cluster.start("r1")
    with pytest.raises(BadDataPartName, match="ATTACH PART '0_1_2_1'"):
        await cluster.server("r1").execute(AttachPartition("default", "t", "0"))
    assert cluster.detached("r1") == ["0_1_2_1", "0_2_3_1"]
    for part in cluster.detached("r1"):
        await cluster.server("r1").execute(AttachPartition("default", "t", part=part))
    assert await cluster.keys("r1") == [0, 1, 2, 4, 6]
