"""Every command other than `verify` works without what only Linux has, and with few open files."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from urllib.request import urlopen

import clickhouse_driver
import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

PYTHONPATH = f"{ROOT / 'tests/support/not_linux'}{os.pathsep}{ROOT}"

PYTEST_FILE = """
import sys

def test_replication(chsim_cluster):
    assert sys.platform == "darwin"
    chsim_cluster.sql("CREATE TABLE t ON CLUSTER default (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id")
    chsim_cluster.sql("INSERT INTO t VALUES (1)")
    chsim_cluster.wait_until_synced()
    assert chsim_cluster.sql("SELECT id FROM t", replica="r2") == [(1,)]
"""


class Machine:
    """Runs each command as a process that, like its children, first imports not_linux/sitecustomize.py."""

    def __init__(self, folder):
        self.folder = folder

    def python(self, *arguments, status=0):
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.folder,
            env={
                **os.environ,
                "PYTHONPATH": PYTHONPATH,
                "CHSIM_DIR": str(self.folder / "cluster"),
                "NOT_LINUX_PIDS": str(self.folder / "pids"),
            },
            capture_output=True,
            text=True,
            timeout=200,
        )
        assert (done.returncode, "Traceback" in done.stderr) == (status, False), done.stdout + done.stderr
        return done.stderr if status else done.stdout

    def chsim(self, *arguments, status=0):
        return self.python("-m", "clickhouse_sim", *arguments, status=status)

    def last_value(self, sql, replica="r1"):
        return self.chsim("sql", "--format", "tsv", "--replica", replica, sql).splitlines()[-1]

    @contextmanager
    def cluster(self):
        try:
            self.chsim("up", "--replicas", "2", "--session-timeout", "3")
            yield
        finally:
            self.chsim("down")
        for log in self.folder.glob("cluster/logs/*.log"):
            assert "Traceback" not in log.read_text()
            assert "open files" not in log.read_text()


def test_the_commands_and_endpoints_of_a_cluster(tmp_path):
    machine = Machine(tmp_path)
    with machine.cluster():
        machine.chsim("insert", "--create", "events", str(ROOT / "examples/events.csv"))
        for command in ("pause", "resume", "kill", "start"):
            machine.chsim(command, "r2")
        assert machine.last_value("SYSTEM SYNC REPLICA events; SELECT uniqExact(*) FROM events", "r2") == "4"
        members = [json.loads(line) for line in machine.chsim("status").splitlines()]
        assert [member["state"] for member in members] == ["serves"] * 3
        assert all((tmp_path / "pids" / str(member["pid"])).exists() for member in members)
        for command in ("queue", "log", "parts", "check", "why"):
            machine.chsim(command)
        assert "/clickhouse" in machine.chsim("znodes", "ls", "/")

        addresses = json.loads((tmp_path / "cluster/r2/ready.json").read_text())["addresses"]
        with urlopen(f"{addresses['http']}/?query=SELECT+count()+FROM+events") as response:
            assert response.read() == b"4\n"
        with clickhouse_driver.Client.from_url(f"clickhouse://{addresses['native']}") as client:
            assert client.execute("SELECT count() FROM events") == [(4,)]
            assert len(client.execute("SELECT repeat('x', 1000) FROM numbers(20000)")) == 20000


def test_hundreds_of_parts_with_256_open_files(tmp_path):
    machine = Machine(tmp_path)
    tables = {"a": "ReplicatedMergeTree", "b": "ReplicatedReplacingMergeTree", "c": "MergeTree"}
    script = [
        f"CREATE TABLE {name} (id UInt32, n UInt32) ENGINE = {engine} PARTITION BY id ORDER BY id; "
        f"INSERT INTO {name} SELECT number, 1 FROM numbers(300) SETTINGS max_partitions_per_insert_block = 0"
        for name, engine in tables.items()
    ]
    rows = " UNION ALL ".join(f"(SELECT n FROM {name} ORDER BY id LIMIT 1000)" for name in ("a", "b FINAL", "c"))
    with machine.cluster():
        machine.chsim("sql", "; ".join(script))
        assert machine.last_value(f"SELECT sum(n) FROM ({rows})") == "900"
        assert machine.last_value("SYSTEM SYNC REPLICA a; SELECT sum(n) FROM a", "r2") == "300"
        assert len(machine.chsim("parts", "a").splitlines()) == 600


def test_the_simulator(tmp_path):
    machine = Machine(tmp_path)
    machine.chsim("play", "race", "--record", "race.html")
    machine.chsim("simulate", "--seeds", "1..2", "--jobs", "2")


def test_the_pytest_fixture(tmp_path):
    (tmp_path / "test_user.py").write_text(PYTEST_FILE)
    assert "1 passed" in Machine(tmp_path).python("-m", "pytest", "test_user.py")


def test_verify_refuses(tmp_path):
    message = Machine(tmp_path).chsim("verify", "--", "touch", "started", status=2)
    assert "chsim verify needs Linux" in message
    assert "Run it in a Linux container" in message
    assert not (tmp_path / "started").exists()
