"""On ClickHouse 26.11, the option that `check` gives for a file with too many partitions empties the send queue."""

import json

import pytest

from benchmarks.processes import wait_until
from tests.support.chsim import Chsim
from tests.support.clickhouse_26 import inspector_url, inspector_user, replicas, require_reference

pytestmark = pytest.mark.slow


def test_a_file_with_too_many_partitions(tmp_path):
    require_reference()
    with replicas(tmp_path, count=1, users=inspector_user()) as (server,):
        engine = "ReplicatedMergeTree('/clickhouse/t', '{replica}') PARTITION BY k ORDER BY k"
        server.query(f"CREATE TABLE t (k UInt64) ENGINE = {engine}")
        server.query("CREATE TABLE d AS t ENGINE = Distributed(default, default, t)")
        server.query("INSERT INTO d SETTINGS prefer_localhost_replica = 0 SELECT number FROM numbers(101)")
        wait_until(lambda: int(server.query("SELECT sum(error_count) FROM system.distribution_queue")), "a send", 60)

        result = Chsim(tmp_path / "none").run("check", "--clickhouse", inspector_url(server), "--format", "jsonl")
        (found,) = map(json.loads, result.stdout.splitlines())
        assert (found["kind"], found["steps"]) == ("send-queue-failing", [])
        (option,) = found["alternatives"]
        for step in option["steps"]:
            server.query(step["value"])
        assert int(server.query("SELECT count() FROM t")) == 101
