"""count() reads no part and a plain LIMIT reads few. Queries that only resemble them read all."""

from __future__ import annotations

from clickhouse_sim.sql.query.mirror import usage
from tests.support.cluster import Cluster
from tests.support.sql_session import SqlSession

# Query, result, parts read.
CASES = [
    ("SELECT count() FROM m", "6", 0),
    ("SELECT COUNT(*) AS c, count(1) FROM default.m AS x", "6 6", 0),
    ("SELECT count() FROM m SETTINGS optimize_trivial_count_query = 0", "6", 3),
    ("SELECT count() FROM m FINAL", "4", 3),
    ("SELECT count() FROM m SETTINGS final = 1", "4", 3),
    ("SELECT count() FROM m WHERE k > 2", "3", 3),
    ("SELECT count(DISTINCT *) FROM m", "4", 3),
    ("SELECT * FROM m LIMIT 1", "1", 1),
    ("SELECT k, _part_offset FROM m LIMIT 3, 1", "3 1", 2),
    ("SELECT k FROM m LIMIT -1", "4", 3),
    ("SELECT k FROM m LIMIT 1 SETTINGS final = 1", "1", 3),
    ("SELECT k FROM m WHERE k = 4 LIMIT 1", "4", 3),
    ("SELECT k FROM m ORDER BY k DESC LIMIT 1", "4", 3),
    ("SELECT DISTINCT k FROM m LIMIT 4 SETTINGS optimize_distinct_in_order = 0", "1 2 3 4", 3),
    ("SELECT * APPLY max FROM m LIMIT 1", "4", 3),
    ("SELECT max(k) FROM m LIMIT 1", "4", 3),
    ("SELECT * FROM largest LIMIT 1", "4", 3),
]


async def test_parts_read_by_each_query(cluster: Cluster, monkeypatch) -> None:
    monkeypatch.setattr(usage, "_BLOCK_ROWS", 1)
    server = (await cluster.start("r1")).server
    sql = SqlSession(server)
    await sql("CREATE TABLE m (k UInt8) ENGINE = ReplacingMergeTree ORDER BY k")
    await sql("CREATE VIEW largest AS SELECT max(k) AS k FROM m")
    assert await sql("SELECT count() FROM m") == "0\n"
    await sql("SYSTEM STOP MERGES m")
    for first in (1, 2, 3):
        await sql(f"INSERT INTO m VALUES ({first}), ({first + 1})")
    await sql("SET max_threads = 1")
    store = server.table("default", "m").state.store
    files, read = store.files, []
    monkeypatch.setattr(store, "files", lambda name: read.append(name) or files(name))
    found = []
    for query, _, _ in CASES:
        read.clear()
        for part in store.active_parts():
            part.serial += 10**9  # so that the mirror does not know it
        found.append((query, " ".join((await sql(query)).split()), len(read)))
    assert found == CASES
