"""The program reaches only what the user named. Every address here is that of a test's own socket."""

import errno
import json
import select
import shlex
import shutil
import socket
import sys
from contextlib import ExitStack, closing

import pytest

from clickhouse_sim.testing import BadOptions, ThrowawayCluster
from clickhouse_sim.testing import verify as run_verify
from clickhouse_sim.verify.options.errors import Refused
from clickhouse_sim.verify.program.confinement import seccomp, sharing
from clickhouse_sim.verify.program.confinement.sharing import Origin, SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.sources import choice, refusals
from clickhouse_sim.verify.program.sources.direct import NamedServices
from clickhouse_sim.verify.program.warm import starts
from clickhouse_sim.verify.search.execution import shortcuts
from tests.clickhouse_sim.verify.program.sources.test_relay import run
from tests.clickhouse_sim.verify.programs import PASSED, PRELUDE, TABLE, failures, finding

pytestmark = pytest.mark.usefixtures("no_clock_tick")

ASK = "print(ask('GET a'))"


@pytest.fixture
def listen(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:

        def listen(address=("127.0.0.1", 0), family=socket.AF_INET):
            try:
                return stack.enter_context(socket.create_server(address, family=family))
            except OSError:
                pytest.skip(f"cannot listen on {address}")

        yield listen


def is_reached(server):
    return bool(select.select([server], [], [], 0)[0])


def refusal(code, server, sources=()):
    with pytest.raises(Refused) as refused:
        run(code, server.family, server.getsockname(), sources=sources)
    assert not is_reached(server)
    return str(refused.value)


def output(code, sources=()):
    return run(code, socket.AF_INET, ("", 0), sources=sources).output


@pytest.mark.parametrize("kind", ["IPv4", "IPv6", "IPv4 in IPv6", "any address", "Unix", "abstract"])
def test_each_kind_of_address_is_refused(listen, tmp_path, kind):
    code = ASK
    if kind == "Unix":
        server, name = listen("service.sock", socket.AF_UNIX), f"{tmp_path}/service.sock"
    elif kind == "abstract":
        server, name = listen(f"\0{tmp_path}"[:100], socket.AF_UNIX), f"@{tmp_path}"[:100]
    else:
        server = listen(("::1", 0), socket.AF_INET6) if kind == "IPv6" else listen()
        name = f"127.0.0.1:{server.getsockname()[1]}"
    if kind == "IPv4 in IPv6":
        code = f"family, address[0] = socket.AF_INET6, '::ffff:127.0.0.1'; {ASK}"
    elif kind == "any address":
        code = f"address[0] = '0.0.0.0'; {ASK}"
    with pytest.raises(Refused, match=f"\n  --source {name}\n"):
        run(code, server.family, name.replace("@", "\0") if "/" in name else server.getsockname(), sources=())
    assert not is_reached(server)


def test_a_program_that_retries_is_stopped_and_all_its_addresses_are_listed(listen, monkeypatch):
    monkeypatch.setattr(refusals, "_GRACE_SECONDS", 0)
    monkeypatch.setattr(refusals, "_POLL_SECONDS", 0.5)
    first, second = listen(), listen()
    code = f"ask('GET a'); address = {second.getsockname()}\nwhile ask('GET a') == 'refused': pass"
    names = ["1=off", *("{}:{}".format(*server.getsockname()) for server in (first, second))]
    lines = refusal(code, first, ("1=off",)).splitlines()
    assert "  --source {} --source {} --source {}".format(*names) in lines
    assert f"  source = {json.dumps(names)}" in lines


def test_a_port_of_clickhouse_gets_the_advice_to_correct_the_program(listen, monkeypatch):
    server = listen()
    monkeypatch.setattr(choice, "CLICKHOUSE_PORTS", {server.getsockname()[1]})
    assert "looks like ClickHouse. Correct the program" in refusal(ASK, server, ("localhost:*",)).splitlines()[1]


def test_a_proxy_is_not_recommended_as_a_source(listen, monkeypatch):
    server = listen()
    name = "{}:{}".format(*server.getsockname())
    monkeypatch.setenv("http_proxy", f"http://{name}")
    assert f"--source {name}=refuse\n" in refusal(ASK, server)


def test_a_closed_port_must_be_named_too():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(Refused, match=str(closed.getsockname()[1])):
            run(ASK, socket.AF_INET, closed.getsockname(), sources=())


def test_with_refuse_the_run_goes_on_without_the_service(listen):
    server = listen()
    seen = run(ASK, socket.AF_INET, server.getsockname(), sources=(f"{server.getsockname()[1]}=refuse",))
    assert (seen.output, seen.traffic.services, is_reached(server)) == ("refused", {}, False)


def test_tcp_fast_open_is_unavailable(listen):
    server = listen()
    code = f"""
for send, arguments in ((socket.socket().sendto, [b"x"]), (socket.socket().sendmsg, [[b"x"], []])):
    try: send(*arguments, socket.MSG_FASTOPEN, {server.getsockname()})
    except OSError as error: print(error.errno)
"""
    assert (output(code).split(), is_reached(server)) == ([str(errno.EOPNOTSUPP)] * 2, False)


@pytest.mark.parametrize("method", ["read", "connect_to"])
@pytest.mark.parametrize("error", [errno.EACCES, errno.EIO])
def test_an_error_of_the_monitor_lets_no_connection_through(listen, monkeypatch, method, error):
    def fail(*arguments):
        raise OSError(error, "injected")

    monkeypatch.setattr(seccomp.Call, method, fail)
    with pytest.raises(Refused, match="Add --unwatched"):
        run("assert ask('GET a') == 'refused'", socket.AF_INET, listen().getsockname())


def test_a_run_without_a_route_reaches_only_its_cluster(listen):
    own, other = listen(), listen()
    code = f"import socket; [socket.socket().connect_ex(to) for to in {[own.getsockname(), other.getsockname()]}]"
    with closing(SharingMonitor()) as monitor:
        variables = {"CLICKHOUSE_URL": "http://{}:{}".format(*own.getsockname())}
        Program([sys.executable, "-S", "-c", code], variables, 60, launcher=Launcher(monitor)).run()
    assert (is_reached(own), is_reached(other)) == (True, False)


def test_another_server_on_the_clusters_port_or_another_runs_cluster_needs_a_name(listen):
    own, other, asked = listen(), listen(), []
    namesake = listen(("127.0.0.2", own.getsockname()[1]))
    addresses = [namesake.getsockname(), other.getsockname()]
    command = [sys.executable, "-S", "-c", f"import socket; [socket.socket().connect_ex(to) for to in {addresses}]"]
    with closing(SharingMonitor()) as monitor, monitor.routed(Origin("other", "", [addresses[1][1]]), lambda _: None):
        variables = {"CLICKHOUSE_URL": "http://{}:{}".format(*own.getsockname())}
        Program(command, variables, 60, launcher=Launcher(monitor), route=asked.append).run()
    assert [choice.looks_like_clickhouse(address) for address in asked] == [False, True]
    assert (is_reached(namesake), is_reached(other)) == (False, False)


SENDS = {
    "sendto": "client.sendto(b'abc', address)",
    "sendmsg": "client.sendmsg([b'a', b'bc'], [], 0, address)",
    "connect": "client.connect(address) or min(client.send(b'abc') for _ in range(1000))",
    "connect in Docker": "client.connect(address) or client.send(b'abc')",
}


def watched_output(code, sources=()):
    with closing(SharingMonitor(None, NamedServices(sources).allows)) as monitor:
        command = [sys.executable, "-S", "-c", f"import os, socket\n{code}"]
        return Program(command, {}, 60, launcher=Launcher(monitor)).run().output


@pytest.mark.parametrize("suffix", [None, "=refuse", "=off"])
@pytest.mark.parametrize("call", SENDS)
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_UNIX])
def test_a_datagram_reaches_only_a_named_address(tmp_path, monkeypatch, family, call, suffix):
    monkeypatch.chdir(tmp_path)
    if call == "connect in Docker":
        monkeypatch.setattr(seccomp, "_PIDFD_GETFD", -1)
    send = SENDS[call].replace("1000", "1") if suffix == "=off" else SENDS[call]
    with socket.socket(family, socket.SOCK_DGRAM) as server:
        server.bind("metrics" if family == socket.AF_UNIX else ("127.0.0.1", 0))
        address = server.getsockname()
        name = tmp_path / address if family == socket.AF_UNIX else address[1]
        code = f"client, address = socket.socket({family:d}, socket.SOCK_DGRAM), {address!r}; print({send})"
        assert watched_output(code, [f"{name}{suffix}"] if suffix else []) == "3"
        assert is_reached(server) == (suffix == "=off")


@pytest.mark.skipif(not shutil.which("node"), reason="needs Node.js")
def test_node_sends_no_datagram():
    with socket.socket(type=socket.SOCK_DGRAM) as server, closing(SharingMonitor()) as monitor:
        server.bind(("127.0.0.1", 0))
        send = f"s.send('abc', {server.getsockname()[1]}, '127.0.0.1', (e, n) => {{ console.log(e, n); s.close() }})"
        command = ["node", "-e", f"const s = require('dgram').createSocket('udp4'); {send}"]
        exit = Program(command, {}, 60, launcher=Launcher(monitor)).run()
        assert (exit.output, is_reached(server)) == ("null 3", False)


def test_the_processes_of_a_run_exchange_datagrams_and_resolve_names():
    code = """
server, client = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 0)); server.settimeout(30); client.settimeout(30)
client.sendto(b"a", ("localhost", server.getsockname()[1]))
server.sendto(b"b", server.recvfrom(1)[1])
print(client.recv(1), "127.0.0.1" in [entry[4][0] for entry in socket.getaddrinfo("localhost", 80)])
"""
    assert watched_output(code) == "b'b' True"


def test_a_name_server_gets_datagrams(monkeypatch):
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        monkeypatch.setattr(sharing, "_DNS_PORT", server.getsockname()[1])
        watched_output(f"socket.socket(type=socket.SOCK_DGRAM).sendto(b'x', {server.getsockname()})")
        assert is_reached(server)


@pytest.mark.parametrize(
    ("family", "address"), [("AF_INET", "('127.0.0.1', 0)"), ("AF_INET", "('', 0)"), ("AF_UNIX", "'own.sock'")]
)
def test_a_listener_of_another_process_of_the_run_needs_no_name(tmp_path, monkeypatch, family, address):
    monkeypatch.chdir(tmp_path)
    code = f"""
own = socket.socket(socket.{family}); own.bind({address}); name = own.getsockname()
assert socket.socket(own.family).connect_ex(name)  # it polls before the server listens
own.listen()
if os.fork():
    own.close(); client = socket.socket(socket.{family}); client.connect(name); print(client.recv(2).decode())
else:
    own.accept()[0].send(b"hi")
"""
    assert output(code) == "hi"


def test_a_listener_of_the_program_does_not_open_its_port_on_another_address(listen):
    refusal(f"own = socket.create_server(('127.0.0.2', address[1])); {ASK}", listen())


def test_a_socket_that_does_not_exist_needs_no_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    code = (
        "print([socket.socket(socket.AF_UNIX).connect_ex(name) for name in ('none.sock', '\\0' + str(os.getpid()))])"
    )
    assert output(code) == str([errno.ENOENT, errno.ECONNREFUSED])


def test_a_system_that_cannot_watch_runs_nothing(verify, monkeypatch, tmp_path):
    def refuse():
        raise OSError(errno.ENOSYS, "no listeners here")

    monkeypatch.setattr(sharing, "filter_this_thread", refuse)
    result = verify("", ["touch", tmp_path / "ran"])
    assert (result.exit_code, (tmp_path / "ran").exists()) == (2, False)
    assert "no listeners here" in result.stderr
    assert "add --unwatched" in result.stderr


# --- whole verifications --------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("actor", ["The program", "--setup"])
def test_an_env_file_cannot_lead_to_another_clickhouse(tmp_path, actor):
    program = """
os.environ.update(line.strip().split("=", 1) for line in open(".env"))
sql("TRUNCATE TABLE events")
retry(BATCHES[0])
"""
    (tmp_path / "schema.sql").write_text(TABLE)
    with ThrowawayCluster(schema=tmp_path / "schema.sql") as other:
        other.sql("INSERT INTO events (id) SELECT number FROM numbers(1000)")
        (tmp_path / ".env").write_text(f"CLICKHOUSE_URL={other.url}")
        command = [sys.executable, "-c", PRELUDE + program]
        setup = shlex.join(command) if actor == "--setup" else ""
        with pytest.raises(
            BadOptions, match=f"{actor} tried to connect to 127.0.0.1:{other.port}, .*\n.*let no .env"
        ):
            run_verify(command, tmp_path / "schema.sql", workdir=tmp_path, setup=setup)
        assert other.sql("SELECT count() FROM events") == [(1000,)]


@pytest.mark.slow
def test_a_server_of_against_is_reached_only_through_the_proxy(verify):
    with ThrowawayCluster(1) as real:
        program = f"os.environ['CLICKHOUSE_URL'] = {real.url!r}; sql('CREATE DATABASE direct')"
        result = verify(f"--against {real.url}?native_port={real.native_port}", program)
        assert (result.exit_code, f"connect to 127.0.0.1:{real.port}," in result.stderr) == (2, True)
        assert real.sql("SELECT name FROM system.databases WHERE name = 'direct'") == []
        assert real.sql("SHOW TABLES") == []


@pytest.mark.slow
def test_a_program_that_needs_sudo_is_told_of_unwatched(verify):
    result = verify("", """sys.exit('sudo: The "no new privileges" flag is set')""")
    assert "add --unwatched" in failures(result)[0]["cause"]["remedy"]


AFTER_A_FAULT = """
import socket
{}
for batch in BATCHES[:2]:
    while insert(batch): {}
"""
CONNECT = "socket.socket().connect_ex(('127.0.0.1', int(os.environ['OTHER_PORT'])))"
TIMER = "import signal; signal.setitimer(signal.ITIMER_REAL, 600, 600)"
WARM = "import library; is_warm = library.PID != os.getpid()"
# A process without the run's variables and output.
CHILD = f"subprocess.run([sys.executable, '-c', {'import os, socket; ' + CONNECT!r}], env=own, capture_output=True)"
OWN_VARIABLES = "import subprocess; own = {'OTHER_PORT': os.environ['OTHER_PORT']}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "start", "action"),
    [
        ("--jobs 1 --cold", "", CONNECT),
        ("--cold", "", CONNECT),
        ("--cold", TIMER, CONNECT),
        ("", WARM, f"is_warm and {CONNECT}"),
        ("--jobs 1", f"{WARM}; {OWN_VARIABLES}", f"is_warm and {CHILD}"),
    ],
    ids=["serial", "concurrent", "timer", "warm", "child of a warm start"],
)
def test_an_address_that_is_used_only_after_a_fault(verify, listen, tmp_path, monkeypatch, options, start, action):
    monkeypatch.setattr(shortcuts, "_FEWEST_CELLS", 0)
    monkeypatch.setattr(shortcuts, "_LEAST_SAVED_SECONDS", -60)
    monkeypatch.setattr(starts, "_FEWEST_MODULES", 1)
    (libraries := tmp_path / "site-packages").mkdir()
    (libraries / "library.py").write_text("import os; PID = os.getpid()")
    monkeypatch.setenv("PYTHONPATH", str(libraries), prepend=":")
    server = listen()
    monkeypatch.setenv("OTHER_PORT", str(port := server.getsockname()[1]))
    result = verify(f"--faults lost-request {options}", AFTER_A_FAULT.format(start, action))
    assert (result.exit_code, is_reached(server)) == (2, False)
    assert f"--source 127.0.0.1:{port}\n" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("option", ["--setup", "--teardown", "--more-input", "--driver", "--second-copy"])
def test_a_command_reaches_only_what_is_named_even_if_it_ignores_the_error(verify, listen, monkeypatch, option):
    server = listen()
    monkeypatch.setenv("OTHER_PORT", str(port := server.getsockname()[1]))
    with open("command", "w") as script:
        script.write(shlex.join([sys.executable, "-c", f"import os, socket; {CONNECT}"]))
    program = "retry(BATCHES[0]); retry(BATCHES[1])" + ("; time.sleep(600)" if option == "--driver" else "")
    faults = "second-copy" if option == "--second-copy" else "lost-request"
    result = verify(f"--faults {faults} {option} sh<command", program)
    assert (result.exit_code, is_reached(server)) == (2, False)
    assert f"--source 127.0.0.1:{port}\n" in result.stderr


@pytest.mark.slow
def test_telemetry_that_is_refused_is_no_source_and_neither_is_what_only_setup_uses(verify, listen, monkeypatch):
    telemetry, other = listen(), listen()
    monkeypatch.setenv("OTHER_PORT", str(telemetry.getsockname()[1]))
    monkeypatch.setenv("SETUP", f"import socket; socket.create_connection({other.getsockname()})")
    with open("setup", "w") as script:
        script.write(f'exec {sys.executable} -c "$SETUP"')
    options = "--schedule lost-request@insert:1 --source $OTHER_PORT=refuse --setup sh<setup"
    options += f" --source {other.getsockname()[1]}"
    result = verify(options, f"import socket; {CONNECT}; retry(EVENTS)")
    assert (finding(result), is_reached(telemetry), is_reached(other)) == (PASSED, False, True)
    assert [each["reason"] for each in json.loads(result.stdout)["services"]] == ["--source refuses its connections"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", ("inconclusive", "unwatched")),
        ("--accept unwatched", PASSED),
        ("--accept unwatched --source 1", ("inconclusive", "unfaulted-source")),
    ],
)
def test_unwatched_is_a_gap(verify, options, expected):
    result = verify(f"--schedule lost-request@insert:1 --unwatched {options}", "retry(EVENTS)")
    assert (finding(result), json.loads(result.stdout)["why_unwatched"]) == (expected, "--unwatched was given")
