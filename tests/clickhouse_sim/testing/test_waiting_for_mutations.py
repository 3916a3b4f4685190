"""`wait_until_synced` includes mutations."""

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from replica.api.errors import Unfinished


def test_mutations_are_applied_everywhere_or_their_failure_is_raised():
    with ThrowawayCluster(replicas=2) as cluster:
        cluster.sql("CREATE TABLE t (n UInt8) ENGINE = ReplicatedMergeTree ORDER BY n; INSERT INTO t VALUES (1), (2)")
        cluster.sql("ALTER TABLE t DELETE WHERE n = 1")
        cluster.wait_until_synced()
        assert cluster.sql("SELECT n FROM t", replica="r2") == [(2,)]
        cluster.sql("ALTER TABLE t DELETE WHERE throwIf(n = 2)")
        with pytest.raises(Unfinished, match="throwIf"):
            cluster.wait_until_synced()
