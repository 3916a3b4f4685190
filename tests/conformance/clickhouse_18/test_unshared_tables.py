"""On ClickHouse 18.16, non-replicated tables that a Distributed table fills are healthy until their rows differ."""

import json

import pytest

from benchmarks.processes import wait_until
from replica.protocol.topology import Shard, Topology
from tests.conformance.clickhouse_18.shards import real_shards
from tests.support.inspected import chsim

pytestmark = pytest.mark.real


def test_a_write_to_one_replica_is_found_and_cured(tmp_path):
    with real_shards(tmp_path, Topology((Shard(("r1", "r2"), internal_replication=False),))) as cluster:
        r1, r2 = cluster.servers.values()
        source = ["--zookeeper", cluster.zookeeper]
        source += (f"--clickhouse=127.0.0.1:{server.http_port}" for server in (r1, r2))

        def check(*options):
            return [json.loads(line) for line in chsim("check", *source, *options).stdout.splitlines()]

        cluster.everywhere("CREATE TABLE t (d Date, k UInt64) ENGINE = MergeTree(d, k, 8192)")
        cluster.everywhere("CREATE TABLE everywhere AS t ENGINE = Distributed(default, default, t, k)")
        for first in range(0, 50, 10):
            r1.query(f"INSERT INTO everywhere SELECT toDate(0), number + {first} FROM numbers(10)")
            assert {found["kind"] for found in check()} <= {"table-busy"}  # a send may be under way
        wait_until(lambda: check() == [], "the sends end", 90)
        r1.query("INSERT INTO everywhere VALUES (0, 50)", {"insert_distributed_sync": 1})
        r2.query("INSERT INTO t VALUES (0, 51)")
        (found,) = check("--stuck-after", 0)
        assert (found["kind"], found["severity"]) == ("table-not-replicated", "warning")
        assert found["steps"] == []  # only the operator knows which rows are right
        (choice,) = (each for each in found["alternatives"] if each["condition"] == "If the rows on r2 are right")
        for step in choice["steps"]:
            cluster.servers[step["replica"]].query(step["value"])
        assert [server.query("SELECT count(), uniqExact(k) FROM t") for server in (r1, r2)] == ["52\t52"] * 2
        assert check("--stuck-after", 0) == []
