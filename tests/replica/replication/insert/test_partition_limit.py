"""max_partitions_per_insert_block."""

from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.client_history import rows_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from clickhouse_sim.sql.session.query_settings import insert_options
from replica.api.errors import TooManyParts
from replica.api.rows import InsertBlock


async def insert(cluster, partitions, limit):
    await cluster.start("r1")
    await cluster.execute("r1", replace(DEFINITION, partition_by="k"))
    options = insert_options({} if limit is None else {"max_partitions_per_insert_block": str(limit)})
    return await cluster.server("r1").insert(InsertBlock("default", "t", options, 0, rows_of(range(partitions))))


@pytest.mark.parametrize(("partitions", "limit"), [(101, None), (4, 3)])
async def test_a_block_above_the_limit_stores_nothing(cluster, partitions, limit):
    with pytest.raises(TooManyParts, match=f"more than {partitions - 1}"):
        await insert(cluster, partitions, limit)
    assert cluster.parts("r1") == []


@pytest.mark.parametrize(("partitions", "limit"), [(3, 3), (100, None), (101, 0)])
async def test_a_block_within_the_limit_is_stored(cluster, partitions, limit):
    await insert(cluster, partitions, limit)
    assert len(cluster.parts("r1")) == partitions
