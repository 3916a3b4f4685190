"""ALTER on a ClickHouse 18.16 pair, which has no ALTER_METADATA, so the columns znode and rows are compared."""

from contextlib import ExitStack

import pytest

from benchmarks.processes import NotInstalled
from benchmarks.zookeeper import ZooKeeper
from clickhouse_sim.testing import ThrowawayCluster
from tests.conformance.clickhouse_18.twins import RealCluster

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

STEPS = (
    ("r1", "INSERT INTO t VALUES (1, 2, '3')"),
    ("r2", "ALTER TABLE t ADD COLUMN c UInt64 DEFAULT k + 10 AFTER k"),
    ("r2", "INSERT INTO t VALUES (4, 5, 6, '7')"),
    ("r1", "ALTER TABLE t MODIFY COLUMN b UInt16"),
    ("r2", "ALTER TABLE t DROP COLUMN a, ADD COLUMN d Array(String)"),
    ("r1", "ALTER TABLE t ADD COLUMN a Int32"),
    ("r1", "ALTER TABLE t ADD COLUMN e UInt8, MODIFY ORDER BY (k, e)"),
)
QUERIES = (
    "SELECT hex(toString(tuple(*))) FROM t ORDER BY k",
    "SELECT hex(value) FROM system.zookeeper WHERE path = '/t' AND name = 'columns'",
    "SELECT concat(primary_key, '/', sorting_key) FROM system.tables WHERE name = 't'",
)


def test_columns_and_rows_after_each_alter(tmp_path):
    with ExitStack() as stack:
        try:
            real = RealCluster(tmp_path / "clickhouse", stack.enter_context(ZooKeeper(tmp_path / "zookeeper")))
        except NotInstalled as missing:
            pytest.skip(str(missing))
        stack.callback(real.stop)
        real.up()
        ours = stack.enter_context(ThrowawayCluster(2))

        def both(replica, sql):
            return [row[0] for row in ours.sql(sql, replica)], real.lines(replica, sql)

        for name in ours.urls:
            engine = f"ReplicatedMergeTree('/t', '{name}')"
            both(name, f"CREATE TABLE t (k UInt64, a Int32, b String) ENGINE = {engine} ORDER BY k")
        for step in STEPS:
            both(*step)
            for name in ours.urls:
                both(name, "SYSTEM SYNC REPLICA t")
                for query in QUERIES:
                    found, expected = both(name, query)
                    assert found == expected, (step, query)
