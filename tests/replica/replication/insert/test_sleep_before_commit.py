"""`sleep_before_commit_local_part_in_replicated_table_ms`, as observed on ClickHouse 26.11."""

from __future__ import annotations

import asyncio

from tests.support.cluster import Cluster, let_run


async def sleeping_insert(cluster: Cluster) -> asyncio.Task[object]:
    await cluster.start("r1", "r2")
    await cluster.sql(
        "CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY k "
        "SETTINGS sleep_before_commit_local_part_in_replicated_table_ms = 20000"
    )
    inserting = asyncio.create_task(cluster.sql("INSERT INTO t VALUES (1)", "r1"))
    await let_run(5)
    return inserting


async def test_the_insert_sleeps_after_the_commit_that_releases_its_lock(cluster: Cluster) -> None:
    inserting = await sleeping_insert(cluster)
    assert await cluster.sql("SELECT name FROM system.zookeeper WHERE path = '/t/block_numbers/all'", "r1") == []
    assert await cluster.sql("SELECT k FROM t", "r1") == []
    assert await cluster.sql("SELECT k FROM t", "r2") == [(1,)]
    await cluster.sql("INSERT INTO t VALUES (1)", "r1")  # a duplicate does not sleep
    assert not inserting.done()
    await inserting
    assert await cluster.sql("SELECT k FROM t", "r1") == [(1,)]


async def test_a_truncate_during_the_sleep_removes_the_part_afterwards(cluster: Cluster) -> None:
    inserting = await sleeping_insert(cluster)
    await cluster.sql("TRUNCATE TABLE t", "r2")
    await inserting
    await cluster.settled()
    assert await cluster.sql("SELECT k FROM t", "r1") == []
