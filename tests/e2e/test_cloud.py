"""`chsim up --deployment cloud`."""

import pytest

from tests.support.http_cluster import http_cluster

pytestmark = pytest.mark.slow


def test_rows_outlive_their_server_and_the_folder_keeps_its_deployment(tmp_path):
    with http_cluster(tmp_path, "--deployment", "cloud", "--session-timeout", "4") as (command, r1, r2):
        assert command.run("sql", "CREATE TABLE t (k Int8) ENGINE = MergeTree ORDER BY k").returncode == 0
        r2.sql("SYSTEM STOP FETCHES")
        r1.sql("INSERT INTO t VALUES (1)")
        assert command.run("kill", "r1").returncode == 0
        r2.sql("SYSTEM START FETCHES")
        assert r2.sql("SELECT k FROM t", select_sequential_consistency=1) == "1"

        assert "with the deployment cloud" in command.run("up", "--deployment", "default").stderr
        assert command.run("start", "r1").returncode == 0
        assert r1.sql("SELECT engine FROM system.tables WHERE name = 't'") == "SharedMergeTree"
