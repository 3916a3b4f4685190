"""Query settings that change which values an INSERT stores. The expected values are those of chdb's own tables."""

import pytest

from replica.api.commands import InsertOptions, from_json, to_json
from tests.support.cluster import Cluster
from tests.support.sql_session import SqlSession


@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        ("join_use_nulls = 0", "1\t0\n2\t0\n"),
        ("join_use_nulls = 1", "1\t\\N\n2\t\\N\n"),
        ("offset = 1, limit = 1, max_threads = 8", "1\t0\n2\t0\n"),
    ],
)
async def test_each_view_of_a_chain_inherits_the_settings(cluster: Cluster, setting: str, expected: str) -> None:
    sql = SqlSession((await cluster.start("r1")).server)
    for table in "abc":
        await sql(f"CREATE TABLE {table} (k UInt8, n Nullable(UInt8)) ORDER BY k")
    for source, target in ("ab", "bc"):
        select = f"SELECT k, other.k AS n FROM {source} LEFT JOIN (SELECT 9 AS k) AS other USING k"
        await sql(f"CREATE MATERIALIZED VIEW to_{target} TO {target} AS {select}")
    await sql(f"INSERT INTO a (k) SETTINGS {setting} VALUES (1), (2)")
    assert [await sql(f"SELECT * FROM {table}") for table in "bc"] == [expected, expected]


def test_view_settings_survive_the_wire_form() -> None:
    options = InsertOptions(view_settings=(("final", "1"),))
    assert from_json(to_json(options)) == options


async def test_the_session_time_zone_applies_to_data_but_not_to_casts_of_selected_values(cluster: Cluster) -> None:
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE TABLE t (k UInt8, at DateTime) ORDER BY k")
    await sql("SET session_timezone = 'Asia/Tokyo'")
    await sql("INSERT INTO t VALUES (1, '2024-01-01 12:00:00')")
    await sql("INSERT INTO t SELECT 2, '2024-01-01 12:00:00'")
    await sql("INSERT INTO t SELECT 3, toDateTime('2024-01-01 12:00:00')")
    assert await sql("SELECT toHour(at, 'UTC') FROM t ORDER BY k") == "3\n12\n3\n"
