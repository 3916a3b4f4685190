"""Column kinds, constraints, and the error codes of failed inserts."""

import pytest

pytestmark = pytest.mark.slow


def test_column_kinds_through_a_merge_and_a_fetch(r1, r2):
    columns = """k UInt64, e String EPHEMERAL 'z', a UInt64 ALIAS k * 2,
        m String MATERIALIZED concat(upper(e), toString(a)), CONSTRAINT small CHECK k < 10 AND m != ''"""
    table = r1.create(columns, "PARTITION BY intDiv(k, 10) ORDER BY lower(m)")
    r1.sql(f"INSERT INTO {table} VALUES (1)")
    r1.sql(f"INSERT INTO {table} (k, e) VALUES (2, 'b')")
    refused = r1.request(f"INSERT INTO {table} VALUES (3), (10)").data.decode()
    assert refused.startswith("Code: 469. DB::Exception: Constraint `small` is violated at row 2.")
    r1.sql(f"OPTIMIZE TABLE {table} PARTITION tuple(intDiv(5, 10)) FINAL", alter_sync=2)
    r2.sql(f"SYSTEM SYNC REPLICA {table}")
    assert r2.sql(f"SELECT *, a, m FROM {table} ORDER BY _part_offset") == "2\t4\tB4\n1\t2\tZ2"


def test_views_and_rewritten_parts_keep_the_generated_values(r1):
    source = r1.create("k UInt64, a UUID DEFAULT generateUUIDv4()")
    middle, last = (r1.create("k UInt64, a UUID, b UInt64 MATERIALIZED rand64()"), r1.create("k UInt64, b UInt64"))
    r1.sql(f"CREATE MATERIALIZED VIEW first TO {middle} AS SELECT k, a FROM {source}")
    r1.sql(f"CREATE MATERIALIZED VIEW second TO {last} AS SELECT k, b FROM {middle}")
    waits = {"wait_for_async_insert": 0, "async_insert_use_adaptive_busy_timeout": 0}
    for batch in ([1], [2, 1, 3]):  # the second is rewritten without its duplicate
        for k in batch:
            r1.sql(
                f"INSERT INTO {source} (k) VALUES ({k})",
                async_insert=1,
                async_insert_busy_timeout_ms=100_000,
                **waits,
            )
        r1.sql("SYSTEM FLUSH ASYNC INSERT QUEUE")
    assert r1.sql(f"SELECT k FROM {source} JOIN {middle} USING (k, a) ORDER BY k") == "1\n2\n3"
    assert r1.sql(f"SELECT b FROM {middle} ORDER BY k") == r1.sql(f"SELECT b FROM {last} ORDER BY k")


def test_a_view_reports_its_own_code(r1):
    source, target = r1.create(), r1.create("k UInt64, CONSTRAINT c CHECK k != 2")
    r1.sql(f"CREATE MATERIALIZED VIEW failing TO {target} AS SELECT k FROM {source} WHERE NOT throwIf(k = 1)")
    assert [r1.outcome(f"INSERT INTO {source} VALUES ({k}, '')")[1] for k in (1, 2, 3)] == [395, 469, 0]


def test_quorum_and_part_limits(r1, r2):
    table = r1.create(clauses="ORDER BY k SETTINGS parts_to_throw_insert = 1")
    insert = f"INSERT INTO {table} VALUES (1, '')"
    assert r1.outcome(insert, insert_quorum=3) == (500, 285)
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    assert r1.outcome(insert, insert_quorum=2, insert_quorum_timeout=50) == (500, 319)
    assert r1.outcome(insert) == (500, 252)
