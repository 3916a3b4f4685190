"""FINAL, optimize_on_insert and CLEANUP."""

import pytest

from replica.api.errors import ClickHouseError

pytestmark = pytest.mark.slow

REPLACING = "CREATE TABLE t (k UInt8, v UInt8, d UInt8) ENGINE = {}ReplacingMergeTree(v, d) ORDER BY k"
VERSIONS = "INSERT INTO t VALUES (1, 2, 0), (2, 1, 0); INSERT INTO t VALUES (1, 1, 0), (2, 2, 1)"


def test_final_applies_wherever_the_table_is_read(cluster):
    cluster.sql(f"""{REPLACING.format("Replicated")} SETTINGS max_bytes_to_merge_at_max_space_in_pool = 0; {VERSIONS};
        CREATE VIEW every AS SELECT * FROM t; CREATE VIEW latest AS SELECT * FROM t FINAL;
        CREATE TABLE other ENGINE = Alias(t);
        CREATE TABLE spread (k UInt8) ENGINE = Distributed(default, default, t)""")
    cluster.wait_until_synced()
    expected = {
        "t": 4,
        "t FINAL": 1,
        "latest": 1,
        "every FINAL": 4,
        "every SETTINGS final = 1": 1,
        "other FINAL": 1,
        "spread FINAL": 1,
        "t AS a FINAL JOIN t AS b USING k": 2,
        "(SELECT * FROM t SETTINGS final = 0) SETTINGS final = 1": 4,
        "clusterAllReplicas(default, default.t) FINAL": 2,
    }
    assert {source: cluster.sql(f"SELECT count() FROM {source}")[0][0] for source in expected} == expected
    assert cluster.sql("SET final = 1; SELECT v, _part FROM t") == [(2, "all_0_0_1")]


def test_a_condition_on_the_partition_id_selects_parts_before_final(cluster):
    cluster.sql("""CREATE TABLE t (k UInt8, d Date, v UInt8) ENGINE = ReplacingMergeTree(v)
        PARTITION BY toYYYYMM(d) ORDER BY k;
        INSERT INTO t VALUES (1, '2020-01-05', 1), (2, '2020-01-05', 1), (1, '2020-02-05', 2)""")
    select = "SELECT k, _partition_id FROM t FINAL {} ORDER BY k"
    assert cluster.sql(select.format("")) == [(1, "202002"), (2, "202001")]
    assert cluster.sql(select.format("WHERE _partition_id = '202001'")) == [(1, "202001"), (2, "202001")]


def test_views_and_mutations_can_read_another_table_with_final(cluster):
    cluster.sql(f"""{REPLACING.format("")}; SYSTEM STOP MERGES t; {VERSIONS};
        CREATE VIEW latest AS SELECT * FROM t FINAL;
        CREATE TABLE events (k UInt8) ENGINE = MergeTree ORDER BY k;
        CREATE MATERIALIZED VIEW joined ENGINE = Memory AS SELECT k, v FROM events JOIN t FINAL USING k;
        INSERT INTO events VALUES (1), (2);
        ALTER TABLE events DELETE WHERE k IN (SELECT k FROM latest) SETTINGS mutations_sync = 1""")
    assert cluster.sql("SELECT * FROM joined") == [(1, 2)]
    assert cluster.sql("SELECT * FROM events") == [(2,)]


def test_cleanup_needs_its_setting_and_removes_deletion_markers(cluster, replicated):
    cluster.sql(f"{REPLACING.format(replicated)}; {VERSIONS}")
    with pytest.raises(ClickHouseError) as refused:
        cluster.sql("OPTIMIZE TABLE t FINAL CLEANUP")
    assert refused.value.code == 344
    cluster.sql("ALTER TABLE t MODIFY SETTING allow_experimental_replacing_merge_with_cleanup = 1")
    assert cluster.sql("OPTIMIZE TABLE t FINAL; SELECT k FROM t") == [(1,), (2,)]
    assert cluster.sql("OPTIMIZE TABLE t FINAL CLEANUP; SELECT k FROM t") == [(1,)]


def test_rows_that_cancel_on_insert_leave_no_part(cluster, replicated):
    cluster.sql(f"CREATE TABLE t (k UInt8, n Int8) ENGINE = {replicated}SummingMergeTree ORDER BY k")
    assert cluster.sql("INSERT INTO t VALUES (1, 1), (1, -1); SELECT name FROM system.parts") == []


def test_a_duplicate_in_a_batch_is_not_summed_in_the_table_or_behind_a_view(cluster):
    cluster.sql("""CREATE TABLE t (k UInt8, n Int8) ENGINE = ReplicatedSummingMergeTree ORDER BY k;
        CREATE TABLE counts (k UInt8, n UInt64) ENGINE = ReplicatedSummingMergeTree ORDER BY k;
        CREATE MATERIALIZED VIEW counting TO counts AS SELECT k, 1 AS n FROM t;
        INSERT INTO t VALUES (1, 1), (1, 2);
        SET async_insert = 1, wait_for_async_insert = 0, async_insert_use_adaptive_busy_timeout = 0,
            async_insert_busy_timeout_ms = 60000;
        INSERT INTO t VALUES (1, 1), (1, 2); INSERT INTO t VALUES (1, 3); INSERT INTO t VALUES (1, 10), (1, 20)""")
    cluster.wait_until_synced()
    assert cluster.sql("SELECT n FROM t") == [(3,), (33,)]
    assert cluster.sql("SELECT n FROM counts FINAL") == [(5,)]
