"""Reading the model through one server: what is queried, and what is reported if a query fails."""

import asyncio
from itertools import count

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import exit_code
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.source import OnlyServersRespond
from clickhouse_sim.inspector.sources.sql.queries import QueryFailed
from clickhouse_sim.inspector.sources.sql.routes import find_routes
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from clickhouse_sim.simulation.world.clock import EPOCH
from tests.support.cluster import _Servers
from tests.support.one_url import QuickConnection, SimulatedConnection

DENIED = "Code: 497. Not enough privileges"


def replicated(name):
    return f"CREATE TABLE {name} (k UInt8) ENGINE = ReplicatedMergeTree('/tables/{name}', '{{replica}}') ORDER BY k"


@pytest.fixture
async def pair(cluster):
    await cluster.start_shards(1, 2)
    await asyncio.sleep(1)
    await cluster.sql(f"{replicated('t')}; {replicated('other')}; INSERT INTO t VALUES (1)")
    await cluster.settled()
    return cluster


class Reading:
    """`before` gets each query, and may raise or change the cluster."""

    def __init__(self, cluster, before=lambda select: None, kind=QuickConnection):
        self.cluster, self.connection = cluster, kind(lambda: _Servers(cluster, "r1"))
        query = self.connection.query
        self.connection.query = lambda select, settings=None: before(select) or query(select, settings)

    async def findings(self, scope=""):
        def read():
            source = SqlSource([self.connection], 5000, run=wait)
            try:
                snapshot = source.snapshot(scope)
            except OnlyServersRespond as error:
                snapshot = error.snapshot
            snapshot.time = EPOCH + self.cluster.world.now()
            return Diagnosis(snapshot, stuck_after=5).root_causes()

        return await in_greenlet(read)


def failing(pattern, error=DENIED):
    def before(select):
        if pattern in select:
            raise QueryFailed(error)

    return before


async def stop_fetches(cluster):
    await cluster.sql("SYSTEM STOP FETCHES t", "r2")
    await cluster.sql("INSERT INTO t VALUES (2)", "r1")
    await asyncio.sleep(30)


async def test_the_other_server_is_read_through_the_first(pair):
    assert await Reading(pair).findings() == []
    await stop_fetches(pair)
    assert [(found.kind, found.replica) for found in await Reading(pair).findings()] == [("fetches-stopped", "r2")]


@pytest.mark.parametrize(
    ("denied", "hint"),
    [
        ("clusterAllReplicas", "REMOTE ON *.*"),
        ("system.clusters", "SELECT ON system.clusters"),
        ("system.zookeeper", "SELECT ON system.zookeeper"),
        ("system.parts)", "SELECT on that system table"),
    ],
)
async def test_a_missing_grant_is_named_and_is_no_all_clear(pair, denied, hint):
    findings = await Reading(pair, failing(denied)).findings()
    assert exit_code(findings) == 3
    assert any(hint in f"{found.evidence} {found.remedy}" for found in findings)


@pytest.mark.parametrize("error", [DENIED, "Code: 999. Connection loss"])
async def test_without_znodes_the_servers_reasons_are_reported_without_steps(pair, error):
    await stop_fetches(pair)
    findings = await Reading(pair, failing("system.zookeeper", error)).findings()
    assert {(found.kind, found.replica, found.steps) for found in findings} == {
        ("fetches-stopped", "r2", ()),
        ("unreadable", "", ()),
    }


async def test_a_server_that_is_down_is_named(pair):
    await pair.stop("r2")
    (found,) = await Reading(pair).findings()
    assert (found.kind, found.replica) == ("replica-inactive", "r2")
    assert any("Cannot query r2" in symptom.evidence for symptom in found.also)


async def test_a_server_that_is_skipped_does_not_seem_empty(cluster):
    await cluster.start_shards(1, 3)
    await asyncio.sleep(1)
    await cluster.sql(f"{replicated('t')}; INSERT INTO t VALUES (1)")
    await asyncio.sleep(60)
    await cluster.stop("r3")

    def kill(select):
        if "system.parts)" in select and "r2" in cluster.world.running:
            wait(cluster.kill("r2"))

    findings = await Reading(cluster, kill).findings()
    items = [item for found in findings for item in (found, *found.also)]
    assert {item.kind for item in items} == {"replica-inactive", "server-unreachable"}
    assert "Cannot query r2: it stopped during the read." in [item.evidence for item in items]


@pytest.mark.parametrize(("restarts", "expected"), [(1, []), (100, ["table-busy"])])
async def test_a_replica_that_restarts_during_the_read_is_read_again(pair, restarts, expected):
    left = iter(range(restarts))

    def restart(select):
        if "system.parts)" in select and next(left, None) is not None:
            wait(pair.sql("SYSTEM RESTART REPLICA t", "r2"))
            wait(pair.settled())

    assert [found.kind for found in await Reading(pair, restart).findings()] == expected


async def test_tables_that_are_created_during_the_check_do_not_keep_it_from_an_answer(pair):
    numbers = count()

    def create(select):
        if "system.parts)" in select:
            wait(pair.sql(replicated(f"new{next(numbers)}"), "r2"))

    assert "table-busy" not in [found.kind for found in await Reading(pair, create).findings()]


@pytest.mark.parametrize(
    "definition",
    [
        "TABLE front AS t ENGINE = Distributed(default, default, t)",
        "MATERIALIZED VIEW front TO t AS SELECT k FROM other",
    ],
)
async def test_a_name_selects_the_table_behind_it(pair, definition):
    await pair.sql(f"CREATE {definition}")
    await stop_fetches(pair)
    assert [(found.kind, found.table) for found in await Reading(pair).findings("front")] == [
        ("fetches-stopped", "default.t")
    ]


@pytest.mark.slow
async def test_a_name_narrows_the_queries(pair):
    await stop_fetches(pair)
    reading = Reading(pair, kind=SimulatedConnection)
    assert [found.kind for found in await reading.findings("default.t")] == ["fetches-stopped"]
    queries = reading.connection.queries
    assert not any("/tables/other" in select for select in queries)
    for table in ("replicas", "replication_queue", "parts", "mutations"):
        assert all("`table` IN (" in select for select in queries if f"system.{table})" in select)


@pytest.mark.slow
async def test_a_server_that_lacks_the_named_table_is_read_whole(pair):
    """If only that table were read, the server would seem to have lost its volume."""
    await pair.sql("DROP TABLE t SYNC", "r2")
    (found,) = await Reading(pair, kind=SimulatedConnection).findings("t")
    assert (found.kind, "volume" in found.evidence) == ("table-missing", False)


@pytest.mark.slow
async def test_an_empty_plain_table_in_its_own_database_is_compared(pair):
    await pair.sql("CREATE DATABASE shop; CREATE TABLE shop.p (k UInt8) ENGINE = MergeTree ORDER BY k")
    await pair.sql("INSERT INTO shop.p VALUES (1)", "r1")
    await asyncio.sleep(30)
    connections = [SimulatedConnection(lambda name=name: _Servers(pair, name)) for name in ("r1", "r2")]
    connections[1].name = "http://r2:8123"
    snapshot = await in_greenlet(SqlSource(connections, 5000, run=wait).snapshot)
    assert [found.kind for found in Diagnosis(snapshot).root_causes()] == ["table-not-replicated"]


class Clusters:
    """The server `a` with these clusters. Each member is host:port, and runs unless its host starts with `gone`."""

    name = "http://balancer"

    def __init__(self, local="a", **clusters):
        self.local, self.clusters = local, {name: members.split() for name, members in clusters.items()}

    def query(self, select, settings=None):
        if "system.clusters" in select:
            return [
                {"cluster": name, "host_name": host, "port": 9000, "is_local": host in (self.local, "localhost")}
                for name, hosts in self.clusters.items()
                for host in hosts
            ]
        if "clusterAllReplicas" not in select:
            return [{"host": "a", "port": 9000}]
        hosts = self.clusters[select.split("'")[1]]
        is_up = [not host.startswith(("gone", "127.")) for host in hosts]
        if not (settings or all(is_up)):
            raise QueryFailed("Code: 279. All connection tries failed")
        return [
            {"server_position": number, "server_host": host.partition(".")[0], "server_port": 9000}
            for number, host in enumerate(hosts, 1)
            if is_up[number - 1]
        ]


@pytest.mark.parametrize(
    ("clusters", "wanted", "read", "unreachable"),
    [
        (Clusters(main="a b gone"), (), ["a", "b"], ["gone"]),
        (Clusters(main="a b", everything="a b c d"), (), ["a", "b", "c", "d"], []),
        (Clusters(main="a b", database="a b.example.com"), (), ["a", "b"], []),
        (Clusters(main="a b", abroad="gone c"), (), ["a", "b"], []),
        (Clusters(main="a b", abroad="c d"), ("abroad",), ["c", "d", "http://balancer"], []),
        (Clusters(local="", default="localhost", main="a b"), (), ["a", "b"], []),
        (Clusters(local="", main="b c"), (), ["b", "c", "http://balancer"], []),
        (Clusters(default="localhost", test_unavailable_shard="localhost 127.0.0.2"), (), ["http://balancer"], []),
    ],
    ids=range(8),
)
def test_each_server_of_its_own_clusters_is_read_once(clusters, wanted, read, unreachable):
    routes, reports = find_routes(clusters, wanted)
    assert [name for route in routes for name in route.names] == read
    assert [report.name for report in reports] == unreachable


def test_an_unknown_cluster_is_refused():
    with pytest.raises(InvalidSource, match=r"has no 'mian'\. It has: main"):
        find_routes(Clusters(main="a b"), ["mian"])
