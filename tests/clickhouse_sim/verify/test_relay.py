"""The relay between a real process and a small service, without a cluster."""

import json
import socket
import socketserver
import sys
import threading
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.history.schedule import Injection, Turn
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.traffic import Traffic
from clickhouse_sim.verify.history.words import first_word
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.run.process.addresses import Address
from clickhouse_sim.verify.run.process.launcher import Launcher
from clickhouse_sim.verify.run.process.program import Program
from clickhouse_sim.verify.run.process.sharing import SharingMonitor
from clickhouse_sim.verify.run.services.choice import name_and_obstacle, parse_source
from clickhouse_sim.verify.run.services.faults import SourceFaults
from clickhouse_sim.verify.run.services.relay import Relay

# `ask` returns the reply, or an empty string if the connection has closed. The next call then connects again.
CLIENT = """
import json, os, socket
family, address = json.loads(os.environ["SERVICE"])
connection = None
def ask(text):
    global connection
    if connection is None:
        connection = socket.socket(family)
        connection.connect(address if isinstance(address, str) else tuple(address))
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

        def serve(family=socket.AF_INET, address=("127.0.0.1", 0)):
            kind = type(
                "Server", (socketserver.ThreadingTCPServer,), {"address_family": family, "daemon_threads": True}
            )
            try:
                server = stack.enter_context(kind(address, _Echo))
            except OSError:
                pytest.skip(f"cannot listen on {address}")
            server.executed = []
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
            return server

        yield serve


def run(code, family, address, fault="", word="", fixed_ports=None, **options):
    """Run a client through the relay. The fault fires at the first turn with that word."""
    history, options = History(), Options((), **options)
    with closing(SharingMonitor()) as monitor:
        variables = {"SERVICE": json.dumps([family, address])}
        program = Program([sys.executable, "-S", "-c", CLIENT + code], variables, 60, launcher=Launcher(monitor))
        faults = SourceFaults(options, history, program.kill_and_restart)
        if fault:
            faults.arm(Injection(FAULTS[fault], turn=Turn("{}:{}".format(*address), 0, 1, word)))
        with closing(Relay(options.sources, fixed_ports or {}, history.traffic, faults, program.processes)) as relay:
            program.route = relay.route
            exit = program.run()
    assert exit.status == 0, exit.output
    words = [exchange.turn.word for exchange in history.traffic.exchanges]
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
        ("source-outage", ["GET a", "", ""], ["GET a"]),
        ("kill-program-before-source-request", ["GET a", "SET b", "DEL c"], ["GET a", "GET a", "SET b", "DEL c"]),
    ],
)
def test_a_fault_at_the_second_turn(serve, fault, replies, executed):
    server = serve()
    seen = run(THREE, socket.AF_INET, server.server_address, fault, "SET")
    assert (seen.output, server.executed) == (str(replies), executed)
    assert ([hit.turn.word for hit in seen.traffic.hits], seen.restarts) == (["SET"], int(fault.startswith("kill")))


def test_an_outage_ends_after_its_attempts(serve):
    code = "print([ask('GET a') for _ in range(5)])"
    seen = run(code, socket.AF_INET, serve().server_address, "source-outage", "GET", outage_attempts=3)
    assert (seen.output, seen.traffic.failures) == (str(["", "", "", "GET a", "GET a"]), 3)
    assert seen.traffic.recovered_at > seen.traffic.failed_at


@pytest.mark.parametrize(("retry", "is_repeated"), [("DEL a", True), ("DEL b", False)])
def test_a_request_that_is_sent_again_is_noticed(serve, retry, is_repeated):
    seen = run(f"ask('DEL a'); ask({retry!r})", socket.AF_INET, serve().server_address, "source-lost-reply", "DEL")
    assert seen.traffic.hits[0].is_repeated is is_repeated


def test_a_refused_connection_is_still_refused():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        code = "try: ask('GET a')\nexcept ConnectionRefusedError: print('refused')"
        seen = run(code, socket.AF_INET, closed.getsockname())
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
    assert run(code, socket.AF_INET, ("", 0)).traffic.services == {}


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
    ("host", "port", "sources", "obstacle"),
    [
        ("127.0.0.1", 5432, (), ""),
        ("::1", 5432, ("5432=off",), "excludes"),
        ("127.0.0.1", 5432, ("localhost:5432=off",), "excludes"),
        ("127.0.0.1", 5432, ("6379=off",), ""),
        ("198.51.100.7", 5432, (), "another machine"),
        ("198.51.100.7", 5432, ("5432",), "another machine"),
        ("198.51.100.7", 5432, ("198.51.100.7:5432",), ""),
        ("198.51.100.8", 5432, ("198.51.100.7:5432",), "another machine"),
        ("/var/run/docker.sock", 0, (), "containers"),
        ("/srv/pg/.s.PGSQL.5432", 0, ("/srv/pg/.s.PGSQL.5432=off",), "excludes"),
    ],
)
def test_which_services_are_faulted(host, port, sources, obstacle):
    found = name_and_obstacle(Address(socket.AF_INET6 if port else socket.AF_UNIX, 0, host, port), sources)[1]
    assert obstacle in found
    assert bool(found) == bool(obstacle)


@pytest.mark.parametrize("text", ["", "db", "db:0", "db:99999", "6379=on", "redis://me:hunter22@db:6379"])
def test_a_source_that_is_no_address_is_refused_without_repeating_it(text):
    with pytest.raises(BadOptions, match="--source takes HOST:PORT") as refused:
        parse_source(text)
    assert "hunter22" not in str(refused.value)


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
        (b"alice paid DELETE \n", ""),
        (b"\x17\x03\x03\0\x20\x9a\xf1", ""),
    ],
)
def test_only_a_known_command_is_kept_of_a_request(request_bytes, word):
    assert first_word(request_bytes) == word


def test_polls_take_constant_memory_and_keep_their_numbers():
    traffic = Traffic()
    for _ in range(1000):
        traffic.add("redis", 1, 0, "XREAD", 20)
    traffic.add("redis", 1, 0, "XACK", 20)
    assert ([exchange.turn.number for exchange in traffic.exchanges], traffic.is_sampled) == ([1, 2, 3, 1001], False)
    traffic.add("redis", 2, 0, "XREAD", 20)
    assert (traffic.exchanges[-1].turn, traffic.is_sampled) == (Turn("redis", 2, 1, "XREAD"), True)
