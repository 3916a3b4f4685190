"""DETACH, ATTACH, RENAME, EXCHANGE and CHECK TABLE, and copying partitions between tables."""

import threading

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from replica.api.errors import ClickHouseError

REPLICATED = "ReplicatedMergeTree('/tables/NAME', '{replica}') PARTITION BY n % 2 ORDER BY n"
LOCAL = "MergeTree PARTITION BY n % 2 ORDER BY n"


@pytest.fixture
def cluster():
    with ThrowawayCluster(replicas=2) as running:
        yield running


def create(cluster, name, engine, *values):
    cluster.sql(f"CREATE TABLE {name} (n UInt32) ENGINE = {engine.replace('NAME', name)}")
    for value in values:
        cluster.sql(f"INSERT INTO {name} VALUES ({value})", replica="r1")


def values(cluster, name, replica="r1"):
    return [n for (n,) in cluster.sql(f"SELECT n FROM {name} ORDER BY n", replica=replica)]


def error_code(cluster, statement):
    with pytest.raises(ClickHouseError) as raised:
        cluster.sql(statement, replica="r1")
    return raised.value.code


def restart(cluster):
    cluster.kill("r1")
    cluster.start("r1")


@pytest.mark.parametrize("engine", [REPLICATED, LOCAL, "Memory"])
def test_rename_and_exchange_keep_the_rows(cluster, engine):
    create(cluster, "a", engine, 1)
    create(cluster, "b", engine, 2)
    assert error_code(cluster, "RENAME TABLE a TO b") == 57
    cluster.sql("EXCHANGE TABLES a AND b; RENAME TABLE b TO c")
    if engine != "Memory":
        restart(cluster)
    assert (values(cluster, "a"), values(cluster, "c")) == ([2], [1])
    assert error_code(cluster, "SELECT * FROM b") == 60


def test_an_attached_replica_catches_up(cluster):
    create(cluster, "a", REPLICATED, 1)
    cluster.sql("DETACH TABLE a", replica="r1")
    assert error_code(cluster, "SELECT * FROM a") == 60
    cluster.sql("INSERT INTO a VALUES (2)", replica="r2")
    cluster.sql("ATTACH TABLE a; SYSTEM SYNC REPLICA a", replica="r1")
    assert values(cluster, "a") == [1, 2]


def test_only_a_permanent_detach_survives_a_restart(cluster):
    create(cluster, "a", LOCAL, 1)
    create(cluster, "b", LOCAL, 2)
    cluster.sql("DETACH TABLE a; DETACH TABLE b PERMANENTLY", replica="r1")
    restart(cluster)
    assert cluster.sql("SHOW TABLES", replica="r1") == [("a",)]
    assert error_code(cluster, f"CREATE TABLE b (n UInt32) ENGINE = {LOCAL}") == 57
    cluster.sql("ATTACH TABLE b", replica="r1")
    assert values(cluster, "b") == [2]


@pytest.mark.parametrize(("source", "target"), [(LOCAL, REPLICATED), (REPLICATED, LOCAL), (LOCAL, LOCAL)])
def test_partitions_are_copied_between_kinds_of_table(cluster, source, target):
    create(cluster, "a", source, 1, 2)
    create(cluster, "b", target, 3, 4)
    cluster.sql("ALTER TABLE b REPLACE PARTITION 1 FROM a; ALTER TABLE b ATTACH PARTITION 0 FROM a", replica="r1")
    restart(cluster)
    cluster.wait_until_synced()
    assert values(cluster, "b") == [1, 2, 4]
    assert values(cluster, "b", "r2") == ([1, 2, 4] if target == REPLICATED else [])


@pytest.mark.parametrize("engine", [REPLICATED, LOCAL])
def test_replace_from_an_empty_source_can_be_refused(cluster, engine):
    create(cluster, "a", engine)
    create(cluster, "b", engine, 1)
    replace = "ALTER TABLE b REPLACE PARTITION 1 FROM a"
    assert error_code(cluster, f"SET allow_replace_partition_from_empty_source = 0; {replace}") == 36
    assert values(cluster, "b") == [1]
    cluster.sql(replace, replica="r1")
    assert values(cluster, "b") == []


def test_a_fetched_partition_can_be_attached(cluster):
    create(cluster, "a", REPLICATED, 1, 2)
    create(cluster, "b", REPLICATED)
    cluster.wait_until_synced()
    fetch = "ALTER TABLE b FETCH PARTITION 1 FROM '/tables/a'"
    cluster.sql(fetch, replica="r1")
    assert error_code(cluster, fetch) == 256
    cluster.sql("ALTER TABLE b ATTACH PARTITION 1", replica="r1")
    assert values(cluster, "b") == [1]


def test_a_table_with_other_column_ids_can_be_copied_but_not_fetched(cluster):
    cluster.sql("""
        CREATE TABLE a (k UInt32, n UInt32) ENGINE = ReplicatedMergeTree('/tables/a', '{replica}') ORDER BY k;
        CREATE TABLE b (k UInt32, n UInt32) ENGINE = ReplicatedMergeTree('/tables/b', '{replica}') ORDER BY k;
        ALTER TABLE a DROP COLUMN n; ALTER TABLE a ADD COLUMN n UInt32; INSERT INTO a VALUES (1, 7)
    """)
    cluster.wait_until_synced()
    assert error_code(cluster, "ALTER TABLE b FETCH PARTITION tuple() FROM '/tables/a'") == 122
    cluster.sql("ALTER TABLE b ATTACH PARTITION tuple() FROM a")
    assert values(cluster, "b") == [7]


def test_check_table_lists_the_parts(cluster):
    create(cluster, "a", REPLICATED, 1)
    assert cluster.sql("CHECK TABLE a SETTINGS check_query_single_value_result = 0") == [("1_0_0_0", 1, "")]


def test_stopped_sends_refuse_a_fetch(cluster):
    create(cluster, "a", REPLICATED)
    create(cluster, "b", REPLICATED)
    cluster.sql("SYSTEM STOP REPLICATED SENDS a; INSERT INTO a VALUES (1)", replica="r1")
    with pytest.raises(ClickHouseError):
        cluster.sql("ALTER TABLE b FETCH PART '1_0_0_0' FROM '/tables/a'", replica="r2")
    assert values(cluster, "a", "r2") == []
    cluster.sql("SYSTEM START REPLICATED SENDS a", replica="r1")
    cluster.wait_until_synced()
    assert values(cluster, "a", "r2") == [1]


def test_optimize_waits_for_the_replicas_that_alter_sync_selects(cluster):
    create(cluster, "a", REPLICATED, 1, 3)
    cluster.wait_until_synced()
    cluster.sql("SYSTEM STOP REPLICATION QUEUES a", replica="r2")
    resume = threading.Timer(1, cluster.sql, ["SYSTEM START REPLICATION QUEUES a"], {"replica": "r2"})
    resume.start()
    cluster.sql("OPTIMIZE TABLE a FINAL SETTINGS alter_sync = 2", replica="r1")
    parts = cluster.sql("SELECT uniq(_part) FROM a", replica="r2")
    resume.join()
    assert parts == [(1,)]


def test_a_replica_that_is_not_a_leader_follows_merges_but_assigns_none(cluster):
    create(cluster, "a", REPLICATED, 1, 3)
    cluster.sql("ALTER TABLE a MODIFY SETTING replicated_can_become_leader = 0", replica="r1")
    assert cluster.sql("SELECT is_leader, can_become_leader FROM system.replicas", replica="r1") == [(0, 0)]
    for statement in ("OPTIMIZE TABLE a", "TRUNCATE TABLE a", "ALTER TABLE a DROP PART '1_0_0_0'"):
        assert error_code(cluster, statement) == 529
    cluster.sql("ALTER TABLE a DELETE WHERE n = 1 SETTINGS mutations_sync = 2", replica="r1")
    assert values(cluster, "a") == [3]
    sources = "SELECT DISTINCT extract(value, 'replica: (r.)') FROM system.zookeeper WHERE path = '/tables/a/log'"
    assert cluster.sql(f"{sources} AND value LIKE '%mutate%'") == [("r2",)]


@pytest.mark.parametrize(
    ("key", "shown"),
    [
        ("(n, 'it''s' || toString(n))", r"(7,'it\'s7')"),
        ("toString(n)", "7"),
        ("toDateTime(n, 'UTC')", "1970-01-01 00:00:07"),
    ],
)
def test_system_parts_shows_the_value_of_any_partition(cluster, key, shown):
    create(cluster, "a", f"MergeTree PARTITION BY {key} ORDER BY n", 7)
    restart(cluster)
    assert cluster.sql("SELECT partition FROM system.parts", replica="r1") == [(shown,)]


def test_describe_has_the_columns_of_clickhouse(cluster):
    cluster.sql("CREATE TABLE a (n UInt8 DEFAULT 1 COMMENT 'c' CODEC(NONE)) ORDER BY n")
    assert cluster.sql("DESCRIBE a") == [("n", "UInt8", "DEFAULT", "1", "c", "NONE", "")]


def test_an_invalid_sampling_key_can_be_removed(cluster):
    cluster.sql("CREATE TABLE a (s String) ORDER BY s SAMPLE BY s SETTINGS check_sample_column_is_correct = 0")
    cluster.sql("ALTER TABLE a RESET SETTING check_sample_column_is_correct; ALTER TABLE a REMOVE SAMPLE BY")
    assert error_code(cluster, "ALTER TABLE a MODIFY SAMPLE BY s") == 59


@pytest.mark.parametrize(
    ("scope", "left"), [("", [1, 1]), ("FROM DATABASE default", [1, 1]), ("FROM ZKPATH '/tables/b'", [2, 1])]
)
def test_drop_replica_removes_an_inactive_replica_in_its_scope(cluster, scope, left):
    create(cluster, "a", REPLICATED)
    create(cluster, "b", REPLICATED)
    assert error_code(cluster, f"SYSTEM DROP REPLICA 'r2' {scope}") == 305
    cluster.sql("DETACH TABLE a; DETACH TABLE b", replica="r2")
    cluster.sql(f"SYSTEM DROP REPLICA 'r2' {scope}; SYSTEM RESTART REPLICAS", replica="r1")
    assert [n for (n,) in cluster.sql("SELECT total_replicas FROM system.replicas", replica="r1")] == left


def test_sync_replica_uses_the_timeout_of_the_session(cluster):
    create(cluster, "a", REPLICATED)
    cluster.sql("SYSTEM STOP REPLICATED SENDS a; INSERT INTO a VALUES (1)", replica="r2")
    with pytest.raises(ClickHouseError, match=r"not done after 0\.1 s"):
        cluster.sql("SET receive_timeout = 0.1; SYSTEM SYNC REPLICA a", replica="r1")


@pytest.mark.parametrize("engine", ["MergeTree", "ReplicatedMergeTree"])
def test_a_replacement_takes_effect_only_after_its_rows_are_stored(cluster, engine):
    create(cluster, "a", REPLICATED, 1)
    statement = f"REPLACE TABLE a (n UInt32, CONSTRAINT c CHECK n < 5) ENGINE = {engine} ORDER BY n AS SELECT"
    assert error_code(cluster, f"{statement} 9") == 469
    cluster.sql(f"{statement} n + 1 FROM a")
    cluster.wait_until_synced()
    assert values(cluster, "a") == values(cluster, "a", "r2") == [2]
    assert cluster.sql("SHOW TABLES") == [("a",)]


@pytest.mark.parametrize(
    ("engine", "statement"),
    [
        (LOCAL, "b ATTACH PARTITION 1 FROM a"),
        (REPLICATED, "b REPLACE PARTITION 1 FROM a"),
        (REPLICATED, "a MOVE PARTITION 1 TO TABLE b"),
    ],
)
def test_a_partition_is_copied_by_column_name_into_a_table_with_all_its_indices(cluster, engine, statement):
    cluster.sql(f"CREATE TABLE a (n UInt32, v UInt32, INDEX i v TYPE minmax) ENGINE = {engine.replace('NAME', 'a')}")
    cluster.sql(f"CREATE TABLE b (v UInt32, n UInt32) ENGINE = {engine.replace('NAME', 'b')}")
    cluster.sql("INSERT INTO a VALUES (1, 20), (3, 10)", replica="r1")
    assert error_code(cluster, f"ALTER TABLE {statement}") == 36
    cluster.sql("DROP TABLE b")
    indices = "INDEX j n TYPE minmax, INDEX i v TYPE minmax"
    cluster.sql(f"CREATE TABLE b (v UInt32, n UInt32, {indices}) ENGINE = {engine.replace('NAME', 'b2')}")
    cluster.sql(f"ALTER TABLE {statement}; INSERT INTO b VALUES (30, 5); OPTIMIZE TABLE b FINAL", replica="r1")
    cluster.wait_until_synced()
    for replica in ("r1", "r2") if engine == REPLICATED else ("r1",):
        assert cluster.sql("SELECT * FROM b ORDER BY n", replica=replica) == [(20, 1), (10, 3), (30, 5)]


def test_system_stop_and_start_ignore_a_detached_table_but_not_an_unknown_one(cluster):
    create(cluster, "a", REPLICATED)
    cluster.sql("DETACH TABLE a; SYSTEM START REPLICATED SENDS a; SYSTEM STOP MERGES a", replica="r1")
    assert error_code(cluster, "SYSTEM STOP MERGES b") == 60
