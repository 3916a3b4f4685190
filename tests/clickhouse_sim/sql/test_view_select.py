"""What a materialized view selects from an inserted block. The expected rows are those of ClickHouse 26.11."""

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
