"""What a materialized view selects from an inserted block. The expected rows are those of ClickHouse 26.11."""

import pytest

from replica.api.errors import ClickHouseError
from tests.support.cluster import Cluster
from tests.support.sql_session import SqlSession

UNION = "SELECT k FROM source UNION ALL SELECT k + 10 AS k FROM source"


async def test_an_insert_runs_only_the_first_select_of_a_union(cluster: Cluster) -> None:
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE TABLE source (k UInt16) ENGINE = MergeTree ORDER BY k")
    await sql("INSERT INTO source VALUES (1)")
    await sql(f"CREATE VIEW plain AS {UNION}")
    selects = {"direct": UNION, "nested": f"SELECT * FROM ({UNION})"}
    for name, select in selects.items():
        await sql(f"CREATE MATERIALIZED VIEW {name} ENGINE = Memory POPULATE AS {select}")
    await sql("INSERT INTO source VALUES (2)")
    found = {name: " ".join((await sql(f"SELECT * FROM {name} ORDER BY 1")).split()) for name in ("direct", "nested")}
    assert found == {"direct": "1 2 11", "nested": "1 2 11 12"}
    assert await sql("SELECT count() FROM plain") == "4\n"


async def test_a_null_for_an_ordinary_column_fails_the_insert(cluster: Cluster) -> None:
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE TABLE source (k Nullable(UInt8)) ENGINE = Null")
    await sql("CREATE TABLE target (k UInt8 DEFAULT 7) ENGINE = Memory")
    await sql("CREATE MATERIALIZED VIEW v TO target AS SELECT k FROM source")
    await sql("INSERT INTO source VALUES (1)")
    with pytest.raises(ClickHouseError, match=r"NULL.*while pushing to view default\.v") as raised:
        await sql("INSERT INTO source VALUES (2), (NULL)")
    assert raised.value.name == "CANNOT_INSERT_NULL_IN_ORDINARY_COLUMN"
    assert await sql("SELECT * FROM target") == "1\n"
