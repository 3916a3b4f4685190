"""The faults of Distributed inserts in a throwaway cluster, and its waits for the send queues."""

import pytest

from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from replica.api.errors import NetworkError, Unfinished
from tests.support.http_cluster import wait_until


@pytest.fixture(scope="module")
def shards():
    with ThrowawayCluster(1, shards=2) as found:
        yield found


@pytest.fixture
def sharded(shards):
    shards.reset()
    shards.sql("CREATE TABLE t ON CLUSTER default (k UInt8) ENGINE = MergeTree ORDER BY k")
    shards.sql("CREATE TABLE d ON CLUSTER default AS t ENGINE = Distributed(default, default, t, k)")
    return shards


def counts(cluster):
    return [cluster.sql("SELECT count() FROM t", name)[0][0] for name in cluster.urls]


@pytest.mark.parametrize("foreground", [0, 1])
def test_one_shard_fails_and_the_other_commits(sharded, foreground):
    sharded.inject("shard-failure")
    with pytest.raises(NetworkError, match=r"shard 1 \(r1\) stored; shard 2.* not stored"):
        sharded.sql(f"INSERT INTO d SETTINGS distributed_foreground_insert = {foreground} VALUES (1), (2)")
    sharded.wait_until_synced()
    assert counts(sharded) == [1, 0]


@pytest.mark.parametrize(
    ("fault", "copies"),
    [("resent-block", 2), ("kill-before-distributed-send", 1), ("kill-after-distributed-send", 2)],
)
def test_faults_of_the_send_queue(sharded, fault, copies):
    sharded.inject(fault, table="d")
    sharded.sql("INSERT INTO d VALUES (1)")
    wait_until(lambda: not sharded.pending_faults())
    sharded.start("r1")
    sharded.wait_until_synced()
    assert counts(sharded) == [0, copies]


def test_the_cluster_is_not_synced_while_rows_are_queued(sharded):
    sharded.kill("r2")
    sharded.sql("INSERT INTO d VALUES (1)")
    with pytest.raises(Unfinished, match=r"still queued on r1.*ALL_CONNECTION_TRIES_FAILED"):
        sharded.wait_until_synced()
    sharded.sql("SYSTEM STOP DISTRIBUTED SENDS")
    sharded.start("r2")
    with pytest.raises(Unfinished, match="sends are stopped"):
        sharded.wait_until_synced()
    sharded.sql("SYSTEM START DISTRIBUTED SENDS", "r1")
    sharded.wait_until_synced()
    assert counts(sharded) == [0, 1]
