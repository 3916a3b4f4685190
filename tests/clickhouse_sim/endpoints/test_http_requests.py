"""HTTP byte by byte: Native at a protocol revision, unusual requests, and errors during an upload."""

import asyncio
import io
import json
import socket
import struct

import clickhouse_connect
import pytest
from aiohttp import web

from clickhouse_sim.endpoints.compressed_blocks import compress_blocks, decompress_blocks
from clickhouse_sim.endpoints.http.protocol import HttpProtocol
from clickhouse_sim.formats.native.binary import Reader, strings
from clickhouse_sim.formats.native.block import read_block
from clickhouse_sim.testing import ThrowawayCluster
from tests.support.http_cluster import HttpReplica
from tests.support.native import text_block

pytestmark = pytest.mark.real_time

BLOCK_INFO = b"\x01\x00\x02\xff\xff\xff\xff\x00"
GO = {"default_format": "Native", "client_protocol_version": 54460}  # clickhouse-go adds these to every request


@pytest.fixture(scope="module")
def cluster():
    with ThrowawayCluster(1) as started:
        yield started


@pytest.fixture
def http(cluster):
    return HttpReplica(cluster.url)


def exchange(cluster, line, headers="", body=b""):
    """Send all of a request, then return the status and the whole response."""
    head = f"{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n"
    with socket.create_connection((cluster.host, cluster.port), 60) as connection:
        connection.sendall(head.encode(errors="surrogateescape") + body)
        with connection.makefile("rb") as file:
            response = file.read().decode(errors="replace")
    return int(response.split()[1]), response


def blocks(data):
    reader, found = Reader([data]), []
    while not reader.at_end():
        found.append(read_block(reader, GO["client_protocol_version"]))
    return found


@pytest.mark.parametrize(
    ("revision", "info", "type_text", "kind"),
    [
        (0, b"", "DateTime", b""),
        (54405, BLOCK_INFO, "DateTime('Asia/Tokyo')", b""),
        (54453, BLOCK_INFO, "DateTime('Asia/Tokyo')", b""),
        (54454, BLOCK_INFO, "DateTime('Asia/Tokyo')", b"\x00"),
        (54483, BLOCK_INFO, "DateTime('Asia/Tokyo')", b"\x00"),
    ],
    ids=range(5),
)
def test_each_block_has_the_framing_of_the_revision(http, revision, info, type_text, kind):
    sql = "SELECT toDateTime(number, 'Asia/Tokyo') AS t FROM numbers(2) SETTINGS max_block_size = 1 FORMAT Native"
    response = http.request(sql, client_protocol_version=revision)
    head = info + b"\x01\x01" + strings("t", type_text) + kind
    assert response.data == head + struct.pack("<I", 0) + head + struct.pack("<I", 1)
    assert json.loads(response.headers["X-ClickHouse-Summary"])["result_rows"] == "2"


def test_data_that_looks_like_a_column_keeps_its_bytes_and_the_column_its_zone(http):
    (block,) = blocks(http.request(r"SELECT '\x01t\x08DateTime' AS s, toDateTime(0, 'UTC') AS t", **GO).data)
    assert [each.type for each in block.columns] == ["String", "DateTime('UTC')"]
    assert block.columns[0].data == strings("\x01t\x08DateTime")


def test_there_are_no_header_totals_or_extremes(http):
    assert http.request("SELECT * FROM numbers(0)", **GO).data == b""
    sql = "SELECT count() FROM numbers(4) GROUP BY number % 2 WITH TOTALS"
    assert [block.rows for block in blocks(http.request(sql, extremes=1, **GO).data)] == [2]


def test_states_name_their_version(http):
    sql = """SELECT [sumMapState([1], [2])], 0::Enum8('AggregateFunction(1, a)' = 0)"""
    (block,) = blocks(http.request(sql, **GO).data)
    types = [
        "Array(AggregateFunction(0, sumMap, Array(UInt8), Array(UInt8)))",
        "Enum8('AggregateFunction(1, a)' = 0)",
    ]
    assert [each.type for each in block.columns] == types


def test_revision_is_that_of_the_native_protocol(http):
    sql = "SELECT revision(), toTypeName(revision()) AS t FORMAT TSVWithNames"
    assert http.sql(sql) == "revision()\tt\n54468\tUInt32"


@pytest.mark.parametrize(
    "options",
    [
        {"client_protocol_version": 54404},
        {"client_protocol_version": 54484},
        {"output_format_native_encode_types_in_binary_format": 1},
    ],
)
def test_only_native_output_refuses_an_unsupported_framing(http, options):
    assert http.outcome("SELECT 1", **GO | options) == (501, 48)
    assert http.sql("SELECT 1 FORMAT TSV", **GO | options) == "1"


def test_an_insert_has_revision_0_and_both_directions_are_compressed(http):
    table, options = http.create("s String", "ORDER BY s"), {**GO, "compress": 1}
    assert blocks(http.request(f"DESCRIBE TABLE {table}", **GO).data)[0].columns[0].data == strings("s")
    body = b"".join(compress_blocks([text_block("a", "b").encoded()]))
    assert http.sql(body, query=f"INSERT INTO {table} FORMAT Native", decompress=1, **options) == ""
    data = http.request(f"SELECT s FROM {table}", **options).data
    assert blocks(b"".join(decompress_blocks(io.BytesIO(data)))) == [text_block("a", "b")]


def test_clickhouse_connect_negotiates_a_revision(cluster):
    with clickhouse_connect.get_client(host=cluster.host, port=cluster.port) as client:
        assert client.protocol_version == 54405
        assert client.query("SELECT toDateTime(0, 'Asia/Tokyo')").first_row[0].isoformat().endswith("T09:00:00+09:00")


@pytest.mark.parametrize(
    ("line", "headers", "status", "end"),
    [
        ("GET /?query=SELECT+'é'", "", 400, "(BAD_ARGUMENTS)\n"),
        ("GET /?query=SELECT+'100%'", "", 400, "(BAD_ARGUMENTS)\n"),
        ("GET /?query=SELECT+'a#b'", "", 400, "(SYNTAX_ERROR)\n"),
        ("GET /?query=SELECT+1#b", "", 200, "\r\n1\n"),
        ("GET /?query=SELECT+hex('%FF')", "", 200, "FF\n"),
        ("GET /é\udcff", "", 400, "(BAD_ARGUMENTS)\n"),
        ("GET /?query=SELECT+{a:String}&query=2&param_a=1&param_a=2", "", 200, "\r\n1\n"),
        ("GET /?query=SELECT+getSetting('max_threads')&max_threads=3&max_threads=4", "", 200, "\r\n4\n"),
        ("GET /?query=SELECT+1", "User-Agent: a\r\nUser-Agent: b\r\n", 200, "\r\n1\n"),
        ("GET /?query=SELECT+database()&database=default", "X-ClickHouse-Database: system\r\n", 200, "system\n"),
        ("GET /?query=SELECT+1+AS+a&default_format=CSV", "X-ClickHouse-Format: JSONEachRow\r\n", 200, '{"a":1}\n'),
        ("GET /?query=SELECT+queryID()&query_id=url", "X-ClickHouse-Query-Id: header\r\n", 200, "\r\nurl\n"),
        ("GET /?query=SELECT+1&user=default", "Authorization: never\r\n", 200, "\r\n1\n"),
        ("GET /?query=SELECT+1", f"X-Long: {'a' * 2**17}\r\n", 200, "\r\n1\n"),
        ("POST /?query=SELECT+1", "", 411, "(HTTP_LENGTH_REQUIRED)\n"),
        ("POST /?query=SELECT+1", "Content-Length: 0\r\n", 200, "\r\n1\n"),
        ("POST /?query=SELECT+1", "Transfer-Encoding: chunked\r\n\r\n0\r\n", 200, "\r\n1\n"),
    ],
    ids=range(17),
)
def test_requests_are_read_as_in_clickhouse(cluster, line, headers, status, end):
    got, response = exchange(cluster, line, headers)
    assert (got, response[-len(end) :]) == (status, end)


def test_the_host_header_is_optional(cluster):
    with socket.create_connection((cluster.host, cluster.port), 60) as connection:
        connection.sendall(b"GET /?query=SELECT+1 HTTP/1.1\r\n\r\n")
        assert b" 200 " in connection.recv(100)


@pytest.mark.parametrize(
    ("line", "headers", "body"),
    [
        ("GET /?password=SECRET&query=SELECT 1", "", b""),
        ("G{T /?password=SECRET", "", b""),
        ("GET ?password=SECRET", "", b""),
        (f"GET /?password=SECRET&query={'1' * 2**20}", "", b""),
        ("GET /password=SECRET", "", b""),
        ("GET /?query=SELECT+1&password%3DSECRET", "", b""),
        ("GET /?query=SELECT+1&compress=1?password=SECRET", "", b""),
        ("GET /?query=SELECT+1", "X-ClickHouse-Key : SECRET\r\n", b""),
        ("GET /?query=SELECT+1", "X-ClickHouse-Key: SECRET\x00\r\n", b""),
        ("GET /?query=SELECT+1", "Authorization: Bearer SECRET\r\n", b""),
        ("GET /?query=SELECT+1", "Expect: SECRET\r\n", b""),
        ("POST /", "Content-Type: multipart/form-data; key=SECRET\r\nContent-Length: 1\r\n", b"x"),
        ("POST /", "Transfer-Encoding: chunked\r\n", b"GET /?password=SECRET HTTP/1.1\r\n"),
    ],
    ids=range(13),
)
def test_an_error_repeats_no_url_or_header(cluster, caplog, line, headers, body):
    status, response = exchange(cluster, line, headers, body)
    assert status >= 400
    assert "SECRET" not in response + caplog.text


def test_an_absurd_length_logs_no_traceback(cluster, caplog):
    with socket.create_connection((cluster.host, cluster.port), 60) as connection:
        connection.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: %b\r\n\r\n" % (b"9" * 5000))
        assert b" 200 " not in connection.recv(100)
    assert "Traceback" not in caplog.text


def test_a_client_that_sends_everything_first_receives_the_error(cluster):
    body = b"1\n" * 2**24
    line = "POST /?query=INSERT+INTO+missing+FORMAT+CSV"
    status, response = exchange(cluster, line, f"Content-Length: {len(body)}\r\n", body)
    assert (status, response[-16:]) == (404, "(UNKNOWN_TABLE)\n")


async def test_a_refused_upload_may_take_minutes_to_end(monkeypatch):
    async def refuse(request):
        return web.Response(status=500)

    loop, server = asyncio.get_running_loop(), web.Server(refuse)
    ours, theirs = socket.socketpair()
    await loop.connect_accepted_socket(lambda: HttpProtocol(server), theirs)
    reader, writer = await asyncio.open_connection(sock=ours)
    request = b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n"
    writer.write(request % 2**22)
    assert b" 500 " in await reader.readuntil(b"\r\n\r\n")
    clock = loop.time
    monkeypatch.setattr(loop, "time", lambda: clock() + 600)
    writer.write(bytes(2**22) + request % 0)
    assert b" 500 " in await reader.readuntil(b"\r\n\r\n")
    writer.close()
    await server.shutdown()
