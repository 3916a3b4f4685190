"""What a client sees of each deployment."""

from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode, urlsplit

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.testing.pytest_plugin import chsim_cluster  # noqa: F401  # also without an installed entry point
from replica.api.errors import BadArguments

pytestmark = pytest.mark.chsim(deployment="cloud")


@pytest.fixture
def cluster(chsim_cluster):  # noqa: F811
    chsim_cluster.sql("CREATE TABLE t (k Int8) ORDER BY k")
    return chsim_cluster


def send(url, *statements, **settings):
    """Return the result or the error code of each statement, all sent on one connection."""
    results = []
    with closing(HTTPConnection(urlsplit(url).netloc)) as connection:
        for sql in statements:
            connection.request("POST", "/?" + urlencode(settings), sql.encode())
            response = connection.getresponse()
            text = response.read().decode().strip()
            results.append(text if response.status == 200 else int(response.headers["X-ClickHouse-Exception-Code"]))
    return results


@pytest.mark.parametrize(
    "engine", ["ReplacingMergeTree(v)", "SharedReplacingMergeTree(v)", "ReplicatedReplacingMergeTree('/t', 'a', v)"]
)
def test_every_merge_tree_is_shared(cluster, engine):
    create = f"CREATE TABLE d.u ON CLUSTER default (k Int8, v Int8) ENGINE = {engine} ORDER BY k"
    assert send(cluster.urls["r1"], "CREATE DATABASE d", create, "CREATE TABLE d.copy AS d.u") == [""] * 3
    shown, *engines = send(
        cluster.urls["r2"],
        "SHOW CREATE d.copy FORMAT TSVRaw",
        "SELECT DISTINCT engine FROM system.tables WHERE database = 'd'",
        "SELECT engine FROM system.databases WHERE name = 'd'",
    )
    assert "SharedReplacingMergeTree('/clickhouse/tables/{uuid}/{shard}', '{replica}', v)" in shown
    assert engines == ["SharedReplacingMergeTree", "Shared"]
    assert send(cluster.urls["r3"], "DROP DATABASE d") + send(cluster.urls["r1"], "EXISTS DATABASE d") == ["", "0"]


def test_cloud_mode_is_on(cluster):
    queries = "SELECT value FROM system.settings WHERE name = 'cloud_mode'", "SELECT getSetting('cloud_mode')"
    assert send(cluster.url, *queries) == ["1", "true"]


def test_functions_and_users_reach_all_servers(cluster):
    assert send(cluster.urls["r1"], "CREATE FUNCTION twice AS x -> 2 * x", "CREATE USER u") == ["", ""]
    assert send(cluster.urls["r2"], "SELECT twice(2)", "DROP USER u", "DROP FUNCTION twice") == ["4", "", ""]


def test_each_connection_and_session_has_its_server(cluster):
    host = "SELECT hostName()"
    assert sorted(send(cluster.url, host, host) for _ in range(3)) == [[name, name] for name in cluster.urls]
    assert send(cluster.url, host, session_id="s") == send(cluster.url, host, session_id="s")


def test_a_new_connection_meets_an_injected_fault(cluster):
    cluster.inject("lost-response")
    with pytest.raises(OSError, match=r"closed|reset"):
        send(cluster.url, "INSERT INTO t VALUES (1)")
    retried = send(cluster.url, "INSERT INTO t VALUES (1)", "SELECT k FROM t", select_sequential_consistency=1)
    assert retried == ["", "1"]


def test_an_insert_survives_its_server(cluster):
    cluster.sql("SYSTEM STOP FETCHES ON CLUSTER default")
    assert send(cluster.urls["r1"], "INSERT INTO t VALUES (1)", insert_quorum=3) == [""]
    cluster.kill("r1")
    fresh = "SELECT k FROM t SETTINGS select_sequential_consistency = 1"
    assert send(cluster.urls["r2"], "SELECT k FROM t", "SYSTEM START FETCHES", fresh) == ["", "", "1"]


def test_ddl_does_not_wait_for_a_stopped_server(cluster):
    cluster.kill("r3")
    assert send(cluster.url, "RENAME TABLE t TO u", "CREATE DATABASE d", "CREATE TABLE d.t AS u") == [""] * 3
    cluster.start("r3")
    assert send(cluster.urls["r3"], "SHOW TABLES", "SHOW TABLES FROM d") == ["u", "t"]


def test_create_as_select_is_atomic(cluster):
    create = "CREATE OR REPLACE TABLE t (k Int8, CONSTRAINT c CHECK k > 0) ORDER BY k AS SELECT %d AS k"
    assert send(cluster.urls["r1"], create % 1, create % 0) == ["", 469]
    assert send(cluster.urls["r2"], "SELECT k FROM t", select_sequential_consistency=1) == ["1"]
    assert send(cluster.urls["r1"], "SHOW TABLES") == ["t"]


def test_refusals(cluster):
    refused = {
        "CREATE TABLE l (k Int8) ENGINE = TinyLog": 56,
        "CREATE TABLE s (k Int8) ENGINE = Set": 48,
        "CREATE MATERIALIZED VIEW v ORDER BY k POPULATE AS SELECT k FROM t": 344,
        "RENAME TABLE t TO a, a TO b": 48,
    }
    assert send(cluster.url, *refused, "SHOW TABLES") == [*refused.values(), "t"]


@pytest.mark.chsim(deployment="operator", shards=2, replicas=1)
def test_the_operator_replicates_only_ddl(cluster):
    statuses, _ = send(cluster.urls["r1"], "RENAME TABLE t TO u", "INSERT INTO u VALUES (1)")
    assert statuses == "01\tr1\tOK\t1\t0\n02\tr2\tOK\t0\t0"
    queries = "SELECT engine FROM system.databases WHERE name = 'default'", "SELECT count() FROM u"
    assert send(cluster.urls["r2"], *queries, "SELECT getSetting('cloud_mode')") == ["Replicated", "0", "false"]


def test_an_unknown_deployment():
    with pytest.raises(BadArguments, match="default, cloud, operator"):
        ThrowawayCluster(deployment="aws")
