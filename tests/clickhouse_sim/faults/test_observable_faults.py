"""What an HTTP or native client gets from each fault, and what its statement has done by then."""

import socket
from http.client import HTTPConnection, IncompleteRead, RemoteDisconnected
from urllib.parse import urlencode

import pytest
from clickhouse_driver import Client, errors

from clickhouse_sim.faults.catalog import FAULTS
from replica.api.errors import BadArguments
from tests.support.cli_cluster import CliCluster
from tests.support.paths import ROOT

TABLE = "CREATE TABLE t (id UInt64, n UInt64) ENGINE = ReplicatedMergeTree PARTITION BY id ORDER BY id"
INSERT = "INSERT INTO t VALUES (1, 0), (2, 0)"
UPDATE = "ALTER TABLE t UPDATE n = n + 1 WHERE 1 SETTINGS mutations_sync = 1"
PROGRESS = {"send_progress_in_http_headers": 1}


@pytest.fixture(scope="module")
def shared_cluster():
    with CliCluster(1) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.reset()
    shared_cluster.sql(TABLE)
    yield shared_cluster
    assert shared_cluster.pending_faults() == []


def post(cluster, sql, timeout=60, **settings):
    connection = HTTPConnection(cluster.host, cluster.port, timeout=timeout)
    try:
        connection.request("POST", f"/?{urlencode(settings)}", sql)
        response = connection.getresponse()
        return response.status, response.getheader("X-ClickHouse-Exception-Code"), response.read().decode()
    finally:
        connection.close()


def rows(cluster):
    return cluster.sql("SELECT count() FROM t")[0][0]


# Statuses are those of exceptionCodeToHTTPStatus.cpp.
ERRORS = [
    ("too-many-queries", 500, 202, 0),
    ("memory-limit", 500, 241, 0),
    ("timeout-exceeded", 408, 159, 0),
    ("cancelled", 500, 394, 0),
    ("lock-timeout", 500, 473, 0),
    ("no-space", 500, 243, 0),
    ("keeper-error", 500, 999, 0),
    ("unknown-table", 404, 60, 0),
    ("memory-limit-midway", 500, 241, 1),
    ("timeout-exceeded-midway", 408, 159, 1),
    ("cancelled-midway", 500, 394, 1),
    ("no-space-midway", 500, 243, 1),
    ("keeper-error-midway", 500, 999, 1),
    ("read-only-midway", 500, 242, 1),
    ("timeout-exceeded-after", 408, 159, 2),
    ("cancelled-after", 500, 394, 2),
]


@pytest.mark.parametrize(("fault", "status", "code", "stored"), ERRORS)
def test_a_server_error_has_its_code_and_a_retry_completes_the_insert(cluster, fault, status, code, stored):
    cluster.inject(fault)
    assert post(cluster, INSERT, async_insert=0)[:2] == (status, str(code))
    assert rows(cluster) == stored
    assert post(cluster, INSERT, async_insert=0)[0] == 200
    assert rows(cluster) == 2


@pytest.mark.parametrize(("fault", "status", "code", "stored"), [ERRORS[1], ERRORS[8], ERRORS[14]])
@pytest.mark.parametrize("is_async", [0, 1])
def test_a_native_client_gets_the_same_error(cluster, fault, status, code, stored, is_async):
    cluster.inject(fault)
    with Client(cluster.host, cluster.native_port) as client, pytest.raises(errors.ServerException) as raised:
        client.execute("INSERT INTO t VALUES", [(1, 0), (2, 0)], settings={"async_insert": is_async})
    assert (raised.value.code, rows(cluster)) == (code, stored)


def test_an_error_between_partitions_leaves_no_temporary_part(cluster):
    cluster.inject("memory-limit-midway")
    post(cluster, INSERT)
    disk = cluster.replicas.host().server.stored_tables()[0].environment.disk

    async def names(folder):
        found = await disk.list(folder)
        return found + [name for child in found if "." not in child for name in await names(f"{folder}/{child}")]

    stored = cluster.call(names("data"))
    assert "1_0_0_0" in stored
    assert [name for name in stored if name.startswith("tmp")] == []


@pytest.mark.parametrize("fault", ["memory-limit-midway", "too-many-parts-midway"])
def test_an_error_before_a_view_leaves_the_rows_in_the_table(cluster, fault):
    cluster.sql("CREATE MATERIALIZED VIEW v ENGINE = ReplicatedMergeTree ORDER BY id AS SELECT id FROM t")
    cluster.inject(fault)
    assert post(cluster, "INSERT INTO t VALUES (1, 0)")[0] == 500
    assert (rows(cluster), cluster.sql("SELECT count() FROM v")) == (1, [(0,)])


@pytest.mark.parametrize("status", [502, 503, 504])
@pytest.mark.parametrize(("suffix", "stored"), [("", 0), ("-after", 2)])
def test_a_proxy_error_has_no_clickhouse_text(cluster, status, suffix, stored):
    cluster.inject(f"proxy-{status}{suffix}")
    received, code, body = post(cluster, INSERT)
    assert (received, code, rows(cluster)) == (status, None, stored)
    assert body.startswith("<html>")
    assert "Code:" not in body


@pytest.mark.parametrize(("suffix", "stored"), [("", 0), ("-midway", 1), ("-after", 2)])
@pytest.mark.parametrize("is_async", [0, 1])
def test_an_error_follows_progress_headers(cluster, suffix, stored, is_async):
    cluster.inject(f"error-under-200{suffix}")
    status, code, body = post(cluster, INSERT, async_insert=is_async, **PROGRESS)
    assert (status, code, rows(cluster)) == (200, "159", stored)
    assert "Code: 159. DB::Exception" in body


def test_without_progress_headers_the_error_has_its_own_status(cluster):
    cluster.inject("error-under-200")
    assert post(cluster, INSERT)[:2] == (408, "159")


def test_an_error_ends_only_a_streamed_result(cluster):
    cluster.inject("error-under-200", statement="from numbers")
    assert post(cluster, "SELECT * FROM numbers(2)") == (200, None, "0\n1\n")
    status, code, body = post(cluster, "SELECT * FROM numbers(1000000)")
    assert (status, code) == (200, None)
    assert body.startswith("0\n1\n")
    assert "\n999999\n" not in body
    assert "Code: 159" in body[-300:]


@pytest.mark.slow
@pytest.mark.parametrize(("release", "start"), [("24.8", "Code: 159"), ("25.8", "__exception__\r\nCode: 159")])
def test_the_text_under_status_200_follows_the_release(release, start):
    with CliCluster(1, clickhouse_version=release) as cluster:
        cluster.inject("error-under-200", statement="SELECT 1")
        assert post(cluster, "SELECT 1", **PROGRESS)[2].startswith(start)


@pytest.mark.parametrize(
    ("fault", "status", "total"),
    [("memory-limit", 500, 0), ("read-only", 500, 0), ("unfinished", 500, 2), ("proxy-504-after", 504, 2)],
)
def test_a_fault_fires_at_the_statement_with_the_text(cluster, fault, status, total):
    cluster.inject(fault, statement="alter   table T", skip=1)
    assert [post(cluster, sql)[0] for sql in (INSERT, UPDATE.replace("n + 1", "0"), UPDATE)] == [200, 200, status]
    assert cluster.sql("SELECT sum(n) FROM t") == [(total,)]


def test_a_fault_skips_statements_that_cannot_have_it(cluster):
    cluster.inject("read-only", statement=" t")
    assert post(cluster, "SELECT * FROM t")[0] == 200
    assert post(cluster, "TRUNCATE t")[:2] == (500, "242")


@pytest.mark.parametrize(
    ("fault", "outcome"),
    [
        ("late-request", RemoteDisconnected),
        ("slow-request", socket.timeout),
        ("proxy-504-late", 504),
        ("timeout-exceeded-late", 408),
    ],
)
def test_a_late_insert_is_stored_after_its_retry(cluster, fault, outcome):
    cluster.inject(fault, seconds=60)
    try:
        received = post(cluster, INSERT, timeout=0.3 if fault == "slow-request" else 60)[0]
    except OSError as error:
        received = type(error)
    assert received == outcome
    assert post(cluster, "SELECT count() FROM t")[2] == "0\n"
    assert post(cluster, INSERT, deduplicate_insert="disable")[0] == 200
    assert rows(cluster) == 4


def test_a_late_native_insert_is_stored_after_its_retry(cluster):
    cluster.inject("late-request", seconds=60)
    with Client(cluster.host, cluster.native_port, settings={"deduplicate_insert": "disable"}) as client:
        with pytest.raises((EOFError, OSError)):
            client.execute("INSERT INTO t VALUES", [(1, 0)])
        assert rows(cluster) == 0
        client.execute("INSERT INTO t VALUES", [(1, 0)])
    assert rows(cluster) == 2


def test_a_late_request_keeps_its_query_id_until_it_is_killed(cluster):
    post(cluster, INSERT)
    cluster.inject("proxy-504-late", statement="UPDATE", seconds=60)
    assert post(cluster, UPDATE, query_id="first")[0] == 504
    assert post(cluster, UPDATE, query_id="first")[1] == "216"
    assert post(cluster, "KILL QUERY WHERE query_id = 'first' SYNC")[0] == 200
    assert post(cluster, UPDATE)[0] == 200
    assert cluster.sql("SELECT sum(n) FROM t") == [(2,)]


def test_a_stalled_request_is_dropped_if_its_client_leaves(cluster):
    cluster.inject("stalled-request", seconds=60)
    with pytest.raises(socket.timeout):
        post(cluster, INSERT, timeout=0.3)
    assert post(cluster, INSERT, deduplicate_insert="disable")[0] == 200
    assert rows(cluster) == 2


def test_a_stalled_request_is_executed_if_its_client_waits(cluster):
    cluster.inject("stalled-request", seconds=0.01)
    assert (post(cluster, INSERT)[0], rows(cluster)) == (200, 2)


@pytest.mark.parametrize(
    ("fault", "where", "advice"),
    [
        ("unfinished", {}, "give a part of the statement"),
        ("kill-after-commit", {"statement": "INSERT"}, "give its table"),
        ("memory-limit", {"statement": "INSERT", "table": "t"}, "not both"),
        ("overtaken-request", {}, "only in `chsim verify`"),
    ],
)
def test_a_fault_that_cannot_fire_is_refused(cluster, fault, where, advice):
    with pytest.raises(BadArguments, match=advice):
        cluster.inject(fault, **where)


NUMBERS = "SELECT number FROM numbers(6)"


def test_a_result_over_http_breaks_off_after_whole_rows(cluster):
    cluster.inject("lost-result", statement="numbers")
    with pytest.raises(IncompleteRead) as failure:
        post(cluster, NUMBERS)
    assert failure.value.partial == b"0\n1\n2\n"


@pytest.mark.parametrize(
    ("fault", "error"), [("lost-result", (EOFError, OSError)), ("memory-limit-in-result", errors.ServerException)]
)
def test_a_native_result_breaks_off_after_its_first_row(cluster, fault, error):
    cluster.inject(fault, statement="numbers")
    with Client(cluster.host, cluster.native_port) as client:
        result = client.execute_iter(NUMBERS)
        assert next(result) == (0,)
        with pytest.raises(error):
            next(result)


def test_the_docs_name_every_fault():
    text = (ROOT / "docs/reference/faults.md").read_text()
    assert [name for name in FAULTS if f"`{name}`" not in text] == []
