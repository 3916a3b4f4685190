"""A mutation skips the partitions that its WHERE excludes, as in ClickHouse 26.11, and no others."""

import pytest

TABLE = """
    CREATE TABLE t (p UInt8, d Date, v UInt8) ENGINE = ReplicatedMergeTree
    PARTITION BY (p % 2, toYYYYMM(d)) ORDER BY d;
    INSERT INTO t VALUES (0, '2020-01-05', 0), (1, '2020-01-06', 0), (0, '2020-02-05', 0)"""
ALL = ["0-202001", "0-202002", "1-202001"]


@pytest.fixture
async def cluster(cluster):
    await cluster.start("r1", "r2")
    return cluster


async def mutated_partitions(cluster, statement):
    await cluster.sql(statement, "r1")
    return list((await cluster.sql("SELECT block_numbers.partition_id FROM system.mutations", "r1"))[-1][0])


async def test_only_the_value_of_the_partition_key_counts(cluster):
    await cluster.sql(TABLE)
    for condition, partitions in {
        "p = 3": ["1-202001"],
        "p % 2 = 1": ["1-202001"],
        "p > 0": ALL,
        "toYYYYMM(d) % 100 = 2": ["0-202002"],
        "NOT (toYYYYMM(d) % 100 = 2 AND v = 5)": ALL,
        "d = '2020-01-20'": ["0-202001", "1-202001"],
        "d > '2020-02-20' AND v = 5": ["0-202002"],
        "d > '2020-02-20' OR v = 5": ALL,
        "_partition_id = '0-202002'": ALL,
        "arrayExists(p -> p % 2 = 1, [1])": ALL,
        "0": [],
        "p = 1, DELETE IN PARTITION ID '0-202002' WHERE v = 9": ["0-202002", "1-202001"],
        "p = 1 SETTINGS optimize_mutations_with_partition_pruning = 0": ALL,
        "p = 1 SETTINGS compatibility = '25.8'": ALL,
    }.items():
        assert await mutated_partitions(cluster, f"ALTER TABLE t UPDATE v = 1 WHERE {condition}") == partitions, (
            condition
        )


async def test_rows_that_the_initiator_lacks_are_mutated(cluster):
    await cluster.sql(TABLE)
    await cluster.sql("SYSTEM STOP FETCHES t", "r1")
    await cluster.sql("INSERT INTO t VALUES (3, '2020-01-30', 7), (3, '2020-03-01', 7)", "r2")
    assert await mutated_partitions(cluster, "ALTER TABLE t DELETE WHERE p = 3 AND v = 7") == ["1-202001", "1-202003"]


async def test_two_remainders_that_share_a_partition(cluster):
    await cluster.sql("CREATE TABLE t (k Int32) ENGINE = ReplicatedMergeTree PARTITION BY k % 200 ORDER BY k")
    await cluster.sql("INSERT INTO t VALUES (150), (-106)", "r1")
    assert await cluster.sql("SELECT uniqExact(_partition_id) FROM t", "r1") == [(1,)]
    await cluster.sql("ALTER TABLE t DELETE WHERE k = 150 SETTINGS mutations_sync = 1", "r1")
    assert await cluster.sql("SELECT k FROM t", "r1") == [(-106,)]


async def test_a_masked_row_still_shows_the_value_of_its_partition(cluster):
    await cluster.sql(TABLE)
    await cluster.sql("DELETE FROM t WHERE v = 0; SYSTEM RESTART REPLICA t", "r1")
    await cluster.writable()
    assert await mutated_partitions(cluster, "ALTER TABLE t DELETE WHERE p = 1") == ["1-202001"]
