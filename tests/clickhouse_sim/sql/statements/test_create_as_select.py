"""What remains of a CREATE whose rows cannot be inserted."""

import pytest

from clickhouse_sim.sql.session.context import network_profile
from clickhouse_sim.sql.session.session import Session
from replica.api.errors import ClickHouseError, TableAlreadyExists, TooManyParts, ViolatedConstraint
from tests.support.sql_session import SqlSession

CHECKED = "(k UInt64, CONSTRAINT small CHECK k < 2)"
REPLICATED = "ENGINE = ReplicatedMergeTree('/tables/{table}', '{replica}') ORDER BY k"
ROWS = "AS SELECT number AS k FROM numbers({})".format
LISTED = "SELECT name FROM system.tables WHERE database != 'system' ORDER BY name"


async def test_a_failed_table_is_on_no_replica_and_can_be_created_again(cluster):
    await cluster.start("r1", "r2")
    for create in ("CREATE TABLE", "CREATE TABLE IF NOT EXISTS", "CREATE OR REPLACE TABLE"):
        with pytest.raises(ViolatedConstraint):
            await cluster.sql(f"{create} t {CHECKED} {REPLICATED} {ROWS(3)}")
        assert await cluster.sql(LISTED, "r1") == await cluster.sql(LISTED, "r2") == []
        assert await (await cluster.observer()).exists("/tables/t") is None
    await cluster.sql(f"CREATE TABLE t {CHECKED} {REPLICATED} {ROWS(2)}")
    with pytest.raises(TableAlreadyExists):
        await cluster.sql(f"CREATE TABLE t {CHECKED} {REPLICATED} {ROWS(3)}")
    await cluster.settled()
    assert await cluster.sql("SELECT k FROM t ORDER BY k", "r2") == [(0,), (1,)]
    assert await cluster.sql("SELECT table, zookeeper_path FROM system.replicas") == [("t", "/tables/t")]


async def test_a_failed_view_or_temporary_table_is_dropped(cluster):
    sql = SqlSession((await cluster.start("r1")).server)
    await sql(f"CREATE TABLE t ENGINE = Memory {ROWS(3)}")
    with pytest.raises(ViolatedConstraint):
        await sql(f"CREATE TEMPORARY TABLE t {CHECKED} {ROWS(3)}")
    with pytest.raises(TooManyParts):
        await sql(
            "CREATE MATERIALIZED VIEW v ENGINE = ReplicatedMergeTree PARTITION BY k ORDER BY k "
            "POPULATE AS SELECT arrayJoin(range(200)) AS k FROM t"
        )
    assert await sql(LISTED) == "t\n"
    assert await sql("SELECT count() FROM t") == "3\n"


async def test_an_earlier_release_keeps_the_table_and_skips_the_retry(cluster):
    sql = SqlSession((await cluster.start("r1")).server, Session(network_profile("25.8")))
    with pytest.raises(ViolatedConstraint):
        await sql(f"CREATE OR REPLACE TABLE t {CHECKED} {REPLICATED} {ROWS(3)}")
    with pytest.raises(ClickHouseError, match="missing"):
        await sql(f"CREATE TABLE t {REPLICATED} AS SELECT missing AS k")
    assert await sql(LISTED) == ""
    with pytest.raises(ViolatedConstraint):
        await sql(f"CREATE TABLE t {CHECKED} {REPLICATED} {ROWS(3)}")
    with pytest.raises(ClickHouseError, match="throwIf"):
        await sql(f"CREATE TABLE u {REPLICATED} AS SELECT throwIf(number = 1) AS k FROM numbers(2)")
    for name in "tuv":
        await sql(f"CREATE TABLE IF NOT EXISTS {name} {REPLICATED} {ROWS(2)}")
    assert [await sql(f"SELECT count() FROM {name}") for name in "tuv"] == ["0\n", "0\n", "2\n"]
