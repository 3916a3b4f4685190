"""The remembered results of `--until` must be those of the query."""

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.verify.backends.model.tables import goal

SCHEMA = """
CREATE TABLE t (id UInt8, v UInt8, twice ALIAS 2 * v) ENGINE = ReplacingMergeTree(v) ORDER BY id;
CREATE VIEW shown AS SELECT * FROM t
"""
COUNT = "SELECT uniqExact(id) FROM t"


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(goal, "_results", {})
    with ThrowawayCluster(2) as cluster:
        cluster.reset(schema=SCHEMA)
        cluster.sql("INSERT INTO t VALUES (1, 1)", "r1")
        cluster.sql("INSERT INTO t VALUES (1, 2)", "r2")
        yield cluster


def test_equal_values_in_its_columns_need_no_query(cluster, monkeypatch):
    assert goal.goal_rows(cluster, COUNT, "r1") == [(1,)]
    monkeypatch.setattr(cluster, "sql", lambda *_: pytest.fail("it ran again"))
    assert goal.goal_rows(cluster, COUNT, "r2") == [(1,)]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT max(v) FROM t",
        "SELECT max(twice) FROM t",
        "SELECT max(v) FROM shown",
        "SELECT * FROM t",
        "SELECT count() FROM (SELECT id FROM t WHERE 1 IN (SELECT v FROM t))",
        "SELECT hostName() FROM t",
        "SELECT max(v) FROM merge('^t$')",
    ],
)
def test_other_input_gives_another_result(cluster, sql):
    assert goal.goal_rows(cluster, sql, "r1") != goal.goal_rows(cluster, sql, "r2") == cluster.sql(sql, "r2")


@pytest.mark.parametrize("clause", ["FINAL", "SETTINGS final = 1"])
def test_final_reads_columns_that_the_query_does_not_name(cluster, clause):
    for replica, key in (("r1", 1), ("r2", 2)):
        cluster.sql(f"SYSTEM STOP MERGES t; TRUNCATE TABLE t; INSERT INTO t VALUES ({key}, 5)", replica)
        cluster.sql("INSERT INTO t VALUES (1, 5)", replica)
    sql = f"SELECT sum(v) FROM t {clause}"
    assert [goal.goal_rows(cluster, sql, replica) for replica in ("r1", "r2")] == [[(5,)], [(10,)]]


def test_a_result_is_not_kept_for_rows_that_changed_during_the_query(cluster, monkeypatch):
    run = cluster.sql

    def write_first(sql, replica):
        run("INSERT INTO t VALUES (2, 1)", "r1")
        return run(sql, replica)

    monkeypatch.setattr(cluster, "sql", write_first)
    assert [goal.goal_rows(cluster, COUNT, replica) for replica in ("r1", "r2")] == [[(2,)], [(1,)]]
