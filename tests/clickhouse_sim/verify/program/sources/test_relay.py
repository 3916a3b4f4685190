"""The relay between a real process and a small service, without a cluster."""

import errno
import json
import os
import socket
import socketserver
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler
from types import SimpleNamespace

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.history.schedule import Injection, Turn
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.traffic import Traffic
from clickhouse_sim.verify.history.words import first_word, shown_target
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.confinement import seccomp
from clickhouse_sim.verify.program.confinement.sharing import Origin, SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.sources.faults import SourceFaults
from clickhouse_sim.verify.program.sources.relay import Relay
from clickhouse_sim.verify.program.sources.requests import Requests, error_response
from tests.clickhouse_sim.verify.program.test_orphans import wait_until

# `ask` returns the reply, or an empty string if the connection has closed. The next call then connects again.
CLIENT = """
import json, os, socket
family, address = json.loads(os.environ["SERVICE"])
connection = None
def ask(text):
    global connection
    if connection is None:
        connection = socket.socket(family)
        try:
            connection.connect(address if isinstance(address, str) else tuple(address))
        except ConnectionRefusedError:
            connection = None
            return "refused"
    try:
        connection.sendall(text.encode() + b"\\n")
        reply = connection.recv(99).decode().strip()
    except OSError:
        reply = ""
    if not reply: connection = None
    return reply
"""
THREE = "print([ask(word) for word in ('GET a', 'SET b', 'DEL c')])"


class _Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.server.executed.append(line.decode().strip())
            self.wfile.write(line)


@pytest.fixture
def serve():
    with ExitStack() as stack:

        def serve(family=socket.AF_INET, address=("127.0.0.1", 0), handler=_Echo):
            kind = type(
                "Server", (socketserver.ThreadingTCPServer,), {"address_family": family, "daemon_threads": True}
            )
            try:
                server = stack.enter_context(kind(address, handler))
            except OSError:
                pytest.skip(f"cannot listen on {address}")
            server.executed = []
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
            return server

        yield serve


def run(code, family, address, fault="", number=1, fixed_ports=None, **options):
    """Run a client through the relay. The address is its source, and the fault fires at the turn with that number."""
    source = os.path.abspath(address) if isinstance(address, str) else str(address[1])
    history, options = History(), Options((), **{"sources": (source,), **options})
    with closing(SharingMonitor()) as monitor:
        variables = {"SERVICE": json.dumps([family, address])}
        program = Program([sys.executable, "-S", "-c", CLIENT + code], variables, 60, launcher=Launcher(monitor))
        faults = SourceFaults(options, history, program.kill_and_restart)
        if fault:
            faults.arm(Injection(FAULTS[fault], turn=Turn("{}:{}".format(*address), 0, number, occurrence=number)))
        with closing(Relay(options.sources, fixed_ports or {}, history.traffic, faults, program.processes)) as relay:
            program.route = relay.route
            exit = program.run()
    assert exit.status == 0, exit.output
    words = [exchange.turn.word for exchange in history.traffic.exchanges if exchange.turn.number]
    return SimpleNamespace(output=exit.output, restarts=exit.restarts, traffic=history.traffic, words=words)


@pytest.mark.parametrize("kind", ["IPv4", "IPv6", "IPv4 in IPv6", "Unix"])
def test_each_kind_of_address_is_relayed(serve, tmp_path, monkeypatch, kind):
    monkeypatch.chdir(tmp_path)
    if kind == "Unix":
        server, family, address = serve(socket.AF_UNIX, "service.sock"), socket.AF_UNIX, "service.sock"
        name = str(tmp_path / address)
    elif kind == "IPv6":
        server = serve(socket.AF_INET6, ("::1", 0))
        family, address, name = socket.AF_INET6, server.server_address[:2], f"[::1]:{server.server_address[1]}"
    else:
        server = serve()
        family, address, name = socket.AF_INET, server.server_address, f"127.0.0.1:{server.server_address[1]}"
        if kind == "IPv4 in IPv6":
            serve(socket.AF_INET6, ("::1", 0))  # skips without IPv6
            family, address = socket.AF_INET6, ("::ffff:127.0.0.1", address[1])
    seen = run(THREE, family, address)
    assert (seen.output, seen.words) == ("['GET a', 'SET b', 'DEL c']", ["GET", "SET", "DEL"])
    assert (seen.traffic.services, seen.traffic.concurrent) == ({name: ""}, set())


@pytest.mark.parametrize(
    ("fault", "replies", "executed"),
    [
        ("source-lost-reply", ["GET a", "", "DEL c"], ["GET a", "SET b", "DEL c"]),
        ("source-lost-request", ["GET a", "", "DEL c"], ["GET a", "DEL c"]),
        ("source-outage", ["GET a", "", "refused"], ["GET a"]),
        ("kill-program-before-source-request", ["GET a", "SET b", "DEL c"], ["GET a", "GET a", "SET b", "DEL c"]),
    ],
)
def test_a_fault_at_the_second_turn(serve, fault, replies, executed):
    server = serve()
    seen = run(THREE, socket.AF_INET, server.server_address, fault, 2)
    assert (seen.output, server.executed) == (str(replies), executed)
    assert ([hit.exchange.turn.word for hit in seen.traffic.hits], seen.restarts) == (
        ["SET"],
        int(fault.startswith("kill")),
    )


def test_an_outage_ends_after_its_attempts(serve):
    code = "print([ask('GET a') for _ in range(5)])"
    seen = run(code, socket.AF_INET, serve().server_address, "source-outage", outage_attempts=3)
    assert (seen.output, seen.traffic.failures) == (str(["", "refused", "refused", "GET a", "GET a"]), 3)
    assert seen.traffic.recovered_at > seen.traffic.failed_at


@pytest.mark.parametrize(("retry", "is_repeated"), [("DEL a", True), ("DEL b", False)])
def test_a_request_that_is_sent_again_is_noticed(serve, retry, is_repeated):
    seen = run(f"ask('DEL a'); ask({retry!r})", socket.AF_INET, serve().server_address, "source-lost-reply")
    assert [exchange.is_repetition for exchange in seen.traffic.exchanges] == [False, is_repeated]


def test_a_refused_connection_is_still_refused():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        seen = run("print(ask('GET a'))", socket.AF_INET, closed.getsockname())
    assert (seen.output, seen.traffic.services) == ("refused", {})


def test_a_client_may_keep_the_relays_address(serve):
    server = serve()
    code = "ask('GET a'); address = connection.getpeername(); connection = None; ask('GET b')"
    seen = run(code, socket.AF_INET, server.server_address)
    assert (server.executed, len(seen.traffic.services), seen.words) == (["GET a", "GET b"], 1, ["GET", "GET"])


def test_a_long_reply_arrives_whole_after_the_client_has_closed_its_side(serve):
    code = """
import threading
connection = socket.create_connection(address)
data = (b"x" * 9999 + b"\\n") * 300
threading.Thread(target=lambda: (connection.sendall(data), connection.shutdown(socket.SHUT_WR))).start()
print(connection.makefile("rb").read() == data)
"""
    assert run(code, socket.AF_INET, serve().server_address).output == "True"


def test_the_programs_own_listener_is_no_service():
    code = "own = socket.create_server(('127.0.0.1', 0)); socket.create_connection(own.getsockname())"
    assert run(code, socket.AF_INET, ("", 0), sources=()).traffic.services == {}


def test_an_excluded_service_is_named_and_reached_directly(serve):
    host, port = serve().server_address
    seen = run(
        "ask('GET a'); print(connection.getpeername()[1])", socket.AF_INET, (host, port), sources=(f"{port}=off",)
    )
    assert (seen.output, seen.traffic.services, seen.words) == (
        str(port),
        {f"{host}:{port}": "--source excludes it"},
        [],
    )


def test_a_fixed_port_leads_to_the_runs_own(serve):
    fixed, own = serve(), serve()
    ports = {fixed.server_address[1]: own.server_address[1]}
    seen = run("ask('GET a')", socket.AF_INET, fixed.server_address, fixed_ports=ports)
    assert (fixed.executed, own.executed, seen.traffic.services) == ([], ["GET a"], {})


@pytest.mark.parametrize(
    ("request_bytes", "word"),
    [
        (b"*4\r\n$5\r\nLTRIM\r\n$6\r\nbuffer\r\n", "LTRIM"),
        (b"*2\r\n$4\r\nAUTH\r\n$8\r\nhunter22\r\n", "AUTH"),
        (b"Q\0\0\0\x0aBEGIN\0", "BEGIN"),
        (b"Q\0\0\0Aupdate outbox set sent = true\0", "UPDATE"),  # the length is a letter
        (b"P\0\0\0\x30_pg3_0\0SELECT id FROM outbox\0", "SELECT"),
        (b"GET /items?token=secret HTTP/1.1\r\n", "GET"),
        (b"p\0\0\0\x0dhunter22\0", ""),  # a password in clear text
        (b"p\0\0\0\x0dUpdate2024!\0", ""),
        (b"\0\0\0\x2f\0\x0c\0\x03\0\0\0\x07\0\x09my-client\0\x05group", ""),  # a client id of Kafka
        (b"alice paid DELETE \n", ""),
        (b"\x17\x03\x03\0\x20\x9a\xf1", ""),
    ],
)
def test_only_a_known_command_is_kept_of_a_request(request_bytes, word):
    assert first_word(request_bytes) == word


@pytest.mark.parametrize(
    ("target", "shown"),
    [
        ("/v2/events?after=4&page_token=8&key=123456", "/v2/events?after=4&page_token=8&key=…"),
        ("/events?since=2026-03-01T10%3A00%3A00Z&cursor=dXNlcjo0", "/events?since=2026-03-01T10%3A00%3A00Z&cursor=…"),
        ("/orders/17/items?access_token=1234&hunter22", "/orders/17/items?access_token=…"),
        ("/bot123:AAHhunter22/getUpdates", "/…/…"),
        ("http://me:hunter22@api/events", "…//…/events"),
    ],
)
def test_only_names_numbers_and_times_are_kept_of_a_target(target, shown):
    assert shown_target(target) == shown


def test_polls_take_constant_memory_and_keep_their_numbers():
    traffic = Traffic()
    for _ in range(1000):
        traffic.add("redis", 1, 0, "XREAD", 20)
    traffic.add("redis", 1, 0, "XACK", 50)
    recorded = [(exchange.turn.number, exchange.left_out) for exchange in traffic.exchanges]
    assert recorded == [(1, 0), (2, 0), (3, 997), (1001, 0)]
    traffic.add("redis", 2, 0, "XREAD", 20)
    assert traffic.exchanges[-1].turn == Turn("redis", 2, 1, "XREAD", size=20)


# --- requests without a reply ---------------------------------------------------------------------------------------


class _Sink(socketserver.StreamRequestHandler):
    def handle(self):
        self.server.executed.append(self.rfile.read())


@pytest.mark.parametrize(
    "acknowledgements",
    [
        [b"\1\0\1\0\0\0\x0d\0\x3c\0\x50" + tag.to_bytes(8) + b"\0\xce" for tag in range(1, 5)],
        [b"PUB $JS.ACK.events.1.%d 0\r\n\r\n" % number for number in range(8, 12)],
        [b"\x40\2" + number.to_bytes(2) for number in range(1, 5)],
    ],
    ids=["AMQP", "NATS", "MQTT"],
)
def test_a_fault_fires_between_acknowledgements_that_arrive_together(serve, acknowledgements):
    server = serve(handler=_Sink)
    code = f"c = socket.create_connection(address); c.sendall({b''.join(acknowledgements)}); c.recv(1)"
    run(code, socket.AF_INET, server.server_address, "source-lost-request", 3)
    wait_until(lambda: server.executed)
    assert server.executed == [b"".join(acknowledgements[:2])]


def test_each_write_is_a_request():
    requests = Requests()
    found = [request for packet in (b"publish 1", b"ack 1") for _, request in requests.divide(packet)]
    assert [request.data for request in found] == [b"publish 1", b"ack 1"]


# --- HTTP -----------------------------------------------------------------------------------------------------------


class _Api(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.executed.append(self.path)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_POST = do_HEAD = do_GET  # noqa: N815

    def log_message(self, *arguments):
        pass


PAGES = """
import http.client
api = http.client.HTTPConnection(*address)
for page in range(1, 6):
    api.request({method!r}, f"/{{page}}", {body})
    response = api.getresponse()
    print(response.status, response.getheader("Retry-After", "-"), bool(response.read()), end="; ")
"""


@pytest.mark.parametrize(
    ("fault", "method", "body", "errors", "executed"),
    [
        ("source-503", "GET", None, ["503 - True"], "1345"),
        ("source-429", "HEAD", None, ["429 1 False"], "1345"),
        ("source-503", "POST", "b'GET / HTTP/1.1' * 300_000", ["503 - True"], "1345"),
        ("source-503-outage", "GET", None, ["503 - True"] * 3, "15"),
        ("source-429-outage", "POST", "b'{}'", ["429 1 True"] * 3, "15"),
    ],
)
def test_the_relay_answers_in_place_of_an_http_source(serve, fault, method, body, errors, executed):
    server = serve(handler=_Api)
    code = PAGES.format(method=method, body=body)
    seen = run(code, socket.AF_INET, server.server_address, fault, 2, outage_attempts=3)
    assert seen.output.rstrip(";").split("; ") == ["200 - False", *errors, *["200 - False"] * (4 - len(errors))]
    assert server.executed == [f"/{page}" for page in executed]
    first = seen.traffic.exchanges[0]
    assert (seen.words, first.label, first.status) == ([method] * 5, f"{method} /1", 200)


@pytest.mark.parametrize(
    "packets",
    [
        ["GET /items?city=München HTTP/1.1\r\nHost: api\r\n\r\n"],
        ["GET /items?city=New York HTTP/1.1\r\nHost: api\r\n\r\n"],
        ["GET /items HTTP/1.1\n\n"],
        ["GET /items HTTP/1.1\r\nHost: a\r\nHost: b\r\nX Y : 1\r\n\r\n"],
        ["GET /items HTTP/1.1\r\n", "Host: api\r\n", "\r\n"],
        ["POST /items HTTP/1.1\r\n", "Content-Length: 18\r\n\r\n", "GET / HTTP/1.1\r\n\r\n"],
        ["POST /items HTTP/1.1\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", "1\r\na\r\n", "0\r\n\r\n"],
    ],
)
def test_a_request_that_h11_refuses_is_still_http(packets):
    requests = Requests()
    found = [request for packet in packets * 2 for _, request in requests.divide(packet.encode()) if request]
    assert [request.endpoint.partition(" ")[2] for request in found] == ["/items"] * 2
    assert error_response(found[0], 503).startswith(b"HTTP/1.1 503 ")


class _Terse(socketserver.StreamRequestHandler):
    def handle(self):
        self.rfile.readline()
        self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")


@pytest.mark.parametrize(
    ("line", "is_unparsed"),
    [("GET / HTTP/1.1", False), ("GET /", True), ("PRI * HTTP/2.0", True), ("CONNECT api:443 HTTP/1.1", True)],
)
def test_http_that_gets_no_error_responses_is_noticed(serve, line, is_unparsed):
    seen = run(f"ask({line!r})", socket.AF_INET, serve(handler=_Terse).server_address)
    assert bool(seen.traffic.unparsed) is is_unparsed


def test_the_reply_that_is_lost_is_the_final_one(serve):
    server = serve(handler=_Api)
    code = """
api = socket.create_connection(address)
api.sendall(b"POST /done HTTP/1.1\\r\\nHost: api\\r\\nContent-Length: 2\\r\\nExpect: 100-continue\\r\\n\\r\\n")
print(api.recv(99)[9:12].decode(), api.send(b"{}"), api.recv(99))
"""
    seen = run(code, socket.AF_INET, server.server_address, "source-lost-reply")
    assert (seen.output, server.executed) == ("100 2 b''", ["/done"])


def test_another_protocol_gets_no_status(serve):
    seen = run(THREE, socket.AF_INET, serve().server_address, "source-503")
    assert (seen.output, seen.traffic.hits) == ("['GET a', 'SET b', 'DEL c']", [])


# --- the kernel's interface -----------------------------------------------------------------------------------------

CONNECT = """
import ctypes, select, struct
given = struct.pack("<H", 2) + struct.pack(">H", address[1]) + socket.inet_aton(address[0]) + bytes(8)
memory, connection, events = ctypes.create_string_buffer(given, 16), socket.socket(), select.epoll()
connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
events.register(connection, select.EPOLLOUT)
assert ctypes.CDLL(None).connect(connection.fileno(), memory, 16) == 0
assert events.poll(0) and connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
print(ask("GET a"), memory.raw == given)
"""


def test_the_callers_address_and_socket_stay_as_they_were(serve):
    try:
        seccomp._system_call(seccomp._PIDFD_GETFD, -1, 0, 0)
    except PermissionError:
        pytest.skip("this container does not allow pidfd_getfd")
    except OSError:
        pass
    seen = run(CONNECT, socket.AF_INET, serve().server_address)
    assert (seen.output, seen.words) == ("GET a True", ["GET"])


@pytest.mark.parametrize("error", [errno.EPERM, errno.ENOSYS])
def test_a_container_without_pidfd_getfd_still_has_a_relay(serve, monkeypatch, error):
    def refuse(*arguments):
        raise OSError(error, os.strerror(error))

    monkeypatch.setattr(seccomp, "_system_call", refuse)
    seen = run(CONNECT, socket.AF_INET, serve().server_address)
    assert (seen.output, seen.words) == ("GET a False", ["GET"])


def test_memory_is_not_read_for_a_call_that_has_been_answered(monkeypatch, tmp_path):
    errors = []

    def inspect(monitor, call, started_by):
        if call.name.startswith("mkdir"):
            call.resume()
            try:
                call.read(call.arguments[call.name == "mkdirat"], 1)
            except OSError as error:
                errors.append(error.errno)
            (tmp_path / "tried").touch()

    monkeypatch.setattr(SharingMonitor, "_inspect", inspect)
    code = f"os.mkdir('{tmp_path}/new')\nwhile not os.path.exists('{tmp_path}/tried'): pass"
    run(code, socket.AF_INET, ("", 0), sources=())
    assert errors == [errno.ENOENT]


def test_a_service_that_does_not_answer_stalls_no_other_run(serve):
    is_asked, may_answer = threading.Event(), threading.Event()
    code = f"import socket; socket.create_connection({serve().server_address})"

    def stalled(address):
        is_asked.set()
        may_answer.wait()
        return b""

    with closing(SharingMonitor()) as monitor, ThreadPoolExecutor(1) as thread:
        command, launcher = [sys.executable, "-S", "-c", code], Launcher(monitor)
        first = thread.submit(Program(command, {}, 60, launcher=launcher, route=stalled).run)
        is_asked.wait()
        try:
            assert Program(command, {}, 20, launcher=launcher, route=lambda address: b"").run().status == 0
        finally:
            may_answer.set()
        assert first.result().status == 0


def test_a_dropped_descriptor_is_an_error_and_no_shutdown(monkeypatch):
    receive = socket.recv_fds

    def at_limit(*arguments):
        monkeypatch.setattr(socket, "recv_fds", receive)
        data, [descriptor], *rest = receive(*arguments)
        os.close(descriptor)
        return data, [], *rest

    monkeypatch.setattr(socket, "recv_fds", at_limit)
    with closing(SharingMonitor()) as monitor:
        monitor.check()
        monitor.start(lambda: subprocess.Popen(["true"]), Origin("")).wait()
        assert Program(["sh", "-c", "echo > /dev/null"], {}, 20, launcher=Launcher(monitor)).run().status == 0
        with pytest.raises(BadOptions, match="ulimit -n"):
            monitor.check()


class _Reflector(socketserver.BaseRequestHandler):
    def handle(self):
        data, descriptors, *_ = socket.recv_fds(self.request, 99, 1)
        socket.send_fds(self.request, [data], descriptors)
        os.close(*descriptors)


def test_a_unix_socket_passes_descriptors_in_both_directions(serve, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    serve(socket.AF_UNIX, "service.sock", _Reflector)
    code = """
connection, (reader, writer) = socket.socket(family), os.pipe()
connection.connect(address)
socket.send_fds(connection, [b"GET a"], [writer])
[returned] = socket.recv_fds(connection, 99, 1)[1]
os.write(returned, b"same pipe"); os.close(returned); os.close(writer)
print(open(reader).read())
"""
    seen = run(code, socket.AF_UNIX, "service.sock")
    assert (seen.output, seen.words) == ("same pipe", ["GET"])
