"""`chsim fault` on real processes."""

import http.client
import urllib.error
import urllib.request

import pytest

from tests.support.chsim import Chsim


@pytest.mark.slow
def test_faults_fire_in_a_running_cluster(tmp_path):
    chsim = Chsim(tmp_path / "cluster")
    try:
        chsim.records("up", "--replicas", "1", "--session-timeout", "2", "--clickhouse-version", "24.8")
        chsim.sql("CREATE TABLE t (a UInt8) ENGINE = ReplicatedMergeTree ORDER BY a")
        (url,) = {row["http"] for row in chsim.records("status") if row["http"]}
        assert urllib.request.urlopen(url, b"SHOW SETTING async_insert").read() == b"0\n"
        assert "UNKNOWN_TABLE" in chsim.run("fault", "read-only", "--table", "u").stderr

        chsim.records("fault", "proxy-503", "--statement", "select 1")
        with pytest.raises(urllib.error.HTTPError, match="503"):
            urllib.request.urlopen(url, b"SELECT 1")
        chsim.records("fault", "--clear")

        chsim.records("fault", "lost-response", "--table", "t")
        with pytest.raises(http.client.RemoteDisconnected):
            urllib.request.urlopen(url, b"INSERT INTO t VALUES (1)")
        assert [row["fired"] for row in chsim.records("fault", "kill-after-commit")] == [True, False]
        assert chsim.run("sql", "INSERT INTO t VALUES (2)").returncode == 69

        chsim.run("kill", "r1")  # waits until the process is gone
        chsim.records("start", "r1")
        retried = chsim.sql("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)")
        assert [row["status"] for row in retried] == ["duplicate", "duplicate"]
    finally:
        chsim.run("down")
