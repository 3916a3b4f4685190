"""The HTTP client of the inspector and of verify: where requests go, and when they are repeated."""

import base64
import socket
import ssl
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import trustme

from clickhouse_sim.client.http import HttpClient, split_url

SECONDS = 30
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
LAST = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
REDIRECT = b"HTTP/1.1 307 Moved\r\nContent-Length: 0\r\nLocation: /elsewhere\r\n\r\n"
DISCONNECT = b""


def client_of(port, **options):
    usual = {"host": "127.0.0.1", "port": port, "is_secure": False, "user": "", "password": ""}
    return closing(HttpClient(**usual | options))


@contextmanager
def serving(*responses, tls=None):
    """Send these responses in turn. Yield the port, and a list of each request's line and Authorization header."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            response = responses[len(requests)]
            requests.append((f"{self.command} {self.path}", self.headers["Authorization"]))
            self.close_connection = response in (LAST, DISCONNECT)
            self.wfile.write(response)

        def do_POST(self):
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server.server_port, requests
        finally:
            server.shutdown()


@pytest.mark.parametrize("send", [HttpClient.read, HttpClient.execute])
def test_credentials_go_to_no_proxy_and_follow_no_redirect(send, monkeypatch):
    with serving(OK) as (proxy_port, proxied), serving(REDIRECT, OK) as (port, requests):
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{proxy_port}")
        monkeypatch.setenv("no_proxy", "")
        with client_of(port, password="secret") as client:
            assert send(client, "SELECT 1", {}, SECONDS).status == 307
    assert [account for _, account in requests] == [f"Basic {base64.b64encode(b'default:secret').decode()}"]
    assert proxied == []


def test_a_read_is_a_get_unless_it_is_long():
    with serving(OK, OK) as (port, requests), client_of(port, path="/ch", url_query="user=a b") as client:
        client.read("SELECT 1", {"readonly": 2}, SECONDS)
        client.read("SELECT " + "1" * 5000, {"readonly": 2}, SECONDS)
    assert requests == [
        ("GET /ch?user=a%20b&readonly=2&query=SELECT+1", None),
        ("POST /ch?user=a%20b&readonly=2", None),
    ]


def test_only_a_read_is_repeated_after_a_disconnect():
    with serving(OK, DISCONNECT, LAST, DISCONNECT, OK) as (port, requests), client_of(port) as client:
        assert [client.read("SELECT 1", {}, SECONDS).status for _ in range(2)] == [200, 200]
        with pytest.raises(ConnectionError):
            client.execute("DROP TABLE t", {}, SECONDS)
    assert [line.split()[0] for line, _ in requests] == ["GET", "GET", "GET", "POST"]


def test_every_connection_has_tls_and_checks_the_certificate():
    authority, server_tls, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    authority.issue_cert("127.0.0.1").configure_cert(server_tls)
    authority.configure_trust(tls)
    with serving(LAST, LAST, tls=server_tls) as (port, requests):
        with client_of(port, is_secure=True) as client, pytest.raises(ssl.SSLCertVerificationError):
            client.read("SELECT 1", {}, SECONDS)
        with client_of(port, is_secure=True, tls=tls) as client:
            assert [client.read("SELECT 1", {}, SECONDS).status for _ in range(2)] == [200, 200]
    assert len(requests) == 2


@pytest.mark.parametrize("send", [HttpClient.read, HttpClient.execute])
def test_a_silent_server_times_out(send):
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        client_of(silent.getsockname()[1]) as client,
        pytest.raises(TimeoutError),
    ):
        send(client, "SELECT 1", {}, 0.05)


@pytest.mark.parametrize("url", ["ftp://host", "http://", "http://host:x", "http://a..b", "http://ann:2024/x@host"])
def test_an_invalid_url_is_refused(url):
    with pytest.raises(ValueError, match=r"URL|Port|label|password"):
        split_url(url)


def test_the_representation_has_no_password():
    with client_of(1, password="hunter2", url_query="password=hunter2") as client:
        assert "hunter2" not in repr(client)
