"""The inspector on running ClickHouse 18.16 servers and ZooKeeper."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from benchmarks.clickhouse_server import ClickHouseServer, join_in_cluster
from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.zookeeper import ZooKeeper
from tests.support.http_cluster import wait_until
from tests.support.inspected import chsim, records

pytestmark = pytest.mark.real

READER = """
<profiles><reader><readonly>1</readonly></reader></profiles>
<users><reader>
  <password>secret</password><profile>reader</profile><quota>default</quota><networks><ip>127.0.0.1</ip></networks>
</reader></users>
"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("inspected")
    with ExitStack() as stack:
        try:
            address = stack.enter_context(ZooKeeper(folder / "zookeeper")).address
            pair = [ClickHouseServer(name, folder / name, address) for name in ("r1", "r2")]
        except NotInstalled as missing:
            pytest.skip(str(missing))
        join_in_cluster(pair)
        pair[0].configure(READER, "users")
        for server in pair:
            stack.callback(server.kill)
            server.start()
        yield address, *pair


class Table:
    def __init__(self, servers, name, engine="('{path}', '{{replica}}') ORDER BY k"):
        self.address, self.r1, self.r2 = servers
        self.name, self.path = name, f"/clickhouse/tables/{name}"
        create = f"CREATE TABLE {name} (d Date, k UInt64) ENGINE = ReplicatedMergeTree{engine.format(path=self.path)}"
        self.r1.query(create)
        self.r2.query(create)
        wait_until(lambda: self.run("check") == [])

    def insert(self, key, server=None, **settings):
        (server or self.r1).query(f"INSERT INTO {self.name} VALUES ('2018-01-05', {key})", settings)

    def run(self, *command):
        urls = (f"--clickhouse=127.0.0.1:{server.http_port}" for server in (self.r1, self.r2))
        return records(*command, self.name, "--zookeeper", self.address, *urls)

    def from_one_url(self, *command):
        return records(*command, self.name, f"--clickhouse=127.0.0.1:{self.r1.http_port}")

    def expect(self, cause, *, is_r1_running=True):
        for run in (self.run, self.from_one_url) if is_r1_running else (self.run,):
            wait_until(lambda run=run: {each["cause"] for each in run("why", "--replica", "r2")} == {cause})

    def merge(self):
        self.insert(1)
        self.insert(2)
        self.r2.query(f"SYSTEM SYNC REPLICA default.{self.name}")
        self.r1.query(f"OPTIMIZE TABLE {self.name} FINAL", {"replication_alter_partitions_sync": 0})


@contextmanager
def stopped(server):
    server.stop()
    try:
        yield
    finally:
        server.start()


def test_healthy_under_load(servers):
    table = Table(servers, "busy")

    def load():
        for key in range(400):
            table.insert(key, servers[1 + key % 2])
            if key % 100 == 50:
                table.r1.query("ALTER TABLE busy DELETE WHERE k % 7 = 0")

    with ThreadPoolExecutor() as pool:
        loading = pool.submit(load)
        while not loading.done():
            assert table.run("check") == table.from_one_url("check") == []
        loading.result()


def test_a_read_only_user_can_read_only_its_own_server(servers):
    """18.16 forbids table functions with readonly = 1."""
    table = Table(servers, "restricted")
    findings = records("check", table.name, f"--clickhouse=reader:secret@127.0.0.1:{table.r1.http_port}")
    assert {found["severity"] for found in findings} == {"unknown"}
    assert "readonly = 2" in str(findings)


def test_stopped_fetches_and_a_pending_quorum(servers):
    table = Table(servers, "fetches")
    table.r2.query("SYSTEM STOP FETCHES default.fetches")
    with pytest.raises(NotMeasured, match="Unknown status"):
        table.insert(1, insert_quorum=2, insert_quorum_timeout=100)
    table.expect("fetches-stopped")
    wait_until(lambda: {each["kind"] for each in table.run("check")} == {"fetches-stopped", "quorum-pending"})
    assert [each["told_by"] for each in table.run("queue", "--replica", "r2")] == ["replica"]


def test_stopped_merges_in_a_table_with_the_month_syntax(servers):
    table = Table(servers, "months", "('{path}', '{{replica}}', d, k, 8192)")
    table.r2.query("SYSTEM STOP MERGES default.months")
    table.merge()
    table.expect("merges-stopped")
    assert [each["kind"] for each in table.run("check")] == ["merges-stopped"]


def test_failing_mutation(servers):
    table = Table(servers, "mutated")
    table.insert(1)
    table.r1.query("ALTER TABLE mutated DELETE WHERE throwIf(k)")
    table.expect("mutation-failing")


def test_source_does_not_send(servers):
    table = Table(servers, "sends")
    table.r1.query("SYSTEM STOP REPLICATED SENDS default.sends")
    table.insert(1)
    table.expect("source-unreachable")


def test_replica_is_down(servers):
    table = Table(servers, "down")
    with stopped(table.r2):
        table.insert(1)
        table.expect("replica-inactive")


def test_the_only_copy_is_offline_and_then_gone(servers):
    table = Table(servers, "only")
    table.r2.query("SYSTEM STOP REPLICATION QUEUES default.only")
    table.insert(1)
    table.expect("not-started")
    with stopped(table.r1):
        table.expect("part-on-inactive-replica", is_r1_running=False)
    wait_until(lambda: table.r1.query("SELECT active_replicas FROM system.replicas WHERE table = 'only'") == "2")
    table.r1.query("DROP TABLE only")
    table.expect("part-lost")


@pytest.mark.parametrize("form", ["JSONEachRow", "JSONCompact", "CSVWithNames", "TSVWithNamesAndTypes"])
def test_an_export_of_system_zookeeper(servers, form, tmp_path):
    table = Table(servers, f"exported{form}")
    table.r2.query(f"DETACH TABLE {table.name}")
    table.insert(1)
    wait_until(lambda: table.run("queue") == [] and table.run("why", "--replica", "r1") == [])
    paths = [each["path"] for each in records("znodes", table.path, "--depth", 9, "--zookeeper", table.address)]
    queries = (f"SELECT *, materialize(now()) AS now FROM system.zookeeper WHERE path = '{path}'" for path in paths)
    (tmp_path / "x").write_text(table.r1.query(f"{' UNION ALL '.join(queries)} FORMAT {form}"))
    live = records("check", table.name, "--zookeeper", table.address)  # the servers would add that it is detached
    assert records("check", "--snapshot", tmp_path / "x") == live != []


def test_a_local_cluster_on_the_same_zookeeper_shows_the_real_queues(servers, tmp_path):
    table = Table(servers, "shared")
    table.r2.query("SYSTEM STOP FETCHES default.shared")
    table.insert(1)
    table.expect("fetches-stopped")
    try:
        assert chsim("up", "--replicas", 2, "--zookeeper", table.address, "--dir", tmp_path).exit_code == 0
        assert ("r2", "GET_PART") in [
            (each["replica"], each["type"]) for each in records("queue", "shared", "--dir", tmp_path)
        ]
        assert len(records("queue", "shared", "--replica", "r2", "--dir", tmp_path)) == 1
    finally:
        chsim("down", "--dir", tmp_path)
    assert "r2 is active" in chsim("queue", "shared", "--dir", tmp_path).stderr
