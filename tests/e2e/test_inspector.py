"""`chsim why` and `check` on a running local cluster."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle

import pytest

from clickhouse_sim.cli.actions.origin import Origin
from clickhouse_sim.client import flight
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.session import KeptSession
from coordinator.api import CoordinatorUnreachable
from coordinator.clients.kazoo_client import KazooCoordinator
from tests.support.http_cluster import http_cluster, wait_until
from tests.support.inspected import chsim, records

pytestmark = pytest.mark.slow

DISPLAY_NAME = "X-ClickHouse-Server-Display-Name"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("inspected")
    with http_cluster(folder) as (_, r1, r2):
        yield folder, r1, r2


def test_a_healthy_table_under_load_gets_no_finding(cluster):
    folder, r1, r2 = cluster
    table = r1.create()

    def load():
        for number in range(30):
            (r1, r2)[number % 2].sql(f"INSERT INTO {table} VALUES ({number}, '')", async_insert=0)
            if number % 10 == 5:
                r1.sql(f"ALTER TABLE {table} UPDATE s = 'x' WHERE k = {number}")

    with ThreadPoolExecutor() as pool:
        loading, is_done = pool.submit(load), False
        while not is_done:
            is_done = loading.done()
            assert records("check", table, "--dir", folder) == []
        loading.result()


def test_the_printed_remedy_works(cluster):
    folder, r1, r2 = cluster
    table = r1.create()
    why = "why", table, "--zookeeper", Cluster(ClusterFolder(folder)).coordinator_address(), "--clickhouse", r2.url
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    r1.sql(f"INSERT INTO {table} VALUES (1, '')")
    wait_until(lambda: [each["cause"] for each in records(*why)] == ["fetches-stopped"])
    r1.sql(f"SYSTEM STOP REPLICATED SENDS {table}")
    r2.sql(f"SYSTEM STOP REPLICATION QUEUES {table}")
    for step in records(*why)[0]["steps"]:
        {"r1": r1, "r2": r2}[step["replica"]].sql(step["value"])
    wait_until(lambda: records(*why) == [])


def test_a_damaged_only_copy_is_lost(cluster):
    folder, r1, r2 = cluster
    table = r1.create()
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    for key in range(3):
        r1.sql(f"INSERT INTO {table} VALUES ({key}, '')")
    wait_until(lambda: [each["cause"] for each in records("why", table, "--dir", folder)] == ["fetches-stopped"])
    intact, damaged, missing = sorted(folder.glob(f"r1/data/data/*/{table.rpartition('.')[2]}/*/data.parquet"))
    damaged.write_bytes(damaged.read_bytes()[::-1])
    missing.unlink()
    result = chsim("rehearse", table, "--seeds", 1, "--dir", folder)
    r1.sql(f"DROP TABLE {table} SYNC")
    assert result.exit_code == 1
    parts = intact.parent, damaged.parent, missing.parent
    assert [f"part {each.name} on r1 is damaged" in result.stdout for each in parts] == [False, True, True]


def test_a_replica_whose_znodes_are_gone_is_not_healthy(cluster):
    folder, r1, r2 = cluster
    table = r1.create()
    r2.sql(f"DETACH TABLE {table}")
    r1.sql(f"SYSTEM DROP REPLICA 'r2' FROM TABLE {table}")
    r2.sql(f"ATTACH TABLE {table}")
    assert [each["kind"] for each in records("check", table, "--dir", folder)] == ["znodes-missing"]
    assert "/replicas/r2 was not found" in chsim("queue", table, "--dir", folder).stderr


@pytest.fixture
def balancer(cluster):
    """A URL that sends each request to the next server, and limits the request line as nginx does."""
    backends, requests = cycle(cluster[1:]), []

    class Forward(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            response = next(backends).request(body or None, self.command, self.path)
            self.send_response(response.status if len(self.path) < 8000 else 414)
            self.send_header(DISPLAY_NAME, response.headers.get(DISPLAY_NAME, ""))
            self.end_headers()
            self.wfile.write(response.data)

        def do_POST(self):
            self.do_GET()

        def log_message(self, *arguments):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Forward) as server, ThreadPoolExecutor(1) as pool:
        pool.submit(server.serve_forever)
        yield f"127.0.0.1:{server.server_port}", requests
        server.shutdown()


def test_every_command_works_through_a_load_balancer(cluster, balancer, tmp_path):
    (folder, r1, r2), (url, requests) = cluster, balancer
    table = r1.create()
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    r1.sql(f"INSERT INTO {table} VALUES (1, '')", async_insert=0)

    def run(*command):
        return records(*command, "--clickhouse", url)

    wait_until(lambda: [found["kind"] for found in run("check", table)] == ["fetches-stopped"])
    assert run("check", table)[0]["steps"] == records("check", table, "--dir", folder)[0]["steps"]
    assert [(found["cause"], found["replica"]) for found in run("why", table)] == [("fetches-stopped", "r2")]
    assert [(entry["replica"], entry["told_by"]) for entry in run("queue", table)] == [("r2", "replica")]
    assert [entry["type"] for entry in run("log", table)] == ["GET_PART"]
    assert run("znodes", "get", f"/tables/{table}/replicas/r2/log_pointer")[0]["data"] == "1"
    assert "The steps are safe to run" in chsim("rehearse", table, "--seeds", 1, "--clickhouse", url).stdout
    run("snapshot", table, "-o", tmp_path / "s")
    assert [found["kind"] for found in records("check", "--snapshot", tmp_path / "s")] == ["fetches-stopped"]
    assert all("readonly=2&max_execution_time=20" in request for request in requests)
    r2.sql(f"DROP TABLE {table} ON CLUSTER c SYNC")


def counted_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(arguments) or original(*arguments))
    return calls


def test_repeated_reads_reuse_their_connections(cluster, monkeypatch):
    folder, r1, _ = cluster
    table = r1.create()
    sockets = counted_calls(monkeypatch, HttpServer, "connect")
    sessions = counted_calls(monkeypatch, KazooCoordinator, "connect")
    channels = counted_calls(monkeypatch, flight, "connect")
    with closing(KeptSession()) as session:
        by_url, local = (Origin(folder, clickhouse=urls, session=session).source() for urls in [(r1.url,), ()])
        for source in (by_url, by_url, local, local):
            assert len(source.snapshot(table).tables) == 1
        assert (len(sockets), len(sessions)) == (1, 1)
        channels.clear()
        assert len(local.servers()) == 2
        assert len(channels) == 4

        session.run(local.name, lambda kept: kept.close())
        assert local.snapshot(table).tables
        assert len(sessions) == 2
    r1.sql(f"DROP TABLE {table} ON CLUSTER c SYNC")


def test_a_load_balancer_is_not_taken_for_one_server(balancer):
    assert "several servers answer" in HttpServer(balancer[0]).report().error


def test_without_keeper_the_servers_are_still_reported(cluster, monkeypatch):
    _, r1, r2 = cluster
    table = r1.create()
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    r1.sql(f"INSERT INTO {table} VALUES (1, '')", async_insert=0)

    def refuse(*arguments, **options):
        raise CoordinatorUnreachable("no connection")

    def run(command):
        result = chsim(command, table, "--zookeeper", "127.0.0.1:1", "--clickhouse", r2.url)
        assert (result.exit_code, "no connection" in result.stderr) == (69, True)
        return result

    monkeypatch.setattr("clickhouse_sim.inspector.sources.source.with_session", refuse)
    wait_until(lambda: '"kind": "fetches-stopped"' in run("check").stdout)
    assert "without the tables' znodes: " in run("check").stderr
    assert "r2 waits for queue-" in run("why").stderr
    assert '"type": "GET_PART"' in run("queue").stdout
    r2.sql(f"DROP TABLE {table} ON CLUSTER c SYNC")


# This one is last, because r2 stays down.
def test_a_killed_replica_is_reported_before_its_session_expires(cluster):
    folder, r1, _ = cluster
    table = r1.create()
    chsim("kill", "r2", "--dir", folder)
    r1.sql(f"INSERT INTO {table} VALUES (1, '')")
    assert [(each["kind"], each["replica"]) for each in records("check", table, "--dir", folder)] == [
        ("replica-inactive", "r2")
    ]
    assert chsim("queue", table, "--replica", "r2", "--dir", folder).stderr.startswith("Not all replicas are active")
    assert chsim("rehearse", table, "--seeds", 1, "--dir", folder).exit_code == 0  # the disk of r2 is read
