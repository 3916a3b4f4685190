"""Statements whose session or server ends after their entry was sent."""

import asyncio

import pytest

from replica.api.errors import ClickHouseError, KeeperException

CREATE = "CREATE TABLE {0} (k Int32{1}) ENGINE = ReplicatedMergeTree('/{0}', '{{replica}}') ORDER BY k"


@pytest.fixture
async def cluster(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(f"{CREATE.format('t', '')}; {CREATE.format('u', '')}; INSERT INTO t VALUES (1)")
    await cluster.settled()
    return cluster


def expire(cluster):
    for session in cluster.world.service.sessions_of("r1"):
        cluster.world.service.expire(session)


@pytest.mark.parametrize(
    "statement",
    [
        "ALTER TABLE t DROP PARTITION tuple()",
        "ALTER TABLE t ADD COLUMN c Int32",
        "ALTER TABLE t DELETE WHERE k = 1 SETTINGS mutations_sync = 1",
        "OPTIMIZE TABLE t FINAL",
    ],
)
async def test_a_statement_fails_if_its_session_ends_while_it_waits(cluster, statement):
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES t", "r1")
    asyncio.get_running_loop().call_later(5, expire, cluster)
    with pytest.raises(KeeperException, match="session ended"):
        await cluster.sql(statement, "r1")


async def test_an_entry_can_arrive_after_its_statement_has_failed(cluster):
    cluster.world.network.delay_next_request("r1", "Create,Delete,SetData,SetData", 12)
    with pytest.raises(KeeperException):
        await cluster.sql("ALTER TABLE t DROP PARTITION tuple()", "r1")
    assert await cluster.keys("r2") == [1]
    await asyncio.sleep(10)
    assert await cluster.keys("r1") == await cluster.keys("r2") == []


async def test_a_move_without_its_second_commit_empties_the_source_on_one_replica(cluster):
    cluster.world.network.lose_next_request("r1", "Create,SetData,Delete")
    with pytest.raises(KeeperException, match="drop partition all there"):
        await cluster.sql("ALTER TABLE t MOVE PARTITION tuple() TO TABLE u", "r1")
    await asyncio.sleep(60)
    await cluster.kill("r1")
    await cluster.start("r1")
    await cluster.settled()
    assert (await cluster.keys("r1"), await cluster.keys("r2")) == ([], [1])
    assert await cluster.sql("SELECT k FROM u", "r2") == [(1,)]


async def test_a_replica_that_crashes_in_an_alter_stays_read_only_until_it_is_created_again(cluster):
    world = cluster.world
    world.network.lose_next_reply("r2", "SetData,SetData,SetData", lambda: world.crash("r2", lose_unsynced=False))
    await cluster.sql("ALTER TABLE t ADD COLUMN c Int32", "r1")
    await asyncio.sleep(5)
    await cluster.start("r2")
    await asyncio.sleep(60)
    with pytest.raises(ClickHouseError, match="crash during an ALTER"):
        await cluster.sql("INSERT INTO t VALUES (2)", "r2")
    assert await cluster.sql("SELECT * FROM t", "r2") == [(1,)]
    await cluster.sql(f"DROP TABLE t SYNC; {CREATE.format('t', ', c Int32')}", "r2")
    await cluster.settled()
    assert await cluster.sql("SELECT * FROM t", "r2") == [(1, 0)]
