"""When a process or a disk fails, commands name the cause and the next step."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss

from clickhouse_sim.cli.main import main
from clickhouse_sim.cluster import process_runtime
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from tests.support.chsim import Chsim
from tests.support.http_cluster import wait_until

pytestmark = pytest.mark.slow

ENDLESS = "SELECT count() FROM numbers(1000000000000) WHERE sipHash64(number) = 1"


@pytest.fixture
def small_disk(tmp_path):
    folder = tmp_path / "small"
    folder.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", folder], check=False).returncode:
        pytest.skip("cannot mount a tmpfs")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.fixture
def up():
    """Return the function that starts a cluster of one replica."""
    started = []

    def start(folder, **environment):
        started.append(Chsim(folder, **environment))
        started[-1].records("up", "--replicas", "1")
        return started[-1], Cluster(ClusterFolder(folder))

    yield start
    for chsim in started:
        chsim.run("down")


def fill(disk):
    with pytest.raises(OSError, match="No space"):
        (disk / "filler").write_bytes(bytes(2**23))


def test_a_replica_that_dies_under_a_query(up, tmp_path):
    chsim, cluster = up(tmp_path)
    command = [sys.executable, "-m", "clickhouse_sim", "sql", ENDLESS, "--dir", tmp_path]
    with ThreadPoolExecutor() as threads:
        client = threads.submit(subprocess.run, command, capture_output=True, text=True, timeout=120)
        wait_until(lambda: chsim.sql("SELECT 1 FROM system.processes WHERE query LIKE 'SELECT count() FROM num%'"))
        address = cluster.member("r1").endpoint
        cluster.kill("r1")
    assert (client.result().returncode, client.result().stderr) == (
        69,
        f"Error: Replica r1 at {address} has stopped or crashed: see `chsim logs r1`, and start it with "
        "`chsim start r1` (NETWORK_ERROR)\n",
    )


def test_a_frozen_engine(up, tmp_path):
    chsim, cluster = up(tmp_path)
    chsim.sql("SELECT 1")
    (engine,) = psutil.Process(cluster.member("r1").pid).children()
    engine.suspend()
    status = chsim.run("status")
    assert '"state": "cannot run queries"' in status.stdout
    assert f"kill -9 {engine.pid}" in status.stderr
    assert f"The SQL engine (pid {engine.pid}) was frozen" in chsim.run("sql", "SELECT 2").stderr
    assert chsim.sql("SELECT 2 AS n") == [{"n": 2}]
    assert [row["state"] for row in chsim.records("status")] == ["serves", "serves"]


def test_a_full_tmpdir(small_disk, up, tmp_path):
    chsim, _ = up(tmp_path / "cluster", TMPDIR=str(small_disk))
    chsim.sql("CREATE TABLE t (s String) ENGINE = MergeTree ORDER BY s")
    chsim.sql("INSERT INTO t SELECT randomString(1000) FROM numbers(10000)")
    message = f"The SQL engine has run out of space in TMPDIR ({small_disk}). Free some space"
    assert message in chsim.run("sql", "SELECT max(s) FROM t").stderr
    insert = [sys.executable, "-m", "clickhouse_sim", "insert", "--dir", tmp_path / "cluster"]
    for options in (["t", "-", "--input-format", "parquet"], ["u", "-", "--input-format", "csv", "--create"]):
        environment = {**os.environ, "TMPDIR": str(small_disk)}
        done = subprocess.run(
            [*insert, *options], input=bytes(2**23), env=environment, capture_output=True, check=False
        )
        assert f"has run out of space in TMPDIR ({small_disk})" in done.stderr.decode()
    fill(small_disk)
    assert f"r1 cannot run queries. {message}" in chsim.run("status").stderr


def test_a_coordinator_on_a_full_disk(small_disk, up):
    chsim, cluster = up(small_disk / "cluster")
    client = KazooClient(cluster.coordinator_address())
    client.start()
    try:
        fill(small_disk)
        with pytest.raises(ConnectionLoss):
            client.create("/large", bytes(100_000))
    finally:
        client.stop()
        client.close()
    wait_until(lambda: cluster.running_members() == ["r1"])
    message = f"stopped because the disk of {small_disk}/cluster/coordinator was full: free some space"
    assert message in chsim.run("status").stderr
    assert message in chsim.run("znodes", "ls", "/").stderr
    (small_disk / "filler").unlink()
    chsim.records("start", "coordinator")
    chsim.records("kill", "coordinator")
    assert message not in chsim.run("status").stderr


def test_an_interrupted_down_names_what_it_left_running(up, tmp_path, monkeypatch, capsys):
    def stop_only_replicas(folder, members):
        if "coordinator" in members:
            raise KeyboardInterrupt
        return stop(folder, members)

    up(tmp_path)
    stop = process_runtime.stop_processes
    monkeypatch.setattr(process_runtime, "stop_processes", stop_only_replicas)
    assert main(["down", "--dir", str(tmp_path)], standalone_mode=False) == 130
    assert "Still running or stopping: coordinator. Repeat the command" in capsys.readouterr().err
