"""Two shards as processes: sends over Flight, a queue that survives a crash, and a server that misses a statement."""

import json

import pytest

from tests.support.chsim import Chsim
from tests.support.http_cluster import wait_until

pytestmark = pytest.mark.slow


def test_rows_and_statements_reach_a_shard_that_returns(tmp_path):
    chsim = Chsim(tmp_path / "cluster", CHSIM_SECRET="secret-of-this-test")
    try:
        assert chsim.run("up", "--shards", "2", "--replicas", "1", "--session-timeout", "2").returncode == 0
        assert [each["shard"] for each in chsim.records("status")] == [None, "01", "02"]
        chsim.sql("CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k")
        chsim.sql("CREATE TABLE d AS t ENGINE = Distributed(default, default, t, k)")
        assert chsim.run("kill", "r2").returncode == 0
        chsim.sql("INSERT INTO d VALUES (1), (2)")
        chsim.run("sql", "CREATE TABLE late ON CLUSTER default (k UInt8) ENGINE = Memory")
        wait_until(lambda: "send-queue-failing" in chsim.run("check").stdout)
        assert "Cannot query r2: it is not running, and its send queues" in chsim.run("why").stderr
        for command in (("kill", "r1"), ("start", "r2"), ("start", "r1")):
            assert chsim.run(*command).returncode == 0
        chsim.sql("SYSTEM FLUSH DISTRIBUTED d")
        assert chsim.sql("SELECT _shard_num AS s, k FROM d ORDER BY k") == [{"s": 2, "k": 1}, {"s": 1, "k": 2}]
        wait_until(lambda: json.loads(chsim.run("sql", "EXISTS late", "--replica", "r2").stdout)["result"])
        (tmp_path / "rows.csv").write_text("k\n3\n4\n5\n6\n")
        chsim.records("insert", "d", str(tmp_path / "rows.csv"), "--token", "load", "--block-rows", "2")
        assert chsim.sql("SELECT count() AS n FROM d") == [{"n": 6}]
    finally:
        chsim.run("down")
