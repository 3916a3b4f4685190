"""The native ports of a cluster of processes, with a password."""

import shutil
import subprocess

import pytest
from clickhouse_driver import Client
from clickhouse_driver.errors import ServerException

from tests.support.http_cluster import http_cluster

pytestmark = pytest.mark.slow

PASSWORD = "a-password-for-the-native-tests"


@pytest.fixture(scope="module")
def chsim(tmp_path_factory):
    with http_cluster(tmp_path_factory.mktemp("native"), CHSIM_SECRET=PASSWORD) as (started, *_):
        yield started


def addresses(chsim):
    return [row["native"].split(":") for row in chsim.records("status") if row["native"]]


@pytest.mark.parametrize(
    ("user", "password", "code"), [("default", "", 194), ("default", "x", 516), ("u", PASSWORD, 516)]
)
def test_wrong_credentials(chsim, user, password, code):
    with pytest.raises(ServerException) as raised:
        Client(*addresses(chsim)[0], user=user, password=password).execute("SELECT 1")
    assert raised.value.code == code


def test_a_lost_response_is_retried_on_another_replica(chsim):
    first, second = (Client(*each, password=PASSWORD) for each in addresses(chsim))
    with first, second:
        assert (
            len(first.execute("CREATE TABLE t ON CLUSTER c (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k")) == 2
        )
        chsim.records("fault", "lost-response", "--replica", "r1")
        with pytest.raises(EOFError):
            first.execute("INSERT INTO t VALUES", [(1,)])
        assert first.execute("SELECT k FROM t") == [(1,)]
        second.execute("INSERT INTO t VALUES", [(1,)])
        second.execute("SYSTEM SYNC REPLICA t")
        assert second.execute("SELECT k FROM t") == [(1,)]


def test_a_client_reconnects_after_a_restart(chsim):
    host, port = addresses(chsim)[1]
    assert host == "127.0.0.1"
    with Client(host, port, password=PASSWORD) as client:
        client.execute("SELECT 1")
        chsim.records("kill", "r2")
        assert f"native {host}:{port}" in chsim.run("start", "r2", "--no-wait").stderr
        assert client.execute("SELECT hostName()") == [("r2",)]


@pytest.mark.real
@pytest.mark.skipif(not shutil.which("clickhouse-client"), reason="clickhouse-client is not installed")
@pytest.mark.parametrize("option", ["--compression=0", "--compression=1", "--network_compression_method=zstd"])
def test_clickhouse_client(chsim, option):
    host, port = addresses(chsim)[0]

    def run(sql, *options, data="", status=0):
        command = ["clickhouse-client", "--host", host, "--port", port, "--password", PASSWORD, option, *options]
        done = subprocess.run([*command, "--query", sql], input=data, capture_output=True, text=True, timeout=120)
        assert done.returncode == status, done.stderr
        return done.stdout

    path = f"/c/{option}"  # a dropped table keeps its path, and this client cannot parse SYNC
    run(f"CREATE TABLE c (k UInt8, s String DEFAULT 'd') ENGINE = ReplicatedMergeTree('{path}', 'r1') ORDER BY k")
    run("INSERT INTO c VALUES (1, 'a'), (2, 'b')")
    run("INSERT INTO c FORMAT CSV", data="1,a\n2,b\n")
    assert run("SELECT * FROM c ORDER BY k FORMAT CSV") == '1,"a"\n2,"b"\n'
    settings = (
        "--insert_deduplicate=1",
        "--insert_quorum=0",
        "--max_execution_time=90",
        "--totals_auto_threshold=0.4",
    )
    run("INSERT INTO c VALUES (1, 'c'), (2, 'd')", *settings, "--network_zstd_compression_level=2")
    assert run("SELECT k, count() FROM c GROUP BY k WITH TOTALS ORDER BY k") == "1\t2\n2\t2\n\n0\t4\n"
    run("DROP TABLE c", "--readonly=1", status=164)
    run("DROP TABLE c")
    run("SELECT * FROM c", status=60)
