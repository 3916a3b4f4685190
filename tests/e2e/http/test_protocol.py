"""Requests, responses, sessions and lost connections."""

import gzip
import http.client
import io
import json
import lzma
from contextlib import ExitStack, closing
from urllib.parse import urlencode

import pytest

from clickhouse_sim.endpoints.compressed_blocks import compress_blocks, decompress_blocks
from tests.support.http_cluster import FAILS_LATE, wait_until

pytestmark = pytest.mark.slow

OK = (200, 0)
SLOW = "SELECT sum(sleepEachRow(0.05)) FROM numbers(2400) SETTINGS max_block_size = 1"


def begin(replica, body, headers=(), **parameters):
    """Send a request without waiting for its response."""
    connection = http.client.HTTPConnection(replica.url.removeprefix("http://"), timeout=120)
    connection.request("POST", f"/?{urlencode(parameters)}", body, dict(headers))
    return closing(connection)


def begin_in_session(replica, session, body, headers=(), **parameters):
    """Return once the request holds a new session."""
    started = begin(replica, body, headers, session_id=session, **parameters)
    wait_until(lambda: replica.outcome("SELECT 1", session_id=session, session_check=1) == (500, 373))
    return started


def test_health_checks(r1):
    table = r1.create()
    assert [r1.sql(method="GET", path=path) for path in ("/", "/ping", "/replicas_status")] == ["Ok."] * 3
    assert f"default.{table}:\tAbsolute delay: " in r1.sql(method="GET", path="/replicas_status", verbose=1)
    assert r1.outcome(path="/other") == (404, 0)


def test_the_query_may_be_in_the_url_the_body_or_both(r1):
    assert r1.sql(method="GET", query="SELECT 1") == r1.sql("1", query="SELECT") == r1.sql(query="SELECT 1") == "1"
    assert r1.sql("SELECT hex({b:String}), currentDatabase()", param_b=b"\xff+", database="system") == "FF2B\tsystem"
    assert r1.sql(method="GET", query=f"SELECT length('{'x' * 100_000}')") == "100000"


def test_response_headers(r1):
    response = r1.request("SELECT * FROM numbers(3)", headers={"X-ClickHouse-Format": "JSON"}, query_id="a\r\nb")
    assert response.json()["rows"] == 3
    names = ("Query-Id", "Format", "Timezone", "Server-Display-Name")
    assert [response.headers[f"X-ClickHouse-{name}"] for name in names] == ["ab", "JSON", "UTC", "r1"]
    assert response.headers["Content-Type"] == "application/json; charset=UTF-8"
    assert json.loads(response.headers["X-ClickHouse-Summary"])["read_rows"] == "3"


@pytest.mark.parametrize(
    ("body", "options", "outcome"),
    [
        ("SELEC 1", {}, (400, 62)),
        ("", {}, (400, 62)),
        (b"\xff\x00", {}, (400, 62)),
        ("SELECT * FROM missing", {}, (404, 60)),
        ("SELECT 1", {"database": "missing"}, (404, 81)),
        ("SELECT 1", {"no_such_setting": 1}, (404, 115)),
        ("SELECT 1", {"default_format": "a\nb"}, (404, 73)),
        ("SELECT 1", {"compress": "x"}, (400, 36)),
        ("SELECT 1", {"session_id": "s", "session_timeout": 3601}, (500, 374)),
        ("SELECT 1", {"password": "x"}, (403, 516)),
        ("SELECT 1", {"headers": {"Authorization": "Basic é"}}, (403, 516)),
        ("SELECT 1", {"headers": {"Origin": "http://page.invalid"}}, (403, 497)),
        ("SELECT 1", {"headers": {"Host": "page.invalid"}}, (403, 497)),
        ("SELECT 1", {"headers": {"Content-Encoding": "gzip"}}, (500, 271)),
        ("SELECT 1", {"headers": {"Content-Encoding": "other"}}, (501, 48)),
        ("SELECT 1", {"headers": {"Content-Type": "multipart/form-data; boundary=x"}}, (400, 36)),
        (None, {"method": "GET", "query": "DROP TABLE t"}, (500, 164)),
        (FAILS_LATE, {"wait_end_of_query": 1}, (500, 395)),
        (SLOW, {"max_execution_time": 0.1}, (408, 159)),
    ],
)
def test_errors(r1, body, options, outcome):
    assert r1.outcome(body, **options) == outcome


def test_an_error_after_the_status_breaks_the_response_off(r1):
    with begin(r1, FAILS_LATE) as connection:
        response = connection.getresponse()
        with pytest.raises(http.client.IncompleteRead) as broken:
            response.read()
    rows, trailer, _ = broken.value.partial.decode().split("\r\n__exception__\r\n")
    assert rows.startswith("0\t0\n")
    assert trailer.startswith(f"{response.headers['X-ClickHouse-Exception-Tag']}\r\nCode: 395. DB::Exception: ")


def test_clickhouse_compression(r1):
    response = r1.request(b"".join(compress_blocks([b"SELECT", b" 7"])), compress=1, decompress=1)
    assert list(decompress_blocks(io.BytesIO(response.data))) == [b"7\n"]


def test_a_session_keeps_its_state_until_it_is_closed(r1):
    r1.sql("USE system", session_id="kept")
    assert r1.sql("SELECT currentDatabase()") == "default"
    assert r1.sql("SELECT currentDatabase()", session_id="kept", close_session=1) == "system"
    assert r1.outcome("SELECT 1", session_id="kept", session_check=1) == (500, 372)


@pytest.mark.parametrize("query", [SLOW, "SELECT * FROM numbers(1000000000)"])
def test_a_disconnect_cancels_a_select(r1, query):
    with begin_in_session(r1, query, query, query_id="q"):
        assert r1.outcome("SELECT 1", query_id="q") == (500, 216)
    wait_until(lambda: r1.outcome("SELECT 1", query_id="q", session_id=query) == OK)


def test_a_running_query_can_be_replaced(r1):
    with begin_in_session(r1, "replaced", SLOW, query_id="r") as first:
        assert r1.sql("SELECT 1", query_id="r", replace_running_query=1) == "1"
        assert first.getresponse().headers["X-ClickHouse-Exception-Code"] == "394"


@pytest.mark.parametrize("async_insert", [0, 1])
def test_a_truncated_body_stores_no_partial_block(r1, async_insert):
    table, rows = r1.create(), b"1,abcdefg\n" * 200_000
    options = {"query": f"INSERT INTO {table} FORMAT CSV", "async_insert": async_insert}
    with begin_in_session(r1, table, rows, {"Content-Length": len(rows) + 10}, **options):
        pass
    wait_until(lambda: r1.outcome("SELECT 1", session_id=table) == OK)
    assert r1.outcome(gzip.compress(rows)[:-4], headers={"Content-Encoding": "gzip"}, **options) == (500, 271)
    r1.sql("SYSTEM FLUSH ASYNC INSERT QUEUE")
    assert r1.sql(f"SELECT count() FROM {table}") == "0"


@pytest.mark.parametrize(("name", "compress"), [("gz", gzip.compress), ("LZMA", lzma.compress), ("none", bytes)])
def test_other_names_of_a_request_encoding(r1, name, compress):
    assert r1.outcome(compress(b"SELECT 1"), headers={"Content-Encoding": name}) == OK


def test_waiting_inserts_do_not_block_other_queries(r1):
    table = r1.create()
    waits = {"async_insert": 1, "async_insert_use_adaptive_busy_timeout": 0, "async_insert_busy_timeout_ms": 100_000}
    with ExitStack() as stack:
        sent = [stack.enter_context(begin(r1, f"INSERT INTO {table} VALUES ({k}, '')", **waits)) for k in range(200)]
        wait_until(lambda: r1.sql("SELECT sum(length(entries.query_id)) FROM system.asynchronous_inserts") == "200")
        r1.sql("SYSTEM FLUSH ASYNC INSERT QUEUE")
        assert {connection.getresponse().status for connection in sent} == {200}
    assert r1.sql(f"SELECT uniqExact(k), count(), uniqExact(_part) FROM {table}") == "200\t200\t1"
