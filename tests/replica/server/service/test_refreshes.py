"""Refreshable materialized views."""

import asyncio
from datetime import UTC, datetime

import pytest

from clickhouse_sim.sql.statements.create.refresh import parse_refresh
from replica.api.errors import BadArguments, NotImplementedInModel, RefreshFailed, UnknownSetting
from replica.api.rows import Scan
from replica.definition.sql_engine.syntax import children, parse
from replica.replication.refresh.task import completed_slot, next_slot

pytestmark = pytest.mark.slow

SETUP = """
CREATE TABLE s (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k;
CREATE TABLE t (n UInt64, z String DEFAULT 'z') ENGINE = MergeTree PARTITION BY n % 2 ORDER BY n;
INSERT INTO s VALUES (1), (2)
"""
STATE = "SELECT status, retry, exception != '' FROM system.view_refreshes WHERE view = 'v'"


async def view(cluster, clause, select="SELECT k AS n FROM s"):
    await cluster.start("r1")
    await cluster.sql(f"{SETUP}; CREATE MATERIALIZED VIEW v REFRESH {clause} AS {select}")


async def values(cluster, table="t"):
    return sorted((await cluster.server("r1").scan(Scan("default", table, ["n"])))["n"].to_pylist())


def seconds(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


@pytest.mark.parametrize(
    ("clause", "now", "then"),
    [
        ("EVERY 1 WEEK", "2025-01-01 12:00", "2025-01-06"),
        ("EVERY 1 DAY OFFSET 2 HOUR", "2025-01-01 01:00", "2025-01-01 02:00"),
        ("EVERY 1 DAY OFFSET 2 HOUR", "2025-01-01 02:00", "2025-01-02 02:00"),
        ("EVERY 3 MONTH OFFSET 1 DAY", "2025-02-10", "2025-04-02"),
        ("AFTER 1 MONTH 1 HOUR", "2025-01-10 05:00", "2025-02-10 06:00"),
    ],
)
def test_the_slot_after_the_first_refresh(clause, now, then):
    (action,) = children(parse(f"ALTER TABLE v MODIFY REFRESH {clause}"), "command_list")
    refresh = parse_refresh(action["refresh"], "default")
    completed = completed_slot(refresh, 0, seconds(now), seconds(now), requested=False)
    assert next_slot(refresh, completed) == seconds(then)


@pytest.mark.parametrize("target", ["TO t", "ENGINE = MergeTree ORDER BY n", "ENGINE = Memory"])
async def test_the_clock_replaces_the_rows_and_an_insert_does_not(cluster, target):
    await view(cluster, f"AFTER 1 MINUTE {target}")
    await cluster.sql("SYSTEM WAIT VIEW v; INSERT INTO s VALUES (3); DELETE FROM s WHERE k = 1")
    assert await cluster.sql("SELECT n FROM v ORDER BY n") == [(1,), (2,)]
    await asyncio.sleep(70)
    assert await cluster.sql("SELECT n FROM v ORDER BY n") == [(2,), (3,)]
    await cluster.sql("DROP VIEW v")
    assert await cluster.sql("SHOW TABLES") == [("s",), ("t",)]


async def test_a_reader_sees_the_old_rows_or_the_new(cluster):
    many_parts = "EVERY 1 YEAR ENGINE = MergeTree PARTITION BY n % 30 ORDER BY n"  # so that a scan is slow
    await view(cluster, many_parts, "SELECT arrayJoin(range(30)) + count() AS n FROM s")
    await cluster.sql("SYSTEM WAIT VIEW v; INSERT INTO s VALUES (3)")

    async def read():
        while (found := await values(cluster, "v")) != list(range(3, 33)):
            assert found == list(range(2, 32))

    await asyncio.gather(cluster.sql("SYSTEM REFRESH VIEW v"), *(read() for _ in range(3)))


async def test_a_crash_leaves_the_old_rows_or_the_new(cluster):
    await view(cluster, "EVERY 1 YEAR TO t", "SELECT k + 4 AS n FROM s")
    await cluster.sql("SYSTEM WAIT VIEW v")
    for step in range(1, 12):
        await asyncio.sleep(step * 0.015)
        assert await values(cluster) == [5, 6]
        cluster.world.crash("r1", lose_unsynced=False)
        await cluster.start("r1")
    await cluster.sql("SYSTEM WAIT VIEW v")
    assert await values(cluster) == [5, 6]
    assert await cluster.sql("SHOW TABLES") == [("s",), ("t",), ("v",)]


async def test_append_with_empty_stop_rename_and_restart(cluster):
    await view(cluster, "AFTER 1 MINUTE APPEND TO t EMPTY", "SELECT intDiv(4, count()) AS n FROM s")
    await cluster.sql("SYSTEM WAIT VIEW v; SYSTEM STOP VIEWS")
    await asyncio.sleep(200)
    assert (await values(cluster), await cluster.sql(STATE)) == ([], [("Disabled", 0, 0)])
    await cluster.sql("SYSTEM START VIEW v; SYSTEM WAIT VIEW v; RENAME TABLE v TO w; SYSTEM WAIT VIEW w")
    assert await values(cluster) == [2]
    await cluster.sql("DETACH TABLE w")
    await asyncio.sleep(200)
    await cluster.sql("ATTACH TABLE w; SYSTEM WAIT VIEW w")
    assert await values(cluster) == [2, 2]
    await cluster.stop("r1")
    await cluster.start("r1")
    await cluster.sql("SYSTEM WAIT VIEW w")
    assert await values(cluster) == [2, 2, 2]


async def test_a_failure_is_retried_and_keeps_the_rows(cluster):
    clause = "AFTER 1 HOUR SETTINGS refresh_retries = 1, refresh_retry_initial_backoff_ms = 10000"
    await view(cluster, f"{clause} TO t", "SELECT intDiv(2, k) AS n FROM s")
    await cluster.sql("SYSTEM WAIT VIEW v; INSERT INTO s VALUES (0); DETACH TABLE v; ATTACH TABLE v")
    with pytest.raises(RefreshFailed, match="ILLEGAL_DIVISION"):
        await cluster.sql("SYSTEM WAIT VIEW v")
    assert await cluster.sql(STATE) == [("Scheduled", 1, 1)]
    await asyncio.sleep(15)
    assert (await values(cluster), await cluster.sql(STATE)) == ([1, 2], [("Scheduled", 0, 1)])


async def test_cancel_keeps_the_rows(cluster):
    await view(cluster, "EVERY 1 YEAR TO t EMPTY")
    with pytest.raises(RefreshFailed, match="cancelled"):
        await cluster.sql("SYSTEM REFRESH VIEW v; SELECT 1 FROM s; SYSTEM CANCEL VIEW v; SYSTEM WAIT VIEW v")
    assert (await values(cluster), await cluster.sql("SHOW TABLES")) == ([], [("s",), ("t",), ("v",)])


async def test_a_view_waits_for_its_dependency(cluster):
    await view(cluster, "EVERY 1 DAY DEPENDS ON first ENGINE = Memory", "SELECT sum(n) AS n FROM t")
    await asyncio.sleep(5)
    assert await cluster.sql(STATE) == [("MissingDependencies", 0, 0)]
    await cluster.sql("CREATE MATERIALIZED VIEW first REFRESH EVERY 1 DAY TO t AS SELECT k AS n FROM s")
    await asyncio.sleep(5)
    assert await values(cluster, "v") == [3]


async def test_randomize_moves_the_next_refresh_within_its_window(cluster):
    await view(cluster, "EVERY 1 YEAR RANDOMIZE FOR 2 DAY TO t")
    times = set()
    for _ in range(4):
        await cluster.sql("SYSTEM REFRESH VIEW v; SYSTEM WAIT VIEW v")
        times |= {each for (each,) in await cluster.sql("SELECT next_refresh_time FROM system.view_refreshes")}
    assert len(times) > 1
    assert {f"{each:%m-%d}" for each in times} <= {"12-31", "01-01", "01-02"}


async def test_alter(cluster):
    await view(cluster, "EVERY 12 MONTH RANDOMIZE FOR 90 MINUTE DEPENDS ON x APPEND TO t EMPTY")
    created = "SELECT create_table_query FROM system.tables WHERE name = 'v'"
    clause = "REFRESH EVERY 1 YEAR RANDOMIZE FOR 1 HOUR 30 MINUTE DEPENDS ON default.x APPEND TO default.t"
    assert clause in (await cluster.sql(created))[0][0]
    await cluster.sql("ALTER TABLE v MODIFY QUERY SELECT 7 AS n; ALTER TABLE v MODIFY REFRESH AFTER 20 SECOND APPEND")
    await asyncio.sleep(30)
    await cluster.sql("ALTER TABLE v MODIFY QUERY SELECT k AS n FROM s; INSERT INTO s VALUES (9); DETACH TABLE v")
    assert await values(cluster) == [7]
    await cluster.sql("ATTACH TABLE v")
    assert "REFRESH AFTER 20 SECOND APPEND TO" in (await cluster.sql("SHOW CREATE TABLE v"))[0][0].replace("\n", " ")


async def test_refusals(cluster):
    await view(cluster, "EVERY 1 DAY TO t")
    create = "CREATE MATERIALIZED VIEW w REFRESH EVERY 1 DAY {} AS SELECT 1 AS k".format
    for statement, error, text in [
        (create("TO s"), BadArguments, "replicated table"),
        (create("ENGINE = ReplicatedMergeTree ORDER BY k"), BadArguments, "replicated table"),
        (create("TO t"), BadArguments, "already a target"),
        (create("TO v"), NotImplementedInModel, "engine MaterializedView"),
        (create("APPEND INCREMENTAL TO s"), NotImplementedInModel, "INCREMENTAL"),
        (create("SETTINGS x = 1 APPEND TO s"), UnknownSetting, "'x'"),
        ("ALTER TABLE v MODIFY REFRESH EVERY 1 DAY APPEND", NotImplementedInModel, "APPEND"),
        ("ALTER TABLE t MODIFY REFRESH EVERY 1 DAY", NotImplementedInModel, "refreshable view"),
        ("SYSTEM REFRESH VIEW t", BadArguments, "doesn't exist"),
    ]:
        with pytest.raises(error, match=text):
            await cluster.sql(statement)
