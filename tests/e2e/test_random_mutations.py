"""Random inserts, merges and mutations leave the same rows as in the SQL engine's own MergeTree."""

from random import Random

import pytest

from replica.definition.sql_engine.engine import ENGINE
from tests.support.cli_cluster import CliCluster

CREATE = (
    "CREATE TABLE t (p Int32, k Int32, v Int64, m Int64 MATERIALIZED v * 2) "
    "ENGINE = {engine} PARTITION BY p ORDER BY k"
)
SELECT = "SELECT p, k, v, m FROM t ORDER BY ALL"
CHANGES = (
    "ALTER TABLE t UPDATE v = v + k WHERE k % 3 = {n} SETTINGS mutations_sync = 2",
    "ALTER TABLE t UPDATE v = v * 3 IN PARTITION {n} WHERE 1 SETTINGS mutations_sync = 2",
    "ALTER TABLE t UPDATE v = v + 1 WHERE p = {n}, DELETE WHERE v % 7 = {n} SETTINGS mutations_sync = 2",
    "ALTER TABLE t DELETE IN PARTITION {n} WHERE v % 2 = 0 SETTINGS mutations_sync = 2",
    "ALTER TABLE t MATERIALIZE COLUMN m SETTINGS mutations_sync = 2",
    "DELETE FROM t WHERE m % 5 = {n}",
    "OPTIMIZE TABLE t FINAL",
)


@pytest.fixture
def reference():
    with ENGINE.connect() as connection:
        connection.query("CREATE DATABASE random_mutations")
        connection.query("USE random_mutations")
        yield connection
        connection.query("USE default")
        connection.query("DROP DATABASE random_mutations SYNC")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "engine"),
    [pytest.param(1, "MergeTree", marks=pytest.mark.exhaustive), (2, "ReplicatedMergeTree('/t', '{replica}')")],
)
def test_rows_equal_the_engines(reference, seed, engine):
    random = Random(seed)
    with CliCluster(2) as cluster:
        cluster.sql(CREATE.format(engine=engine))
        reference.query(CREATE.format(engine="MergeTree"))
        for change in random.sample(CHANGES * 2, 2 * len(CHANGES)):
            rows = ", ".join(str((p, random.randrange(1000), random.randrange(100))) for p in (0, 1, 2))
            for statement in (f"INSERT INTO t VALUES {rows}", change.format(n=random.randrange(3))):
                cluster.sql(statement, "r1")
                reference.query(statement)
            lines = bytes(reference.query(SELECT).data).splitlines()
            assert cluster.sql(SELECT, "r1") == [tuple(map(int, each.split())) for each in lines], statement
