"""`chsim check`, `why` and `rehearse` on a Replicated database of a running local cluster."""

import pytest

from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from tests.support.http_cluster import http_cluster, wait_until
from tests.support.inspected import chsim, records

pytestmark = pytest.mark.slow


def test_a_stopped_and_then_dropped_replica_rejoins(tmp_path):
    def causes(*source):
        return [
            row for row in records("why", "d", "--replica", "r2", *source) if row["cause"].startswith("database-")
        ]

    local = "--dir", tmp_path
    with http_cluster(tmp_path, "--session-timeout", "4") as (command, r1, r2):
        r1.sql("CREATE DATABASE d ON CLUSTER c ENGINE = Replicated")
        r1.sql("CREATE TABLE d.t (k Int8) ENGINE = ReplicatedMergeTree ORDER BY k")
        r1.sql("INSERT INTO d.t VALUES (1)", async_insert=0)
        r2.sql("SYSTEM SYNC REPLICA d.t")
        assert chsim("check", "d", *local).exit_code == 0

        assert command.run("kill", "r2").returncode == 0
        r1.sql("RENAME TABLE d.t TO d.u", distributed_ddl_task_timeout=0)
        assert [row["cause"] for row in causes(*local)] == ["database-replica-inactive"]
        assert (result := chsim("rehearse", "d", "--seeds", 1, *local)).exit_code == 0, result.output

        # It is refused until the session expires.
        wait_until(lambda: r1.outcome("SYSTEM DROP DATABASE REPLICA '01|r2' FROM DATABASE d") == (200, 0))
        assert command.run("start", "r2").returncode == 0
        coordinator = Cluster(ClusterFolder(tmp_path)).coordinator_address()
        remote = "--zookeeper", coordinator, "--clickhouse", r1.url, "--clickhouse", r2.url
        wait_until(lambda: any(row["steps"] for row in causes(*remote)))
        assert (result := chsim("rehearse", "d", "--seeds", 1, *remote)).exit_code == 0, result.output
        for step in causes(*remote)[0]["steps"]:
            {r2.url: r2}[step["replica"]].sql(step["value"])
        wait_until(lambda: r2.sql("SELECT k FROM d.u") == "1" and chsim("check", *local).exit_code == 0)
