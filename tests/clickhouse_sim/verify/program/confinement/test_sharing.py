"""What two runs of a program must do for their copies to count as sharing something."""

import os
import re
import signal
import socket
import sqlite3
import sys
from contextlib import closing
from string import digits

import psutil
import pytest

from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.launch.program import Program
from tests.clickhouse_sim.verify.program.test_orphans import wait_until


@pytest.fixture
def shared(tmp_path):
    def shared(script, starts=2, environment=None):
        command = script if isinstance(script, list) else ["sh", "-c", script]
        with closing(SharingMonitor(tmp_path)) as monitor:
            for _ in range(starts):
                program = Program(command, environment or {}, 60, folder=tmp_path, launcher=Launcher(monitor))
                program.route = lambda address: b""
                exit = program.run()
                assert exit.status == 0, exit.output
            return monitor.shared().replace(str(tmp_path), ".")

    return shared


def python(code):
    return [sys.executable, "-S", "-c", code]


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ("echo 1 > checkpoint; rm checkpoint", "changes ./checkpoint"),
        ("echo 1 >> log", "changes ./log"),
        ("echo 1 > $$; mv $$ checkpoint", "changes ./checkpoint"),
        ("mkdir lock; rmdir lock", "changes ./lock"),
        ("mkdir -p a/b; cd a/b; (touch ../deep other) & wait", "changes ./a/deep"),
        ("ln -s nowhere lock; rm lock", "changes ./lock"),
        ('cd "$CHSIM_STATE_DIR"; mkdir a; echo 1 > a/b; mv a/b c', ""),
        ('mkdir -p cache; file=$(mktemp -p cache); echo 1 > "$file"; rm "$file"', ""),
        ("echo 1 > /dev/null; echo 2 > /dev/stderr; cat /etc/passwd", ""),
    ],
)
def test_files(shared, script, found):
    assert shared(script) == found


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ("mkdir -p cache/_logs; rm -f cache/_logs/*; touch cache/_logs/$$-debug-0.log", ""),
        ("mkdir -p hsperfdata_etl; rm -f hsperfdata_etl/*; touch hsperfdata_etl/$$", ""),
        ("[ -e target ] || (mkdir -p target/debug; touch target/CACHEDIR.TAG); echo 1 >> target/debug/load.d", ""),
        ("mkdir -p spool; rm -f spool/*; touch spool/$$", "changes ./spool/"),
        ("mkdir -p .cache/etl; echo 1 >> .cache/etl/offset", "changes ./.cache/etl/offset"),
        ("echo 1 >> offset", "changes ./offset"),
        ("echo 1 >> v/offset", "changes ./v/offset"),
    ],
)
def test_only_the_files_of_a_runtime_are_housekeeping(shared, tmp_path, script, found):
    (tmp_path / "v").mkdir()
    for marker in ("CACHEDIR.TAG", "v/CACHEDIR.TAG", "v/pyvenv.cfg"):
        (tmp_path / marker).touch()
    assert shared(script).rstrip(digits) == found


@pytest.mark.parametrize(("flags", "found"), [(os.O_WRONLY | os.O_APPEND, "changes ./log"), (os.O_RDONLY, "")])
def test_openat2_works_and_is_watched(shared, tmp_path, flags, found):
    (tmp_path / "log").touch()
    script = f"""
import ctypes, os, struct
file = ctypes.CDLL(None).syscall(437, -100, b"log", struct.pack("3Q", {flags}, 0, 0), ctypes.c_size_t(24))
os.write(file, b".") if {flags} else os.read(file, 1)
"""
    assert shared(python(script)) == found


@pytest.mark.parametrize(
    ("code", "has_timer"),
    [("setitimer(ITIMER_REAL, 60, 60)", True), ("setitimer(ITIMER_REAL, 60)", False), ("alarm(60)", False)],
)
def test_a_periodic_signal_is_noticed(code, has_timer):
    with closing(SharingMonitor()) as monitor:
        Program(python(f"from signal import *; {code}"), {}, 60, launcher=Launcher(monitor)).run()
        assert monitor.has_timer is has_timer


@pytest.mark.skipif(tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) < (5, 19), reason="needs Linux 5.19")
def test_a_signal_does_not_interrupt_a_call_that_is_being_inspected(shared, tmp_path, monkeypatch):
    def signal_the_caller(monitor, call, started_by):
        if call.name.startswith("rename"):
            os.kill(call.thread, signal.SIGUSR1)
            wait_until(lambda: psutil.Process(call.thread).status() != psutil.STATUS_RUNNING)
        call.resume()

    monkeypatch.setattr(SharingMonitor, "_inspect", signal_the_caller)
    (tmp_path / "new").touch()
    shared(python("import os, signal; signal.signal(signal.SIGUSR1, print); os.replace('new', 'offset')"), starts=1)
    assert (tmp_path / "offset").exists()


@pytest.mark.parametrize(("script", "found"), [("echo 1 > made", "changes ./made"), ("echo 1 > made; rm made", "")])
def test_after_one_run_a_file_counts_only_if_it_remains(shared, script, found):
    assert shared(script, starts=1) == found


@pytest.mark.parametrize(("sql", "found"), [("SELECT * FROM t", ""), ("UPDATE t SET n = n + 1", "changes ./source")])
def test_a_database_file_is_shared_only_if_it_changes(shared, tmp_path, sql, found):
    with closing(sqlite3.connect(tmp_path / "source")) as source:
        source.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (1)")
    assert shared(python(f"import sqlite3; sqlite3.connect('source').executescript({sql!r})")) == found


def test_anonymous_temporary_files_are_private(shared):
    assert shared(python("import tempfile; tempfile.TemporaryFile(dir='.').write(b'1')")) == ""


def test_a_connection_is_shared_unless_it_is_to_the_cluster(shared):
    with socket.create_server(("127.0.0.1", 0)) as service:
        port = service.getsockname()[1]
        connects = python(f"import socket; socket.create_connection(('localhost', {port}))")
        assert shared(connects).startswith(f"connects to port {port} of ")
        assert shared(connects, environment={"CLICKHOUSE_URL": f"http://127.0.0.1:{port}"}) == ""
        assert shared(python(f"import socket; socket.socket(type=2).connect(('127.0.0.1', {port}))")) == ""


def test_a_service_on_a_unix_socket_is_shared(shared, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as service:
        service.bind("service")
        service.listen()
        found = shared(python("import socket; socket.socket(socket.AF_UNIX).connect('service')"))
    assert found == "connects to ./service"


def test_a_fixed_port_is_shared_and_a_free_one_is_not(shared):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    assert shared(python(f"import socket; socket.create_server(('127.0.0.1', {port}))")) == f"listens on port {port}"
    assert shared(python("import socket; socket.create_server(('127.0.0.1', 0))")) == ""
