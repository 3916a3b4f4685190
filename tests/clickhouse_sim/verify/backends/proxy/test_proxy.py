"""The proxy passes bytes on unchanged, and follows published clients."""

import gzip
import select
import socket
import socketserver
import ssl
import subprocess
import threading
import tracemalloc
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection

import clickhouse_connect
import pytest
import trustme
from clickhouse_driver import Client

from clickhouse_sim.endpoints.compressed_blocks import compress_blocks
from clickhouse_sim.formats.native.binary import strings, varints
from clickhouse_sim.verify.backends.proxy.protocols.native_packets import Tap, skip_data
from clickhouse_sim.verify.backends.proxy.protocols.request import Sample
from clickhouse_sim.verify.options.errors import BadOptions
from tests.clickhouse_sim.verify.backends.proxy.support import started

pytestmark = pytest.mark.slow

INSERT = b"INSERT INTO events FORMAT CSV\n"


@contextmanager
def relay(port, tls=None):
    """Yield a port in front of this one, and the bytes of each connection in both directions."""
    connections = []

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
                client = tls.wrap_socket(self.request, server_side=True) if tls else self.request
                seen = {client: bytearray(), server: bytearray()}
                connections.append(tuple(seen.values()))
                with client:
                    while data := (source := select.select(list(seen), [], [])[0][0]).recv(2**16):
                        seen[source] += data
                        (server if source is client else client).sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=[0.01], daemon=True).start()
        yield listener.server_address[1], connections
        listener.shutdown()


def exchange(port, data):
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(data)
        return b"".join(iter(lambda: connection.recv(2**16), b""))


def inserted(run):
    seen = run.finish()
    assert (seen.unfollowed, seen.problem, seen.blind_spots) == (None, "", ())
    return [attempt.block["id"].to_pylist() for attempt in seen.attempts]


def test_http_bytes_are_unchanged(real):
    zipped, blocks = gzip.compress(INSERT + b"1,a\n"), b"".join(compress_blocks([INSERT + b"2,b\n"]))
    chunks = b"5\r\n%s\r\n%X\r\n%s\r\n0\r\n\r\n" % (zipped[:5], len(zipped) - 5, zipped[5:])
    requests = [
        (b"POST /?session_id=a%20b", b"content-ENCODING: gzip\r\nTransfer-Encoding: chunked", chunks),
        (b"POST /?decompress=1&user=default", b"Content-Length: %d" % len(blocks), blocks),
        (b"GET /?query=SELECT+*+FROM+numbers(300000)&enable_http_compression=1", b"Accept-Encoding: gzip", b""),
        (b"GET /?query=SELECT+1", b"Authorization: Basic bm86bm8=", b""),
        (b"GET /ping", b"X-Other: 1", b""),
    ]
    with relay(real.servers[0].port) as (port, connections), started([f"http://127.0.0.1:{port}"]) as run:
        for line, headers, body in requests:
            sent = b"%s HTTP/1.1\r\nHost: 127.0.0.1:%d\r\nConnection: close\r\n%s\r\n\r\n%s" % (
                line,
                port,
                headers,
                body,
            )
            assert (sent, exchange(run.proxy.port, sent)) in connections
        assert inserted(run) == [[1], [2]]


@pytest.mark.parametrize("compression", ["0", "1"])
def test_native_bytes_are_unchanged(real, compression):
    server = real.servers[0]
    with (
        relay(server.native_port) as (port, behind),
        started([f"{server.url}?native_port={port}"]) as run,
        relay(run.native_port) as (entrance, before),
    ):
        script = "INSERT INTO events VALUES (1, 'a'); SELECT id, count() FROM events GROUP BY id WITH TOTALS"
        options = ["--host", "127.0.0.1", "--port", str(entrance), "--compression", compression, "--extremes", "1"]
        subprocess.run(
            ["clickhouse-client", *options, "--send_logs_level", "trace", "-n", "-q", script], check=True, input=b""
        )
        assert before[-1] == behind[-1]
        assert inserted(run) == [[1]]


def test_current_clients_are_followed(current):
    with started(current.urls[:1], database="own") as run:
        with clickhouse_connect.get_client(host="127.0.0.1", port=run.proxy.port, compress="zstd") as http:
            http.insert("events", [(1, "a")])
            http.command("INSERT INTO {t:Identifier} VALUES ({n:UInt8}, 'b')", {"t": "events", "n": 2})
            table = clickhouse_connect.driver.external.ExternalData(None, "x", b"2\n", "CSV", structure="id UInt64")
            assert http.query("SELECT name FROM events WHERE id IN x", external_data=table).result_rows == [("b",)]
        with Client("127.0.0.1", run.native_port, compression="zstd", settings={"insert_block_size": 1}) as native:
            native.execute("INSERT INTO events VALUES", [(3, "c"), (4, "d")])
            native.execute("INSERT INTO events VALUES (5, 'e')")
            table = {"name": "x", "structure": [("id", "UInt64")], "data": [{"id": 3}]}
            sql = "SELECT map(toLowCardinality(name), [NULL, id]) FROM events WHERE id IN x"
            assert native.execute(sql, external_tables=[table]) == [({"c": [None, 3]},)]
        assert inserted(run) == [[1], [2], [3, 4], [5]]


def test_the_native_port_of_each_server_is_found(servers):
    with started([servers.servers[1].url]) as run, Client("127.0.0.1", run.native_port) as native:
        assert native.execute("SELECT substitution FROM system.macros WHERE macro = 'replica'") == [("r2",)]


def test_both_protocols_reach_a_server_over_tls(real, tmp_path, monkeypatch):
    authority, tls, server = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), real.servers[0]
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "authority.pem")
    with relay(server.port, tls) as (port, _), relay(server.native_port, tls) as (native_port, _):
        urls = [f"https://127.0.0.1:{port}?native_port={native_port}"]
        with pytest.raises(BadOptions, match="SSL_CERT_FILE"), started(urls):
            pass
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
        with started(urls) as run, Client("127.0.0.1", run.native_port) as native:
            run.proxy.query("INSERT INTO events VALUES (1, 'a')")
            native.execute("INSERT INTO events VALUES", [(2, "b" * 100_000)])
            assert native.execute("SELECT max(name) FROM events") == [("b" * 100_000,)]
            assert inserted(run) == [[1], [2]]


def test_a_client_that_cannot_be_followed_is_a_gap(real):
    multipart = b"Content-Type: multipart/form-data; boundary=b"
    form = b'--b\r\nContent-Disposition: form-data; name="database"\r\n\r\nown\r\n--b--\r\n'
    with started(real.urls[:1]) as run:
        for port, data in [
            (run.proxy.port, b"\x00\x03\x01 not HTTP"),
            (run.proxy.port, b"POST /handler HTTP/1.0\r\n\r\n"),
            (run.proxy.port, b"POST /?query=DROP+TABLE+x&query=SELECT+1 HTTP/1.0\r\n\r\n"),
            (run.proxy.port, b"POST / HTTP/1.0\r\nContent-Encoding: snappy\r\nContent-Length: 1\r\n\r\nx"),
            (run.proxy.port, b"POST /?query=DROP+TABLE+x&a=#&database=own HTTP/1.0\r\n\r\n"),
            (run.proxy.port, b"POST / HTTP/1.0\r\n%s\r\nContent-Length: %d\r\n\r\n%s" % (multipart, len(form), form)),
            (run.native_port, b"GET / HTTP/1.0\r\n\r\n"),
            (run.native_port, varints(0) + strings("old") + varints(1, 1, 54213) + strings("", "default", "")),
        ]:
            assert b"DB::Exception" in exchange(port, data)
            assert run.finish().unfollowed.kind == "not-followed"
            run.reset()


@contextmanager
def memory_below(size):
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < size
    finally:
        tracemalloc.stop()


def test_a_large_body_is_streamed(real):
    body = [INSERT, *[b"1,%s\n" % (b"x" * 2**16)] * 1000]
    with (
        started(real.urls[:1], "CREATE TABLE events (id UInt64, name String) ENGINE = Null") as run,
        closing(HTTPConnection("127.0.0.1", run.proxy.port)) as connection,
        memory_below(10 * 2**20),
    ):
        connection.request("POST", "/", iter(body))
        assert connection.getresponse().status == 200


def test_the_time_in_a_gzip_header_does_not_make_another_insert():
    samples = [Sample(bytes, is_gzip=True) for _ in range(3)]
    for time, (sample, rows) in enumerate(zip(samples, (b"1", b"1", b"2"), strict=True)):
        sample.add(gzip.compress(rows, mtime=time))
    assert samples[0].hash.digest() == samples[1].hash.digest() != samples[2].hash.digest()


def test_a_large_native_block_is_streamed():
    packet = [strings("") + varints(1, 1000) + strings("name", "String"), *[strings("x" * 2**16)] * 1000]
    sizes = []
    with memory_below(5 * 2**20):
        assert skip_data(Tap(packet, lambda data: sizes.append(len(data))), 0, False) == (1, 1000)
    assert sum(sizes) == sum(map(len, packet))


def test_a_read_ends_when_its_client_leaves(real):
    with started(real.urls[:1]) as run:
        with socket.create_connection(("127.0.0.1", run.proxy.port)) as connection:
            connection.sendall(b"GET /?query=SELECT+*+FROM+system.numbers HTTP/1.0\r\n\r\n")
            assert connection.recv(1) == b"H"
        with Client("127.0.0.1", run.native_port) as native:
            assert next(native.execute_iter("SELECT * FROM system.numbers")) == (0,)
        assert inserted(run) == []


def test_a_half_closed_request_gets_its_response(servers):
    with started(servers.urls[:1]) as run:
        for body, end in ((b"SELECT 42", b"42\n"), (INSERT + b"1,a\n", b"\r\n\r\n")):
            with socket.create_connection(("127.0.0.1", run.proxy.port), 60) as connection:
                connection.sendall(b"POST / HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
                connection.shutdown(socket.SHUT_WR)
                response = b"".join(iter(lambda: connection.recv(2**16), b""))
            assert (response.split()[1], response.endswith(end)) == (b"200", True)
        assert inserted(run) == [[1]]
