"""DROP TABLE without SYNC keeps the replica's znodes for a while."""

import asyncio

import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import DropReplica, DropTable
from replica.api.errors import ReplicaAlreadyExists
from tests.support.cluster import keys_of

DROP = DropTable("default", "t", sync=False)


def test_sync_overrides_the_setting():
    script = "DROP TABLE t; DROP TABLE t SYNC; DROP DATABASE d; "
    script += "SET database_atomic_wait_for_drop_and_detach_synchronously = 1; DROP TABLE t"
    *first, _, last = parse_statements(script)
    assert [each.sync for each in (*first, last)] == [False, True, False, True]


async def test_the_path_is_taken_until_the_delay_ends_even_after_a_crash(cluster):
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.execute("r1", DROP)
    await cluster.kill("r1")
    await cluster.start("r1")
    await asyncio.sleep(400)
    with pytest.raises(ReplicaAlreadyExists, match="without SYNC"):
        await cluster.server("r1").execute(DEFINITION)
    await asyncio.sleep(100)
    assert await (await cluster.observer()).exists(TABLE.root) is None
    await cluster.create("r1")


async def test_the_delayed_drop_spares_a_replica_created_after_drop_replica(cluster):
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.execute("r1", DROP)
    await cluster.execute("r2", DropReplica(database="default", table="t", replica="r1"))
    await cluster.create("r1")
    await asyncio.sleep(600)
    await cluster.insert("r2", 1)
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == keys_of(1)
