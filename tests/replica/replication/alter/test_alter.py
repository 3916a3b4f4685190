"""ALTER through SQL, on replicas that lag, restart or join."""

import pytest

from replica.api.errors import ClickHouseError
from replica.protocol.log_entry import LogEntry

pytestmark = pytest.mark.slow

ENGINE = "ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY k"
READ = "SYSTEM SYNC REPLICA t; SELECT * FROM t ORDER BY k"
DEFINITION = "SELECT create_table_query FROM system.tables WHERE name = 't'"


@pytest.fixture
async def cluster(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(f"CREATE TABLE t (k Int32, a Int32, b Int32) {ENGINE}; INSERT INTO t VALUES (1, 2, 3)")
    await cluster.settled()
    return cluster


async def alter(cluster, *actions):
    for each in actions:
        await cluster.sql(f"ALTER TABLE t {each}", "r1")


async def error_of(cluster, sql, replica=None):
    with pytest.raises(ClickHouseError) as caught:
        await cluster.sql(sql, replica)
    return caught.value.name


async def test_the_log_entry_carries_the_version_and_the_mutation(cluster):
    await alter(cluster, "DROP COLUMN b")
    [(text,)] = await cluster.sql(
        "SELECT value FROM system.zookeeper WHERE path = '/t/log' AND name = 'log-0000000001'"
    )
    assert "alter\nalter_version\n1\nhave_mutation\n1\n" in text
    assert LogEntry.parse(text).alter_metadata.columns.endswith("2 columns:\n`k` Int32\n`a` Int32\n")
    assert await cluster.sql("SELECT command, is_done FROM system.mutations") == [("(DROP COLUMN b)", 1)]


async def test_an_offline_replica_reaches_the_same_checksums(cluster):
    await cluster.kill("r2")
    await alter(
        cluster, "RENAME COLUMN a TO c", "MODIFY COLUMN c String", "DROP COLUMN b", "ADD COLUMN b Int8 DEFAULT 7"
    )
    await cluster.start("r2")
    await cluster.writable()
    assert await cluster.sql(READ, "r2") == [(1, "2", 7)]
    parts = "SELECT name, hash_of_all_files FROM system.parts WHERE active"
    assert await cluster.sql(parts, "r1") == await cluster.sql(parts, "r2")


async def test_a_detached_part_follows_renames_and_drops(cluster):
    await alter(cluster, "DETACH PARTITION tuple()", "DROP COLUMN b", "RENAME COLUMN a TO c", "RENAME COLUMN c TO b")
    await alter(cluster, "ADD COLUMN a Int32", "ATTACH PARTITION tuple()")
    assert await cluster.sql(READ, "r1") == await cluster.sql(READ, "r2") == [(1, 2, 0)]


@pytest.mark.parametrize(
    ("mutation", "row"),
    [("MODIFY COLUMN c Nullable(Int32)", (1, 2, 3, 7)), ("UPDATE a = 5 WHERE 1", (1, 5, 3, 7))],
)
async def test_a_mutated_part_that_lacks_an_added_column_can_be_attached(cluster, mutation, row):
    await alter(cluster, "ADD COLUMN c Int32 DEFAULT 7", f"{mutation} SETTINGS mutations_sync = 1")
    await alter(cluster, "DETACH PARTITION tuple()", "ATTACH PARTITION tuple()")
    assert await cluster.sql(READ, "r1") == await cluster.sql(READ, "r2") == [row]


async def test_a_nested_default_of_another_length_is_never_stored(cluster):
    await cluster.sql(
        "CREATE TABLE n (`n.x` Array(Int8)) ENGINE = MergeTree ORDER BY (); INSERT INTO n VALUES ([1, 2])"
    )
    await cluster.sql("ALTER TABLE n ADD COLUMN `n.y` Array(Int8) DEFAULT [7]")
    for statement in ("SELECT * FROM n", "OPTIMIZE TABLE n FINAL"):
        assert await error_of(cluster, statement, "r1") == "SIZES_OF_ARRAYS_DONT_MATCH"
    await cluster.sql("ALTER TABLE n MODIFY COLUMN `n.y` REMOVE DEFAULT")
    assert await cluster.sql("OPTIMIZE TABLE n FINAL; SELECT * FROM n", "r1") == [([1, 2], [0, 0])]


async def test_a_new_replica_needs_the_current_columns(cluster):
    await cluster.sql("DROP TABLE t SYNC", "r2")
    await alter(cluster, "RENAME COLUMN a TO c")
    assert (
        await error_of(cluster, f"CREATE TABLE t (k Int32, a Int32, b Int32) {ENGINE}", "r2")
        == "INCOMPATIBLE_COLUMNS"
    )
    await cluster.sql(f"CREATE TABLE t (k Int32, c Int32, b Int32) {ENGINE}", "r2")
    await cluster.sql("ALTER TABLE t DROP COLUMN b", "r2")
    assert await cluster.sql(READ, "r2") == [(1, 2)]


async def test_a_lagging_replica_can_insert_but_not_alter(cluster):
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES t", "r2")
    await alter(cluster, "RENAME COLUMN a TO c")
    assert await error_of(cluster, "ALTER TABLE t DROP COLUMN b", "r2") == "CANNOT_ASSIGN_ALTER"
    await cluster.sql("INSERT INTO t (k, a) VALUES (4, 5); SYSTEM START REPLICATION QUEUES t", "r2")
    assert await cluster.sql(READ, "r1") == await cluster.sql(READ, "r2") == [(1, 2, 3), (4, 5, 0)]


async def test_a_queued_asynchronous_insert_is_converted(cluster):
    await cluster.sql(
        "INSERT INTO t SETTINGS async_insert = 1, wait_for_async_insert = 0, async_insert_busy_timeout_ms = 600000, "
        "async_insert_use_adaptive_busy_timeout = 0 VALUES (4, 5, 6)"
    )
    await alter(cluster, "DROP COLUMN b", "RENAME COLUMN a TO b")
    assert await cluster.sql(READ) == [(1, 2)]
    assert await cluster.sql(f"SYSTEM FLUSH ASYNC INSERT QUEUE; {READ}") == [(1, 2), (4, 5)]


async def test_a_failed_conversion_can_be_killed_and_undone(cluster):
    await alter(cluster, "ADD COLUMN s String", "UPDATE s = 'text' WHERE 1 SETTINGS mutations_sync = 2")
    assert await error_of(cluster, "ALTER TABLE t MODIFY COLUMN s Int8") == "UNFINISHED"
    await cluster.sql("KILL MUTATION WHERE NOT is_done; ALTER TABLE t MODIFY COLUMN s String")
    assert await cluster.sql(READ, "r2") == [(1, 2, 3, "text")]


async def test_a_column_of_an_unfinished_mutation_cannot_be_dropped(cluster):
    await cluster.sql("SYSTEM STOP MERGES t; ALTER TABLE t UPDATE a = b WHERE 1")
    assert await error_of(cluster, "ALTER TABLE t DROP COLUMN b") == "BAD_ARGUMENTS"


async def test_modify_query_frees_a_column(cluster):
    await cluster.sql(
        "CREATE TABLE u (n Int32) ENGINE = Memory; CREATE MATERIALIZED VIEW v TO u AS SELECT b AS n FROM t"
    )
    assert await error_of(cluster, "ALTER TABLE t DROP COLUMN b") == "ALTER_OF_COLUMN_IS_FORBIDDEN"
    await cluster.sql("ALTER TABLE v MODIFY QUERY SELECT a AS n FROM t; ALTER TABLE t DROP COLUMN b")
    assert await cluster.sql("INSERT INTO t VALUES (4, 5); SELECT n FROM u") == [(5,)]


async def test_modify_ttl_expires_stored_rows(cluster):
    await alter(cluster, "MODIFY TTL toDateTime(a) + INTERVAL 1 DAY")
    assert await cluster.sql(READ, "r2") == []


async def test_create_and_drop_index(cluster):
    assert "INDEX i a" in (await cluster.sql("CREATE INDEX i ON t (a) TYPE minmax; " + DEFINITION))[0][0]
    assert "INDEX" not in (await cluster.sql("DROP INDEX i ON t; " + DEFINITION))[0][0]


@pytest.mark.parametrize("engine", ["Memory", "Null", "MergeTree ORDER BY k", "Distributed(default, default, t)"])
async def test_on_cluster_changes_other_engines_durably(cluster, engine):
    await cluster.sql(f"CREATE TABLE u (k Int32, z Int32) ENGINE = {engine}")
    await cluster.sql("ALTER TABLE u ON CLUSTER default DROP COLUMN z, ADD COLUMN a Int32 FIRST", "r1")
    await cluster.kill("r2")
    await cluster.start("r2")
    assert await cluster.sql("SELECT name FROM system.columns WHERE table = 'u'", "r2") == [("a",), ("k",)]


async def test_restore_replica_keeps_renamed_and_added_columns(cluster):
    await alter(cluster, "RENAME COLUMN a TO c", "ADD COLUMN a Int8 DEFAULT 7")
    await cluster.settled()
    await cluster.sql("DETACH TABLE t")
    for name in list(cluster.replicas):
        await cluster.sql(f"SYSTEM DROP REPLICA '{name}' FROM ZKPATH '/t'")
    for name in list(cluster.replicas):
        await cluster.sql("ATTACH TABLE t; SYSTEM RESTORE REPLICA t", name)
    await alter(cluster, "DROP COLUMN b")
    assert await cluster.sql(READ, "r1") == await cluster.sql(READ, "r2") == [(1, 2, 7)]
