"""DROP TABLE without SYNC keeps the replica's znodes for a while."""

import asyncio

import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.sql.statements import parse_statements
from replica.api.commands import DropReplica, DropTable
from replica.api.errors import ReplicaAlreadyExists
from tests.support.small_world import keys_of, simulated

DROP = DropTable("default", "t", sync=False)


def test_sync_overrides_the_setting():
    script = "DROP TABLE t; SET database_atomic_wait_for_drop_and_detach_synchronously = 0; DROP TABLE t; "
    first, _, *later = parse_statements(script + "DROP TABLE t SYNC; DROP DATABASE d")
    assert [each.sync for each in (first, *later)] == [True, False, True, False]


@simulated
async def test_the_path_is_taken_until_the_delay_ends_even_after_a_crash(small):
    await small.start("r1")
    await small.create("r1")
    await small.execute("r1", DROP)
    small.kill("r1")
    await small.start("r1")
    await asyncio.sleep(400)
    with pytest.raises(ReplicaAlreadyExists, match="without SYNC"):
        await small.server("r1").execute(DEFINITION)
    await asyncio.sleep(100)
    assert await (await small.session()).exists(TABLE.root) is None
    await small.create("r1")


@simulated
async def test_the_delayed_drop_spares_a_replica_created_after_drop_replica(small):
    await small.start("r1", "r2")
    await small.create("r1", "r2")
    await small.execute("r1", DROP)
    await small.execute("r2", DropReplica(database="default", table="t", replica="r1"))
    await small.create("r1")
    await asyncio.sleep(600)
    await small.insert("r2", 1)
    await small.settled("r1", "r2")
    assert await small.keys("r1") == keys_of(1)
