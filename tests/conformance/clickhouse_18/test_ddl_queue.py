"""The inspector on the distributed DDL queue of ClickHouse 18.16, and the remedies that the model cannot execute."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest
from kazoo.client import KazooClient

from benchmarks.clickhouse_server import ClickHouseServer
from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.zookeeper import ZooKeeper
from tests.support.http_cluster import wait_until
from tests.support.inspected import chsim, records

pytestmark = pytest.mark.real

QUEUE = "/custom/tasks"


class Cluster:
    def __init__(self, address, folder):
        self.address, self.hosts = address, {}
        for name in ("r1", "r2"):
            server = ClickHouseServer(name, folder / name, address)
            port = re.search(r"<tcp_port>(\d+)", (folder / name / "config.xml").read_text())[1]
            self.hosts[f"127.0.0.1:{port}"] = server
        self.r1, self.r2 = self.hosts.values()
        replicas = "".join(
            f"<replica><host>127.0.0.1</host><port>{each[10:]}</port></replica>" for each in self.hosts
        )
        added = (
            f"<distributed_ddl><path>{QUEUE}</path></distributed_ddl><remote_servers><c><shard>"
            f"<internal_replication>true</internal_replication>{replicas}</shard></c></remote_servers></yandex>"
        )
        for config in folder.glob("r?/config.xml"):
            config.write_text(config.read_text().replace("</yandex>", added))

    def submit(self, statement):
        self.r1.query(statement, {"distributed_ddl_task_timeout": 0})

    def run(self, command, *options):
        return records(command, "--zookeeper", self.address, *options)

    def expect(self, kind, count=1):
        """Return the explanation once it covers `count` tasks."""

        def found():
            everything = self.run("why", "--stuck-after", 1)
            return [
                each
                for each in everything
                if (each["cause"], each["verdict"], len(each["entries"])) == (kind, "stuck", count)
            ]

        wait_until(found)
        (explanation,) = found()
        return explanation

    def expect_healthy(self):
        wait_until(lambda: self.run("why") == [])
        assert chsim("check", "--zookeeper", self.address, "--stuck-after", 0).exit_code == 0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ddl")
    with ExitStack() as stack:
        try:
            found = Cluster(stack.enter_context(ZooKeeper(folder / "zookeeper")).address, folder)
        except NotInstalled as missing:
            pytest.skip(str(missing))
        for server in found.hosts.values():
            stack.callback(server.kill)
            server.start()
        yield found


def test_healthy_queue_with_a_task_that_failed_everywhere(cluster):
    engine = "ReplicatedMergeTree('/tables/t', '{replica}') ORDER BY k"
    cluster.r1.query(f"CREATE TABLE default.t ON CLUSTER c (k UInt64) ENGINE = {engine}")
    cluster.r1.query("INSERT INTO t VALUES (1)")
    cluster.r1.query("ALTER TABLE default.t ON CLUSTER c ADD COLUMN v String")
    cluster.submit("DROP TABLE default.absent ON CLUSTER c")
    cluster.expect_healthy()
    assert (
        "Checked 1 DDL queue, 1 table and 2 replicas: no findings."
        in chsim("check", "--zookeeper", cluster.address).stderr
    )


def test_a_stopped_host_catches_up_when_started(cluster):
    cluster.r2.stop()
    for name in ("a", "b"):
        cluster.submit(f"CREATE TABLE default.{name} ON CLUSTER c (k UInt8) ENGINE = Memory")
    (step,) = cluster.expect("ddl-host-absent", 2)["steps"]
    assert step["action"] == "start"
    cluster.hosts[step["replica"]].start()
    cluster.expect_healthy()
    assert {"a", "b"} <= set(cluster.r2.query("SHOW TABLES").split())


def test_a_drop_that_waits_for_a_query(cluster):
    cluster.r1.query("CREATE TABLE default.busy ON CLUSTER c (k UInt64) ENGINE = MergeTree ORDER BY k")
    cluster.r2.query("INSERT INTO busy SELECT number FROM numbers(600)")

    def read():
        with suppress(NotMeasured):
            cluster.r2.query("SELECT sleep(0.1) FROM busy", {"max_block_size": 1, "preferred_block_size_bytes": 1})

    with ThreadPoolExecutor() as pool:
        pool.submit(read)
        wait_until(lambda: "sleep" in cluster.r2.query("SELECT query FROM system.processes"))
        cluster.submit("DROP TABLE default.busy ON CLUSTER c")
        cluster.submit("CREATE TABLE default.later ON CLUSTER c (k UInt8) ENGINE = Memory")
        found = cluster.expect("ddl-task-running", 2)
        (step,) = found["steps"]
        server = cluster.hosts[step["replica"]]
        assert f"ddl_entry={found['entries'][0]}" in server.query("SELECT query FROM system.processes")
        server.query("KILL QUERY WHERE query LIKE 'SELECT sleep%'")
    cluster.expect_healthy()
    assert {"busy", "later"} & set(cluster.r2.query("SHOW TABLES").split()) == {"later"}


def test_a_task_that_failed_on_one_host_until_it_is_repeated(cluster, tmp_path):
    cluster.r1.query("CREATE DATABASE half")
    create = "CREATE TABLE IF NOT EXISTS half.m ON CLUSTER c (k UInt8) ENGINE = Merge('half', 'hunter2-secret')"
    cluster.submit(create)
    found = cluster.expect("ddl-task-failed")
    assert cluster.hosts[found["replica"]] is cluster.r2
    assert "Database half doesn't exist" in found["explanation"]
    chsim("snapshot", "--zookeeper", cluster.address, "-o", tmp_path / "s")
    assert "hunter2" not in (tmp_path / "s").read_text() + found["explanation"]
    assert [each["cause"] for each in records("why", "--snapshot", tmp_path / "s")] == ["ddl-task-failed"]
    cluster.r2.query("CREATE DATABASE half")
    cluster.submit(create)
    cluster.expect_healthy()


def test_an_undecodable_task_blocks_nothing(cluster):
    with closing(KazooClient(cluster.address)) as client, ExitStack() as stack:
        client.start(60)
        stack.callback(client.stop)
        task = client.create(f"{QUEUE}/query-", b"garbage", sequence=True)
        cluster.r1.query("CREATE TABLE default.after ON CLUSTER c (k UInt8) ENGINE = Memory")
        assert [each["kind"] for each in cluster.run("check")] == ["ddl-task-undecodable"]
        client.delete(task, recursive=True)
