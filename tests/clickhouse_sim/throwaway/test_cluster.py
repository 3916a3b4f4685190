"""The throwaway cluster, and what each fault leaves behind."""

import http.client
import urllib.error
import urllib.request

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.testing.pytest_plugin import chsim_cluster  # noqa: F401  # also without an installed entry point
from replica.api.errors import BadArguments, TimeoutExceeded
from replica.api.fault_points import ConnectionDropped
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE t ON CLUSTER default (a UInt8) ENGINE = ReplicatedMergeTree PARTITION BY a ORDER BY a;
CREATE MATERIALIZED VIEW v ON CLUSTER default ENGINE = ReplicatedMergeTree ORDER BY a AS SELECT a FROM t
"""
COUNTS = "SELECT (SELECT count() FROM t), (SELECT count() FROM v)"


@pytest.fixture
def cluster(chsim_cluster):  # noqa: F811
    chsim_cluster.sql(SCHEMA)
    return chsim_cluster


def insert(url, settings=""):
    """Return 0, ClickHouse's error code, or "dropped"."""
    try:
        urllib.request.urlopen(f"{url}/?{settings}", b"INSERT INTO t VALUES (1), (2)").close()
    except urllib.error.HTTPError as error:
        return int(error.headers["X-ClickHouse-Exception-Code"])
    except (http.client.RemoteDisconnected, ConnectionResetError):
        return "dropped"
    return 0


def counts(cluster):
    cluster.start("r1")
    cluster.wait_until_synced()
    (same,) = {cluster.sql(COUNTS, name)[0] for name in cluster.urls}
    return same


@pytest.mark.sample(5)
@pytest.mark.parametrize(
    ("fault", "response", "stored", "after_retry"),
    [
        ("lost-request", "dropped", (0, 0), (2, 2)),
        ("lost-response", "dropped", (2, 2), (2, 2)),
        ("kill-before-async-flush", "dropped", (0, 0), (2, 2)),
        ("kill-before-commit", "dropped", (0, 0), (2, 2)),
        ("kill-after-commit", "dropped", (1, 0), (2, 2)),
        ("kill-between-partitions", "dropped", (1, 0), (2, 2)),
        ("kill-between-table-and-view", "dropped", (2, 0), (2, 2)),
        ("session-lost-before-commit", 319, (0, 0), (2, 2)),
        ("session-lost-after-commit", 319, (1, 0), (2, 2)),
        ("read-only", 242, (0, 0), (2, 2)),
        ("too-many-parts", 252, (0, 0), (2, 2)),
        ("quorum-timeout", 319, (1, 0), (2, 2)),
        ("slow-response", 0, (2, 2), (2, 2)),
        ("late-retry", "dropped", (2, 2), (4, 4)),
        ("lost-disk", 0, (0, 0), (0, 0)),  # the ids of a lost part stay
    ],
)
def test_fault(cluster, fault, response, stored, after_retry):
    settings = "insert_quorum=2" if fault == "quorum-timeout" else ""
    cluster.inject(fault, seconds=0.01)
    assert insert(cluster.url, settings) == response
    assert counts(cluster) == stored
    assert insert(cluster.urls["r2"], settings) == 0
    assert counts(cluster) == after_retry


def test_a_quorum_survives_the_loss_of_a_disk(cluster):
    cluster.inject("lost-disk")
    assert insert(cluster.url, "insert_quorum=2") == 0
    assert counts(cluster) == (2, 2)


def test_a_fault_waits_for_its_table_and_turn(cluster):
    cluster.inject("read-only", table="other")
    cluster.inject("too-many-parts", table="t", skip=1)
    assert [insert(cluster.url) for _ in range(3)] == [0, 252, 0]
    assert cluster.pending_faults() == ["read-only"]
    cluster.reset()
    assert (cluster.pending_faults(), cluster.sql("SHOW TABLES"), insert(cluster.url)) == ([], [], 60)


def test_the_url_fails_over_and_sync_names_a_missing_copy(cluster):
    cluster.inject("kill-after-commit")
    assert [insert(url) for url in (cluster.url, cluster.urls["r1"], cluster.url)] == ["dropped", "dropped", 0]
    with pytest.raises(TimeoutExceeded, match="only copy"):
        cluster.wait_until_synced(0.05)
    assert counts(cluster) == (2, 2)


def test_bad_names_are_explained(cluster):
    with pytest.raises(BadArguments, match="Did you mean 'lost-response'"):
        cluster.inject("lost-respons")
    with pytest.raises(BadArguments, match="r1, r2, r3"):
        cluster.kill("r9")


@pytest.mark.parametrize("version", ["24.8", "25.8"])
def test_an_earlier_release_does_not_deduplicate_in_views(version):
    with ThrowawayCluster(1, clickhouse_version=version) as cluster:
        cluster.sql(SCHEMA)
        assert (insert(cluster.url), insert(cluster.url), counts(cluster)) == (0, 0, (2, 4))
        assert "replicated_deduplication_window = 1000," in cluster.sql("SHOW CREATE t")[0][0]


def test_the_example_in_the_manual(chsim_cluster):  # noqa: F811
    names = {}
    exec((ROOT / "docs/guides/testing.md").read_text().split("```")[1].removeprefix("python"), names)
    names["test_a_lost_response_is_stored_once"](chsim_cluster)
    assert chsim_cluster.pending_faults() == []


def test_a_new_cluster_logs_no_warning(caplog):
    with ThrowawayCluster(1):
        assert [each.message for each in caplog.records if each.name.startswith("replica.")] == []


def test_a_fault_with_impossible_arguments_is_not_armed(cluster):
    for arguments in ({"skip": -1}, {"seconds": -1}, {"seconds": float("nan")}, {"seconds": float("inf")}):
        with pytest.raises(BadArguments, match="finite and not negative"):
            cluster.inject("slow-response", **arguments)
    assert cluster.pending_faults() == []


def test_a_cluster_without_running_replicas_is_not_synced():
    with ThrowawayCluster(1) as cluster:
        cluster.kill("r1")
        with pytest.raises(ConnectionDropped, match="No replica is running"):
            cluster.wait_until_synced()
    with pytest.raises(ConnectionDropped, match="The cluster is closed"):
        cluster.sql("SELECT 1")
