"""DETACH, ATTACH, RENAME, EXCHANGE and CHECK TABLE, and copying partitions between tables."""

import asyncio

import pytest

from replica.api.errors import ClickHouseError
from replica.storage.parts import part_files
from tests.support.cluster import let_run

pytestmark = pytest.mark.slow

REPLICATED = "ReplicatedMergeTree('/tables/NAME', '{replica}') PARTITION BY n % 2 ORDER BY n"
LOCAL = "MergeTree PARTITION BY n % 2 ORDER BY n"


@pytest.fixture
async def cluster(cluster):
    await cluster.start("r1", "r2")
    return cluster


async def create(cluster, name, engine, *values):
    await cluster.sql(f"CREATE TABLE {name} (n UInt32) ENGINE = {engine.replace('NAME', name)}")
    for value in values:
        await cluster.sql(f"INSERT INTO {name} VALUES ({value})", "r1")


async def values(cluster, name, replica="r1"):
    return [n for (n,) in await cluster.sql(f"SELECT n FROM {name} ORDER BY n", replica)]


async def error_code(cluster, statement):
    with pytest.raises(ClickHouseError) as raised:
        await cluster.sql(statement, "r1")
    return raised.value.code


async def restart(cluster):
    await cluster.kill("r1")
    await cluster.start("r1")


@pytest.mark.parametrize("engine", [REPLICATED, LOCAL, "Memory"])
async def test_rename_and_exchange_keep_the_rows(cluster, engine):
    await create(cluster, "a", engine, 1)
    await create(cluster, "b", engine, 2)
    assert await error_code(cluster, "RENAME TABLE a TO b") == 57
    await cluster.sql("EXCHANGE TABLES a AND b; RENAME TABLE b TO c")
    if engine != "Memory":
        await restart(cluster)
    assert (await values(cluster, "a"), await values(cluster, "c")) == ([2], [1])
    assert await error_code(cluster, "SELECT * FROM b") == 60


async def test_an_attached_replica_catches_up(cluster):
    await create(cluster, "a", REPLICATED, 1)
    await cluster.sql("DETACH TABLE a", "r1")
    assert await error_code(cluster, "SELECT * FROM a") == 60
    await cluster.sql("INSERT INTO a VALUES (2)", "r2")
    await cluster.sql("ATTACH TABLE a; SYSTEM SYNC REPLICA a", "r1")
    assert await values(cluster, "a") == [1, 2]


async def test_only_a_permanent_detach_survives_a_restart(cluster):
    await create(cluster, "a", LOCAL, 1)
    await create(cluster, "b", LOCAL, 2)
    await cluster.sql("DETACH TABLE a; DETACH TABLE b PERMANENTLY", "r1")
    await restart(cluster)
    assert await cluster.sql("SHOW TABLES", "r1") == [("a",)]
    assert await error_code(cluster, f"CREATE TABLE b (n UInt32) ENGINE = {LOCAL}") == 57
    await cluster.sql("ATTACH TABLE b", "r1")
    assert await values(cluster, "b") == [2]


@pytest.mark.parametrize(("source", "target"), [(LOCAL, REPLICATED), (REPLICATED, LOCAL), (LOCAL, LOCAL)])
async def test_partitions_are_copied_between_kinds_of_table(cluster, source, target):
    await create(cluster, "a", source, 1, 2)
    await create(cluster, "b", target, 3, 4)
    await cluster.sql("ALTER TABLE b REPLACE PARTITION 1 FROM a; ALTER TABLE b ATTACH PARTITION 0 FROM a", "r1")
    await restart(cluster)
    await cluster.settled()
    assert await values(cluster, "b") == [1, 2, 4]
    assert await values(cluster, "b", "r2") == ([1, 2, 4] if target == REPLICATED else [])


@pytest.mark.parametrize("engine", [REPLICATED, LOCAL])
async def test_replace_from_an_empty_source_can_be_refused(cluster, engine):
    await create(cluster, "a", engine)
    await create(cluster, "b", engine, 1)
    replace = "ALTER TABLE b REPLACE PARTITION 1 FROM a"
    assert await error_code(cluster, replace) == 36
    assert await values(cluster, "b") == [1]
    await cluster.sql(f"SET allow_replace_partition_from_empty_source = 1; {replace}", "r1")
    assert await values(cluster, "b") == []


async def test_a_fetched_partition_can_be_attached(cluster):
    await create(cluster, "a", REPLICATED, 1, 2)
    await create(cluster, "b", REPLICATED)
    await cluster.settled()
    fetch = "ALTER TABLE b FETCH PARTITION 1 FROM '/tables/a'"
    await cluster.sql(fetch, "r1")
    assert await error_code(cluster, fetch) == 256
    await cluster.sql("ALTER TABLE b ATTACH PARTITION 1", "r1")
    assert await values(cluster, "b") == [1]


async def test_a_table_with_other_column_ids_can_be_copied_but_not_fetched(cluster):
    await cluster.sql("""
        CREATE TABLE a (k UInt32, n UInt32) ENGINE = ReplicatedMergeTree('/tables/a', '{replica}') ORDER BY k;
        CREATE TABLE b (k UInt32, n UInt32) ENGINE = ReplicatedMergeTree('/tables/b', '{replica}') ORDER BY k;
        ALTER TABLE a DROP COLUMN n; ALTER TABLE a ADD COLUMN n UInt32; INSERT INTO a VALUES (1, 7)
    """)
    await cluster.settled()
    assert await error_code(cluster, "ALTER TABLE b FETCH PARTITION tuple() FROM '/tables/a'") == 122
    await cluster.sql("ALTER TABLE b ATTACH PARTITION tuple() FROM a")
    assert await values(cluster, "b") == [7]


async def test_check_table_lists_the_parts(cluster):
    await create(cluster, "a", REPLICATED, 1)
    assert await cluster.sql("CHECK TABLE a SETTINGS check_query_single_value_result = 0") == [("1_0_0_0", 1, "")]


async def test_stopped_sends_refuse_a_fetch(cluster):
    await create(cluster, "a", REPLICATED)
    await create(cluster, "b", REPLICATED)
    await cluster.sql("SYSTEM STOP REPLICATED SENDS a; INSERT INTO a VALUES (1)", "r1")
    with pytest.raises(ClickHouseError):
        await cluster.sql("ALTER TABLE b FETCH PART '1_0_0_0' FROM '/tables/a'", "r2")
    assert await values(cluster, "a", "r2") == []
    await cluster.sql("SYSTEM START REPLICATED SENDS a", "r1")
    await cluster.settled()
    assert await values(cluster, "a", "r2") == [1]


async def test_optimize_waits_for_the_replicas_that_alter_sync_selects(cluster):
    await create(cluster, "a", REPLICATED, 1, 3)
    await cluster.settled()
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES a", "r2")
    optimizing = asyncio.create_task(cluster.sql("OPTIMIZE TABLE a FINAL SETTINGS alter_sync = 2", "r1"))
    await let_run()
    assert not optimizing.done()
    await cluster.sql("SYSTEM START REPLICATION QUEUES a", "r2")
    await optimizing
    assert await cluster.sql("SELECT uniq(_part) FROM a", "r2") == [(1,)]


async def test_a_replica_that_is_not_a_leader_follows_merges_but_assigns_none(cluster):
    await create(cluster, "a", REPLICATED, 1, 3)
    await cluster.sql("ALTER TABLE a MODIFY SETTING replicated_can_become_leader = 0", "r1")
    assert await cluster.sql("SELECT is_leader, can_become_leader FROM system.replicas", "r1") == [(0, 0)]
    for statement in ("OPTIMIZE TABLE a", "TRUNCATE TABLE a", "ALTER TABLE a DROP PART '1_0_0_0'"):
        assert await error_code(cluster, statement) == 529
    await cluster.sql("ALTER TABLE a DELETE WHERE n = 1 SETTINGS mutations_sync = 2", "r1")
    assert await values(cluster, "a") == [3]
    sources = "SELECT DISTINCT extract(value, 'replica: (r.)') FROM system.zookeeper WHERE path = '/tables/a/log'"
    assert await cluster.sql(f"{sources} AND value LIKE '%mutate%'") == [("r2",)]


@pytest.mark.parametrize(
    ("key", "shown"),
    [
        ("(n, 'it''s' || toString(n))", r"(7,'it\'s7')"),
        ("toString(n)", "7"),
        ("toDateTime(n, 'UTC')", "1970-01-01 00:00:07"),
    ],
)
async def test_system_parts_shows_the_value_of_any_partition(cluster, key, shown):
    await create(cluster, "a", f"MergeTree PARTITION BY {key} ORDER BY n", 7)
    await restart(cluster)
    assert await cluster.sql("SELECT partition FROM system.parts", "r1") == [(shown,)]


async def test_describe_has_the_columns_of_clickhouse(cluster):
    await cluster.sql("CREATE TABLE a (n UInt8 DEFAULT 1 COMMENT 'c' CODEC(NONE)) ORDER BY n")
    assert await cluster.sql("DESCRIBE a") == [("n", "UInt8", "DEFAULT", "1", "c", "NONE", "")]


async def test_an_invalid_sampling_key_can_be_removed(cluster):
    await cluster.sql("CREATE TABLE a (s String) ORDER BY s SAMPLE BY s SETTINGS check_sample_column_is_correct = 0")
    await cluster.sql("ALTER TABLE a RESET SETTING check_sample_column_is_correct; ALTER TABLE a REMOVE SAMPLE BY")
    assert await error_code(cluster, "ALTER TABLE a MODIFY SAMPLE BY s") == 59


@pytest.mark.parametrize(
    ("scope", "left"), [("", [1, 1]), ("FROM DATABASE default", [1, 1]), ("FROM ZKPATH '/tables/b'", [2, 1])]
)
async def test_drop_replica_removes_an_inactive_replica_in_its_scope(cluster, scope, left):
    await create(cluster, "a", REPLICATED)
    await create(cluster, "b", REPLICATED)
    assert await error_code(cluster, f"SYSTEM DROP REPLICA 'r2' {scope}") == 305
    await cluster.sql("DETACH TABLE a; DETACH TABLE b", "r2")
    await cluster.sql(f"SYSTEM DROP REPLICA 'r2' {scope}; SYSTEM RESTART REPLICAS", "r1")
    assert [n for (n,) in await cluster.sql("SELECT total_replicas FROM system.replicas", replica="r1")] == left


async def test_sync_replica_uses_the_timeout_of_the_session(cluster):
    await create(cluster, "a", REPLICATED)
    await cluster.sql("SYSTEM STOP REPLICATED SENDS a; INSERT INTO a VALUES (1)", "r2")
    with pytest.raises(ClickHouseError, match=r"not done after 0\.1 s"):
        await cluster.sql("SET receive_timeout = 0.1; SYSTEM SYNC REPLICA a", "r1")


@pytest.mark.parametrize("engine", ["MergeTree", "ReplicatedMergeTree"])
async def test_a_replacement_takes_effect_only_after_its_rows_are_stored(cluster, engine):
    await create(cluster, "a", REPLICATED, 1)
    statement = f"REPLACE TABLE a (n UInt32, CONSTRAINT c CHECK n < 5) ENGINE = {engine} ORDER BY n AS SELECT"
    with pytest.raises(ClickHouseError, match="Constraint"):
        await cluster.sql(f"{statement} 9")
    await cluster.sql(f"{statement} n + 1 FROM a")
    await cluster.settled()
    assert await values(cluster, "a") == await values(cluster, "a", "r2") == [2]
    assert await cluster.sql("SHOW TABLES") == [("a",)]


@pytest.mark.parametrize(
    ("engine", "statement"),
    [
        (LOCAL, "b ATTACH PARTITION 1 FROM a"),
        (REPLICATED, "b REPLACE PARTITION 1 FROM a"),
        (REPLICATED, "a MOVE PARTITION 1 TO TABLE b"),
    ],
)
async def test_a_partition_is_copied_by_column_name_into_a_table_with_all_its_indices(cluster, engine, statement):
    await cluster.sql(
        f"CREATE TABLE a (n UInt32, v UInt32, INDEX i v TYPE minmax) ENGINE = {engine.replace('NAME', 'a')}"
    )
    await cluster.sql(f"CREATE TABLE b (v UInt32, n UInt32) ENGINE = {engine.replace('NAME', 'b')}")
    await cluster.sql("INSERT INTO a VALUES (1, 20), (3, 10)", "r1")
    assert await error_code(cluster, f"ALTER TABLE {statement}") == 36
    await cluster.sql("DROP TABLE b")
    indices = "INDEX j n TYPE minmax, INDEX i v TYPE minmax"
    await cluster.sql(f"CREATE TABLE b (v UInt32, n UInt32, {indices}) ENGINE = {engine.replace('NAME', 'b2')}")
    await cluster.sql(f"ALTER TABLE {statement}; INSERT INTO b VALUES (30, 5); OPTIMIZE TABLE b FINAL", "r1")
    await cluster.settled()
    for replica in ("r1", "r2") if engine == REPLICATED else ("r1",):
        assert await cluster.sql("SELECT * FROM b ORDER BY n", replica) == [(20, 1), (10, 3), (30, 5)]


async def test_system_stop_and_start_ignore_a_detached_table_but_not_an_unknown_one(cluster):
    await create(cluster, "a", REPLICATED)
    await cluster.sql("DETACH TABLE a; SYSTEM START REPLICATED SENDS a; SYSTEM STOP MERGES a", "r1")
    assert await error_code(cluster, "SYSTEM STOP MERGES b") == 60


@pytest.mark.parametrize("statement", ["EXCHANGE TABLES t AND u", "SYSTEM RESTART REPLICA t", "CHECK TABLE t"])
async def test_parts_that_were_verified_are_not_decoded_again(cluster, monkeypatch, statement):
    await create(cluster, "t", REPLICATED, 1)
    await create(cluster, "u", LOCAL, 1)
    await cluster.sql("SYSTEM SYNC REPLICA t", "r2")
    with monkeypatch.context() as patch:
        patch.setattr(part_files, "read_part", None)
        await cluster.sql(statement, "r1")
    assert await values(cluster, "t") == await values(cluster, "u") == [1]


async def test_a_restart_of_the_replica_still_finds_a_corrupted_file(cluster):
    await create(cluster, "t", REPLICATED, 1)
    cluster.corrupt("r1", "1_0_0_0")
    await cluster.sql("SYSTEM RESTART REPLICA t", "r1")
    assert await cluster.sql("SELECT name FROM system.detached_parts", "r1") == [("broken-on-start_1_0_0_0",)]
