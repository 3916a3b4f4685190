"""Faults that recur or last: `times`, outages, lag and a killed coordinator."""

import http.client
import time
import urllib.error
import urllib.request

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from replica.api.errors import BadArguments, KeeperException
from tests.support.paths import ROOT

TABLES = "".join(
    f"CREATE TABLE {name} (a UInt8) ENGINE = ReplicatedMergeTree PARTITION BY a ORDER BY a;" for name in "tu"
)
INSERT = "INSERT INTO t VALUES (1), (2)"
READ = "SELECT count() FROM t"
NO_RETRIES = "insert_keeper_max_retries=0"
OK, DROPPED = "ok", "dropped"
POSTPONED = "SELECT count() FROM system.replication_queue WHERE table = '{}' AND postpone_reason LIKE '%injected%'"


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    (schema := tmp_path_factory.mktemp("schema") / "schema.sql").write_text(TABLES)
    with ThrowawayCluster(schema=schema) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.reset()
    return shared


def send(cluster, sql, settings="", replica=None):
    """Return OK, DROPPED, ClickHouse's error code, or a proxy's status."""
    url = cluster.urls[replica] if replica else cluster.url
    try:
        urllib.request.urlopen(f"{url}/?{settings}", sql.encode(), timeout=20).close()
    except urllib.error.HTTPError as error:
        with error:
            return int(error.headers.get("X-ClickHouse-Exception-Code", error.code))
    except (http.client.RemoteDisconnected, ConnectionResetError):
        return DROPPED
    return OK


def counts(cluster, table="t"):
    return [cluster.sql(f"SELECT count() FROM {table}", name)[0][0] for name in cluster.urls]


def wait_for(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def wait_until_held(cluster, replica, table="t"):
    wait_for(lambda: cluster.sql(POSTPONED.format(table), replica) != [(0,)])


def is_lagging(cluster, replica, table="t"):
    """Insert a row elsewhere, and wait until the replica has either fetched or postponed it."""
    cluster.sql(f"INSERT INTO {table} VALUES (99)", "r1")
    fetched = f"SELECT count() FROM {table} WHERE a = 99"
    held = POSTPONED.format(table) + " AND new_part_name LIKE '99%'"
    wait_for(lambda: [(1,)] in (cluster.sql(fetched, replica), cluster.sql(held, replica)))
    return cluster.sql(fetched, replica) == [(0,)]


def test_a_fault_fires_several_times_after_its_skip(cluster):
    cluster.inject("too-many-parts", skip=1, times=2)
    cluster.inject("proxy-502", statement="count()", times=2)
    assert [send(cluster, INSERT) for _ in range(4)] == [OK, 252, 252, OK]
    assert [send(cluster, READ) for _ in range(3)] == [502, 502, OK]


@pytest.mark.parametrize(
    ("fault", "arguments", "message"),
    [
        *(("outage", {"times": bad}, "integer of at least 1") for bad in (0, -1, 1.5, "2", True)),
        ("kill-after-commit", {"times": 2}, "fires once"),
        ("stop-program-in-outage", {"times": 2}, "only in `chsim verify`, which"),
        ("lag", {"times": 2}, "omit skip, times"),
        ("lag", {"seconds": float("inf")}, "finite"),
        ("lag", {"table": "missing"}, "no replicated table default.missing on r2 or r3"),
        ("lag", {"replica": "r9"}, "r1, r2, r3"),
    ],
)
def test_bad_arguments_are_refused(shared, fault, arguments, message):
    with pytest.raises(BadArguments, match=message):
        shared.inject(fault, **arguments)


def test_an_outage_fails_ten_statements_of_any_kind(cluster):
    cluster.inject("outage")
    assert [send(cluster, sql) for sql in [READ, INSERT] * 6] == [DROPPED] * 10 + [OK] * 2


@pytest.mark.parametrize(
    ("fault", "arguments", "error", "stored"),
    [
        ("memory-limit-outage", {"table": "t"}, 241, 0),
        ("proxy-503-outage", {"statement": "INSERT"}, 503, 0),
        ("outage-after-statement", {}, DROPPED, 2),
        ("outage-midway", {}, DROPPED, 1),
    ],
)
def test_an_outage_that_begins_at_an_insert_continues_before_every_statement(
    cluster, fault, arguments, error, stored
):
    cluster.inject(fault, times=3, **arguments)
    statements = [READ, INSERT, "INSERT INTO t VALUES (3)", READ, READ]
    assert [send(cluster, sql) for sql in statements] == [OK, error, error, error, OK]
    assert cluster.sql(READ) == [(stored,)]


def test_an_outage_of_inserts_stays_with_its_table(cluster):
    cluster.inject("read-only-outage", times=2)
    statements = [INSERT, READ, "INSERT INTO u VALUES (1)", INSERT, INSERT]
    assert [send(cluster, sql) for sql in statements] == [242, OK, OK, 242, OK]


def test_an_outage_that_has_begun_is_not_pending_and_can_be_ended(cluster):
    cluster.inject("outage")
    assert cluster.pending_faults() == ["outage"]
    assert (send(cluster, READ), cluster.pending_faults()) == (DROPPED, [])
    cluster.clear_faults()
    assert send(cluster, READ) == OK


def test_on_cloud_each_new_connection_meets_the_outage():
    with ThrowawayCluster(2, deployment="cloud") as cluster:
        cluster.inject("outage", times=3)
        assert [send(cluster, "SELECT 1") for _ in range(4)] == [DROPPED] * 3 + [OK]


def test_the_other_replicas_lag_until_each_is_awaited(cluster):
    cluster.inject("lag")
    cluster.sql(f"{INSERT}; INSERT INTO u VALUES (1)")
    wait_until_held(cluster, "r2")
    assert (counts(cluster), cluster.pending_faults()) == ([2, 0, 0], [])
    assert send(cluster, "SYSTEM SYNC REPLICA t", replica="r2") == OK
    assert (is_lagging(cluster, "r3"), is_lagging(cluster, "r2", "u")) == (True, True)
    assert cluster.sql("SELECT count() FROM t WHERE a < 99", "r2") == [(2,)]
    cluster.wait_until_synced(20)
    assert (counts(cluster), counts(cluster, "u")) == ([3] * 3, [2] * 3)


def test_one_table_lags_on_one_replica_also_after_a_restart(cluster):
    cluster.inject("lag", replica="r2", table="t")
    cluster.kill("r2")
    cluster.start("r2")
    assert (is_lagging(cluster, "r2"), is_lagging(cluster, "r2", "u")) == (True, False)
    wait_for(lambda: counts(cluster) == [1, 0, 1])
    cluster.clear_faults()
    wait_for(lambda: counts(cluster) == [1, 1, 1])


@pytest.mark.parametrize(
    ("lagging", "settings", "stale"),
    [(None, "insert_quorum_parallel=1", "r3"), (None, "insert_quorum_parallel=0", "r3"), ("r2", "", "r2")],
)
def test_a_quorum_releases_only_the_replicas_that_it_needs(cluster, lagging, settings, stale):
    cluster.inject("lag", replica=lagging)
    assert send(cluster, "INSERT INTO t VALUES (1)", f"insert_quorum=2&async_insert=0&{settings}") == OK
    assert is_lagging(cluster, stale)


def test_a_quorum_does_not_count_on_a_replica_with_stopped_fetches(cluster):
    cluster.sql("SYSTEM STOP FETCHES t", "r2")
    cluster.inject("lag", replica="r3")
    assert send(cluster, INSERT, "insert_quorum=2") == OK


@pytest.mark.parametrize(
    ("statement", "replica"),
    [
        ("ALTER TABLE t DELETE WHERE a = 1 SETTINGS mutations_sync = 2", "r1"),
        ("ALTER TABLE t ADD COLUMN b UInt8", "r2"),
        ("OPTIMIZE TABLE t PARTITION 1 FINAL SETTINGS optimize_throw_if_noop = 1", "r2"),
    ],
)
def test_a_statement_that_waits_for_a_lagging_replica_ends(cluster, statement, replica):
    cluster.inject("lag")
    cluster.sql(INSERT)
    assert send(cluster, statement, replica=replica) == OK


def test_waiting_until_synced_also_ends_the_lag_of_unused_tables(cluster):
    cluster.inject("lag")
    cluster.wait_until_synced()
    assert not is_lagging(cluster, "r2")


def test_lag_ends_after_its_seconds(cluster):
    cluster.inject("lag", seconds=0.1)
    cluster.sql(INSERT)
    wait_for(lambda: counts(cluster) == [2, 2, 2])


def test_a_single_replica_cannot_lag():
    with ThrowawayCluster(1) as cluster, pytest.raises(BadArguments, match="more replicas"):
        cluster.inject("lag")


def test_tables_are_read_only_while_the_coordinator_is_down(cluster):
    cluster.sql(INSERT)
    cluster.wait_until_synced()
    cluster.kill("coordinator")
    cluster.kill("r2")
    cluster.start("r2")
    for name in cluster.urls:
        assert send(cluster, "INSERT INTO t VALUES (3)", NO_RETRIES, name) == 242
    assert (counts(cluster), counts(cluster, "u")) == ([2] * 3, [0] * 3)
    with pytest.raises(KeeperException, match="coordinator is not running"):
        cluster.wait_until_synced(5)
    cluster.kill("r3")
    cluster.start("coordinator")
    assert [send(cluster, INSERT, NO_RETRIES, name) for name in cluster.urls] == [OK, OK, DROPPED]
    assert send(cluster, "INSERT INTO u VALUES (1)", NO_RETRIES) == OK
    cluster.start("r3")
    cluster.wait_until_synced()
    assert (counts(cluster), counts(cluster, "u")) == ([2] * 3, [1] * 3)  # the retries were deduplicated


def test_starting_the_coordinator_waits_until_every_replica_is_writable(cluster):
    cluster.sql(INSERT)
    cluster.kill("coordinator")

    async def start():
        await cluster.replicas.start_coordinator()
        return [host.server.is_writable for host in cluster.replicas.running.values()]

    assert cluster.call(start()) == [True] * 3


def test_the_example_in_the_manual(cluster):
    cluster.reset(schema="SELECT 1")
    blocks = (ROOT / "docs/guides/testing.md").read_text().split("```python")
    exec(next(each for each in blocks if '"lag"' in each).partition("```")[0], names := {})
    names["test_a_lagging_replica_is_stale_until_it_is_awaited"](cluster)
