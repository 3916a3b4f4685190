"""ALTER and mutations compared with a ClickHouse 18.16 pair, which has no ALTER_METADATA entries."""

import time
from contextlib import ExitStack

import pytest

from benchmarks.processes import NotInstalled
from benchmarks.zookeeper import ZooKeeper
from tests.conformance.clickhouse_18.twins import RealCluster
from tests.support.cli_cluster import CliCluster

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

ALTERS = (
    ("r1", "INSERT INTO t VALUES (1, 2, '3')"),
    ("r2", "ALTER TABLE t ADD COLUMN c UInt64 DEFAULT k + 10 AFTER k"),
    ("r2", "INSERT INTO t VALUES (4, 5, 6, '7')"),
    ("r1", "ALTER TABLE t MODIFY COLUMN b UInt16"),
    ("r2", "ALTER TABLE t DROP COLUMN a, ADD COLUMN d Array(String)"),
    ("r1", "ALTER TABLE t ADD COLUMN a Int32"),
    ("r1", "ALTER TABLE t ADD COLUMN e UInt8, MODIFY ORDER BY (k, e)"),
)
AFTER_ALTER = (
    "SELECT hex(toString(tuple(*))) FROM t ORDER BY k",
    "SELECT hex(value) FROM system.zookeeper WHERE path = '/t' AND name = 'columns'",
    "SELECT concat(primary_key, '/', sorting_key) FROM system.tables WHERE name = 't'",
)
MUTATIONS = (
    ("r1", "INSERT INTO t VALUES (1, 2, 'x'), (2, 3, 'y')"),
    ("r2", "ALTER TABLE t UPDATE a = a + 10 WHERE k < 5"),
    ("r2", "INSERT INTO t VALUES (3, 4, 'z')"),
    ("r1", "ALTER TABLE t UPDATE b = toString(a) WHERE k > 1, DELETE WHERE a = 12"),
)
AFTER_MUTATION = (
    "SELECT hex(toString(tuple(*))) FROM t ORDER BY k",
    "SELECT concat(mutation_id, toString(`block_numbers.number`)) FROM system.mutations ORDER BY mutation_id",
)
FINISHED = "SELECT toString(uniqExact(mutation_id)) FROM system.mutations WHERE is_done"


@pytest.fixture
def both(tmp_path):
    with ExitStack() as stack:
        try:
            real = RealCluster(tmp_path / "clickhouse", stack.enter_context(ZooKeeper(tmp_path / "zookeeper")))
        except NotInstalled as missing:
            pytest.skip(str(missing))
        stack.callback(real.stop)
        real.up()
        ours = stack.enter_context(CliCluster(2))

        def both(replica, sql):
            return [row[0] for row in ours.sql(sql, replica)], real.lines(replica, sql)

        for name in ours.urls:
            engine = f"ReplicatedMergeTree('/t', '{name}')"
            both(name, f"CREATE TABLE t (k UInt64, a Int32, b String) ENGINE = {engine} ORDER BY k")
        yield both


def test_columns_and_rows_after_each_alter(both):
    for step in ALTERS:
        both(*step)
        for name in ("r1", "r2"):
            both(name, "SYSTEM SYNC REPLICA t")
            for query in AFTER_ALTER:
                found, expected = both(name, query)
                assert found == expected, (step, query)


def test_rows_and_block_numbers_after_each_mutation(both):
    mutations = 0
    for replica, sql in MUTATIONS:
        both(replica, sql)
        mutations += sql.startswith("ALTER")
        for name in ("r1", "r2"):
            while both(name, FINISHED) != ([str(mutations)],) * 2:  # 18.16 has no mutations_sync
                time.sleep(0.2)
            both(name, "SYSTEM SYNC REPLICA t")
            for query in AFTER_MUTATION:
                found, expected = both(name, query)
                assert found == expected, (sql, query)
