"""Each side of a connection sees the same with TLS as without."""

import select
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import trustme

from clickhouse_sim.endpoints.tls import Tls, accepting
from tests.clickhouse_sim.verify.program.test_orphans import wait_until

SECONDS = 60  # only ends a hung test
LARGE = bytes(range(256)) * 2**15


class Port:
    def __init__(self, stack):
        authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("127.0.0.1").configure_cert(context)
        self.trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority.configure_trust(self.trust)
        self.tls, self._stack = Tls(context), stack
        self.listener = stack.enter_context(accepting(self.tls, socket.create_server(("127.0.0.1", 0))))
        self.threads = stack.enter_context(ThreadPoolExecutor())

    def connect(self):
        return self._stack.enter_context(socket.create_connection(self.listener.getsockname(), SECONDS))

    def secured(self, trust):
        return self._stack.enter_context(trust.wrap_socket(self.connect(), server_hostname="127.0.0.1"))

    def accept(self):
        while select.select([self.listener], [], [], SECONDS)[0]:
            try:
                server = self._stack.enter_context(self.listener.accept()[0])
            except BlockingIOError:
                continue
            server.settimeout(SECONDS)
            return server
        raise TimeoutError

    def pair(self, is_secure):
        """Return the two ends of a connection that has carried one byte."""
        accepted = self.threads.submit(self.accept)
        client = self.secured(self.trust) if is_secure else self.connect()
        client.sendall(b"?")
        assert accepted.result().recv(1) == b"?"
        return client, accepted.result()


@pytest.fixture
def port():
    with ExitStack() as stack:
        yield Port(stack)


@pytest.fixture(params=[False, True], ids=["plain", "tls"])
def pair(request, port):
    return port.pair(request.param)


def rest_of(connection):
    return b"".join(iter(lambda: connection.recv(2**16), b""))


def send_forever(connection):
    while True:
        connection.sendall(b"x" * 1000)


def test_both_directions_flow_at_once(port, pair):
    client, server = pair
    sending = port.threads.submit(server.sendall, LARGE)  # it blocks, since the client reads nothing yet
    request = port.threads.submit(lambda: server.makefile("rb").read(len(LARGE)))
    client.sendall(LARGE)
    assert request.result() == LARGE
    assert client.makefile("rb").read(len(LARGE)) == LARGE
    sending.result()


def test_a_client_that_has_stopped_sending_gets_its_response(pair):
    client, server = pair
    client.sendall(b"request")
    socket.socket.shutdown(client, socket.SHUT_WR)
    assert rest_of(server) == b"request"
    server.sendall(b"response")
    server.close()
    assert rest_of(client) == b"response"


def test_a_server_that_has_stopped_sending_still_reads(port, pair):
    client, server = pair
    if isinstance(client, ssl.SSLSocket):
        client.suppress_ragged_eofs = False  # as curl, which needs the end to be announced
    server.sendall(b"error")
    server.shutdown(socket.SHUT_WR)
    assert rest_of(client) == b"error"
    request = port.threads.submit(rest_of, server)
    client.sendall(LARGE)
    client.close()
    assert request.result() == LARGE


def test_the_server_finds_that_the_client_has_gone(pair):
    client, server = pair
    client.close()
    assert server.recv(1, socket.MSG_PEEK) == b""
    with pytest.raises(ConnectionError):
        send_forever(server)


def test_a_client_cannot_send_to_a_closed_server(pair):
    client, server = pair
    server.close()
    with pytest.raises((ConnectionError, ssl.SSLEOFError)):
        send_forever(client)


def test_closing_with_unread_input_resets_the_connection(pair):
    client, server = pair
    client.sendall(b"unread")
    server.recv(1, socket.MSG_PEEK)
    server.close()
    with pytest.raises(ConnectionResetError):
        socket.socket.recv(client, 1)  # some releases of Python report a reset under TLS as an end


def test_a_silent_client_delays_no_other_and_is_closed_with_the_port(port):
    silent = port.connect()
    port.pair(is_secure=False)
    assert not port.tls.has_handshake
    port.pair(is_secure=True)
    assert (port.tls.has_handshake, port.tls.has_refusal) == (True, False)
    port.listener.close()
    assert silent.recv(1) == b""


def test_a_refused_certificate_is_noted(port):
    accepted = port.threads.submit(port.accept)
    with pytest.raises(ssl.SSLCertVerificationError):
        port.secured(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    assert accepted.result().recv(1) == b""
    assert port.tls.has_refusal


def test_a_client_that_leaves_after_the_handshake_counts_as_a_refusal(port):
    port.threads.submit(port.accept)
    port.secured(port.trust).close()
    wait_until(lambda: port.tls.has_refusal)


def test_a_malformed_handshake_gets_an_alert(port):
    client = port.connect()
    client.sendall(b"\x16\x03\x01\x00\x04\xff\x00\x00\x00")
    assert port.accept().recv(1) == b""
    assert rest_of(client).startswith(b"\x15")
