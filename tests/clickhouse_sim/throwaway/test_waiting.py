"""`wait_until_synced` includes merges, ALTERs and mutations."""

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from replica.api.errors import Unfinished
from replica.protocol.log_entry import INSERT_TYPES, EntryType
from tests.support.lag import slow_down

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE t ON CLUSTER default (n UInt8) ENGINE = ReplicatedMergeTree ORDER BY n"
ADD_COLUMN = "ALTER TABLE t ADD COLUMN m UInt8 DEFAULT 7 SETTINGS alter_sync = 0"


@pytest.fixture
def cluster(monkeypatch):
    """Its r2 is slow to execute anything but fetches."""
    slow_down(monkeypatch, "r2", set(EntryType) - INSERT_TYPES)
    with ThrowawayCluster(replicas=2) as cluster:
        cluster.sql(f"{TABLE}; INSERT INTO t VALUES (1), (1)")
        cluster.wait_until_synced()
        yield cluster


@pytest.mark.parametrize(
    ("statement", "rows"),
    [("OPTIMIZE TABLE t FINAL DEDUPLICATE", [(1,)]), (ADD_COLUMN, [(1, 7), (1, 7)])],
    ids=["merge", "alter"],
)
def test_a_slow_replica_has_executed_the_entry(cluster, statement, rows):
    cluster.sql(statement, "r1")
    cluster.wait_until_synced()
    assert cluster.sql("SELECT * FROM t", "r2") == rows


def test_stopped_merges_are_skipped_but_later_entries_are_not(cluster):
    cluster.sql("SYSTEM STOP MERGES t", "r2")
    cluster.sql(f"OPTIMIZE TABLE t FINAL DEDUPLICATE; {ADD_COLUMN}", "r1")
    cluster.wait_until_synced()
    assert cluster.sql("SELECT * FROM t", "r2") == [(1, 7), (1, 7)]


def test_mutations_are_applied_everywhere_or_their_failure_is_raised():
    with ThrowawayCluster(replicas=2) as cluster:
        cluster.sql(f"{TABLE}; INSERT INTO t VALUES (1), (2)")
        cluster.sql("ALTER TABLE t DELETE WHERE n = 1")
        cluster.wait_until_synced()
        assert cluster.sql("SELECT n FROM t", replica="r2") == [(2,)]
        cluster.sql("ALTER TABLE t DELETE WHERE throwIf(n = 2)")
        with pytest.raises(Unfinished, match="throwIf"):
            cluster.wait_until_synced()
