"""The end of an HTTP connection: half-closed by the client, closed by it, or idle."""

import asyncio
import socket
import threading
from http.client import HTTPConnection, HTTPResponse
from urllib.parse import quote

import pytest
from aiohttp import web

from benchmarks.processes import NotInstalled
from clickhouse_sim.endpoints.http import application, protocol
from clickhouse_sim.endpoints.http.parameters import MAX_FORM_BYTES
from clickhouse_sim.endpoints.http.protocol import HttpProtocol
from clickhouse_sim.endpoints.http.query import HttpQuery
from clickhouse_sim.testing import ThrowawayCluster
from tests.support import clickhouse_18

pytestmark = pytest.mark.real_time

PING = b"GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n"


@pytest.fixture(scope="module")
def cluster():
    with ThrowawayCluster(1) as started:
        yield started


@pytest.fixture(scope="module", params=["model", pytest.param("18.16", marks=pytest.mark.real)])
def port(request, tmp_path_factory):
    if request.param == "model":
        yield request.getfixturevalue("cluster").port
        return
    try:
        with clickhouse_18.replicas(tmp_path_factory.mktemp("clickhouse"), 1) as (server,):
            yield server.http_port
    except NotInstalled as missing:
        pytest.skip(str(missing))


def post(sql, missing=0):
    return f"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(sql) + missing}\r\n\r\n{sql}".encode()


def half_closed(port, data):
    connection = socket.create_connection(("127.0.0.1", port), 20)  # less than the keep-alive
    connection.sendall(data)
    connection.shutdown(socket.SHUT_WR)
    return connection


def rest(connection):
    with connection:
        return b"".join(iter(lambda: connection.recv(2**16), b""))


@pytest.mark.parametrize(
    ("sent", "status", "body"),
    [
        (PING, 200, b"Ok.\n"),
        (post("SELECT 42"), 200, b"42\n"),
        (post("SELECT '%s' = ''" % ("x" * 200_000)), 200, b"0\n"),
        (post("SELECT 1 FROM numbers(600000)"), 200, b"1\n" * 600_000),
        (post("SELECT * FROM missing"), 404, b"Code: 60"),
    ],
    ids=["ping", "query", "long request", "streamed result", "error"],
)
def test_a_half_closed_request_gets_its_response(port, sent, status, body):
    with half_closed(port, sent) as connection, HTTPResponse(connection) as response:
        response.begin()
        assert (response.status, response.read()[: len(body)]) == (status, body)
        assert response.headers["Connection"] == "Keep-Alive"
        assert response.headers["Keep-Alive"].startswith("timeout=")
        assert connection.recv(1) == b""


def test_pipelined_requests_get_their_responses_before_the_close(port):
    assert rest(half_closed(port, PING * 3)).count(b"Ok.\n") == 3


@pytest.mark.parametrize("sent", [b"", PING[:20], post("SELECT 1", missing=5)], ids=["nothing", "headers", "body"])
def test_an_incomplete_request_ends_with_its_connection(cluster, sent):
    assert rest(half_closed(cluster.port, sent)) == b""


@pytest.fixture
def held_read(monkeypatch):
    """Hold the result of a SELECT until the test releases it or the query is cancelled. Return both events."""
    released, cancelled = threading.Event(), threading.Event()
    respond, abandon = HttpQuery._respond, HttpQuery.abandon

    def respond_late(*arguments):
        released.wait(60)
        return respond(*arguments)

    def note_abandon(query):
        abandon(query)
        cancelled.set()
        released.set()

    monkeypatch.setattr(application, "_PROBE_SECONDS", 0.001)
    monkeypatch.setattr(HttpQuery, "_respond", respond_late)
    monkeypatch.setattr(HttpQuery, "abandon", note_abandon)
    yield released, cancelled
    released.set()


def test_a_slow_select_is_not_cancelled_by_a_half_close(cluster, held_read):
    released, cancelled = held_read
    connection = half_closed(cluster.port, post("SELECT 42"))
    probes = b"".join(connection.recv(1) for _ in "HTTP/1.")
    released.set()
    response = probes + rest(connection)
    assert response.startswith(b"HTTP/1.1 200 OK\r\n")
    assert response.endswith(b"\r\n\r\n42\n")
    assert not cancelled.is_set()


def test_a_slow_select_is_cancelled_by_a_close(cluster, held_read):
    half_closed(cluster.port, post("SELECT 42")).close()
    assert held_read[1].wait(20)


def test_responses_announce_the_keep_alive_until_the_last_request(cluster, monkeypatch):
    monkeypatch.setattr(protocol, "_MAX_REQUESTS", 3)
    connection, announced = HTTPConnection(cluster.host, cluster.port), []
    for path in ("/ping", "/missing", "/?query=" + quote("SELECT 1")):
        connection.request("GET", path)
        with connection.getresponse() as response:
            response.read()
            announced.append((response.headers["Connection"], response.headers["Keep-Alive"]))
    assert announced == [("Keep-Alive", "timeout=30, max=2"), ("Keep-Alive", "timeout=30, max=1"), ("Close", None)]


async def test_only_an_idle_connection_is_closed_after_30_seconds(monkeypatch):
    loop = asyncio.get_running_loop()

    async def let_pass(seconds):
        earlier = loop.time
        monkeypatch.setattr(loop, "time", lambda: earlier() + seconds)
        await asyncio.sleep(0.001)  # after the timers that are now due

    async def respond_after_an_hour(request):
        await let_pass(3600)
        return web.Response()

    server = web.Server(respond_after_an_hour)
    ours, theirs = socket.socketpair()
    transport, _ = await loop.connect_accepted_socket(lambda: HttpProtocol(server), theirs)
    reader, writer = await asyncio.open_connection(sock=ours)
    writer.write(PING)
    assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
    await let_pass(20)
    assert not transport.is_closing()
    await let_pass(11)
    assert transport.is_closing()
    writer.close()
    await server.shutdown()


def test_an_oversized_part_of_a_form_is_refused_before_it_ends(cluster):
    head = "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Type: multipart/form-data; boundary=b\r\n"
    head += f"Content-Length: {2**40}\r\n\r\n--b\r\nContent-Disposition: form-data; name=query\r\n\r\n"
    with socket.create_connection((cluster.host, cluster.port), 20) as connection:
        connection.sendall(head.encode() + bytes(MAX_FORM_BYTES + 2**20))
        assert connection.recv(12) == b"HTTP/1.1 400"
