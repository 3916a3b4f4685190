"""What two starts of a program must do for their copies to count as sharing something."""

import socket
import sqlite3
import sys
from contextlib import closing

import pytest

from clickhouse_sim.verify.run.process.launcher import Launcher
from clickhouse_sim.verify.run.process.program import Program
from clickhouse_sim.verify.run.process.sharing import SharingMonitor


@pytest.fixture
def shared(tmp_path):
    def shared(script, starts=2, environment=None):
        command = script if isinstance(script, list) else ["sh", "-c", script]
        with closing(SharingMonitor()) as monitor:
            for _ in range(starts):
                exit = Program(command, environment or {}, 60, folder=tmp_path, launcher=Launcher(monitor)).run()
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
        ("mkdir -p a/b; cd a/b; (touch ../deep) & wait", "changes ./a/deep"),
        ("ln -s nowhere lock; rm lock", "changes ./lock"),
        ('cd "$CHSIM_STATE_DIR"; mkdir a; echo 1 > a/b; mv a/b c', ""),
        ('mkdir -p cache; file=$(mktemp -p cache); echo 1 > "$file"; rm "$file"', ""),
        ("echo 1 > /dev/null; echo 2 > /dev/stderr; cat /etc/passwd", ""),
    ],
)
def test_files(shared, script, found):
    assert shared(script) == found


def test_one_start_shares_nothing(shared):
    assert shared("echo 1 > checkpoint; echo 2 > checkpoint", starts=1) == ""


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
