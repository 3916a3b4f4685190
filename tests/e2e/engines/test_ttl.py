"""When TTL takes effect: background merges, their settings, and mutations."""

import time

import pytest

pytestmark = pytest.mark.slow

PAST, FUTURE = "'2001-01-01'", "'2100-01-01'"
KEYS = "SELECT k FROM t ORDER BY k"
REASONS = "SELECT toString(merge_reason) FROM system.part_log WHERE event_type = 'MergeParts'"


def create(cluster, replicated, settings="", ttl="d"):
    arguments = "('/t', '{replica}')" if replicated else ""
    cluster.sql(
        f"""CREATE TABLE t (k UInt8, d Date) ENGINE = {replicated}MergeTree{arguments} PARTITION BY k > 9 ORDER BY k
        TTL {ttl} SETTINGS cleanup_delay_period = 1, max_cleanup_delay_period = 1,
        cleanup_delay_period_random_add = 0, merge_selecting_sleep_ms = 100,
        max_merge_selecting_sleep_ms = 100 {settings}""",
        "r1",
    )


def eventually(cluster, select, expected):
    deadline = time.monotonic() + 30
    while (rows := cluster.sql(select)) != expected and time.monotonic() < deadline:
        time.sleep(0.05)
    assert rows == expected


def test_the_timeout_postpones_deleting_rows_but_not_dropping_parts(cluster, replicated):
    create(cluster, replicated, ", min_parts_to_merge_at_once = 9")  # a regular merge also removes expired rows
    cluster.sql(f"INSERT INTO t VALUES (1, {PAST}), (2, {FUTURE})")
    eventually(cluster, KEYS, [(2,)])
    cluster.sql(f"INSERT INTO t VALUES (3, {PAST}), (4, {FUTURE}); INSERT INTO t VALUES (5, {PAST})")
    eventually(cluster, "SELECT rows FROM system.parts WHERE active ORDER BY name", [(1,), (2,)])
    assert cluster.sql(REASONS) == [("TTLDeleteMerge",), ("TTLDropMerge",)]


def test_ttl_only_drop_parts_keeps_a_partly_expired_part(cluster, replicated):
    create(cluster, replicated, ", ttl_only_drop_parts = 1")
    cluster.sql(f"INSERT INTO t VALUES (1, {PAST}), (2, {FUTURE}), (10, {PAST})")
    eventually(cluster, "SELECT partition_id FROM system.parts WHERE active", [("0",)])
    assert cluster.sql(KEYS) == [(1,), (2,)]


def test_stopped_ttl_merges_keep_expired_rows_until_a_restart(cluster, replicated):
    create(cluster, replicated)
    cluster.sql(f"SYSTEM STOP TTL MERGES t; INSERT INTO t VALUES (1, {PAST}), (2, {FUTURE}); OPTIMIZE TABLE t FINAL")
    bounds = "SELECT toYear(delete_ttl_info_min), toYear(delete_ttl_info_max) FROM system.parts WHERE active"
    assert cluster.sql(bounds) == [(2001, 2100)]
    cluster.kill("r1")
    cluster.start("r1")
    eventually(cluster, KEYS, [(2,)])


def test_mutations_apply_ttl(cluster, replicated):
    create(cluster, replicated, ", max_number_of_merges_with_ttl_in_pool = 0")
    cluster.sql(f"INSERT INTO t VALUES (1, {PAST}), (2, {FUTURE}), (3, {FUTURE}), (4, '1970-01-01')")
    assert cluster.sql(f"ALTER TABLE t MATERIALIZE TTL SETTINGS mutations_sync = 1; {KEYS}") == [(2,), (3,), (4,)]
    assert cluster.sql(f"ALTER TABLE t UPDATE d = {PAST} WHERE k = 2 SETTINGS mutations_sync = 1; {KEYS}") == [
        (3,),
        (4,),
    ]


def test_moves_and_recompression_keep_the_rows(cluster):
    create(cluster, "", ttl="d TO VOLUME 'cold', d RECOMPRESS CODEC(ZSTD(3))")
    assert cluster.sql(f"INSERT INTO t VALUES (1, {PAST}); OPTIMIZE TABLE t FINAL; {KEYS}") == [(1,)]


def test_a_modified_ttl_waits_for_its_materialization_in_another_session(cluster, replicated):
    create(cluster, replicated)
    cluster.sql(
        f"""INSERT INTO t VALUES (1, {FUTURE});
        SET materialize_ttl_after_modify = 0, allow_suspicious_ttl_expressions = 1;
        ALTER TABLE t MODIFY TTL toDate({PAST})""",
        "r1",
    )
    assert cluster.sql(KEYS) == [(1,)]
    assert cluster.sql(f"ALTER TABLE t MATERIALIZE TTL SETTINGS mutations_sync = 1; {KEYS}") == []
