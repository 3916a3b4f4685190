"""Clients write between any two requests of a check, and its findings are still true of one moment."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.recheck import changed_znodes
from clickhouse_sim.inspector.sources.source import LiveSource, RecordedSource
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from replica.api.errors import ClickHouseError
from replica.protocol.topology import Topology
from tests.support.cluster import ROOT, _Servers, rows
from tests.support.incidents.site import ModelSite
from tests.support.inspected import Tree, get, merge
from tests.support.one_url import QuickConnection

REQUEST_SECONDS = 0.05  # simulated
STATEMENTS = {
    "inserts": "",
    "merges": "OPTIMIZE TABLE t FINAL SETTINGS alter_sync = 0",
    "mutations": "ALTER TABLE t DELETE WHERE k % 5 = 0",
    "drops": "ALTER TABLE t DROP PARTITION tuple() SETTINGS alter_sync = 0",
}
SHORT_LOG = {
    "min_replicated_logs_to_keep": 1,
    "cleanup_delay_period": 1,
    "max_cleanup_delay_period": 1,
    "cleanup_delay_period_random_add": 0,
}


class SlowSession:
    def __init__(self, session, seconds):
        self._session, self._seconds = session, seconds

    def __getattr__(self, method):
        if method not in ("get", "get_many", "exists", "children"):
            raise AttributeError(method)

        async def request(*arguments):
            await asyncio.sleep(self._seconds)
            return await getattr(self._session, method)(*arguments)

        return request


@dataclass(frozen=True, slots=True)
class SlowZooKeeper(LiveSource):
    site: ModelSite | None = None
    seconds: float = REQUEST_SECONDS

    def read(self, work):
        return self.site.with_session(lambda session: work(SlowSession(session, self.seconds)))


class SlowConnection(QuickConnection):
    def query(self, select, settings=None):
        wait(asyncio.sleep(REQUEST_SECONDS))
        return super().query(select, settings)


def kinds(site, source, stuck_after=300):
    started = site.now()
    snapshot = source.snapshot()
    snapshot.time = started
    return {found.kind for found in Diagnosis(snapshot, stuck_after).findings()}


def source_of(site, how):
    if how == "zookeeper":
        return SlowZooKeeper("simulator", 0, site.reports, site=site)
    return SqlSource([SlowConnection(lambda: _Servers(site.cluster, "r1"))], rate=5000, run=wait)


@asynccontextmanager
async def writing(cluster, statement=""):
    async def write():
        for key in count(10):
            await cluster.replicas["r1"].insert(rows(key))
            if statement and key % 8 == 0:
                with suppress(ClickHouseError):
                    await cluster.sql(statement, "r1")
            await asyncio.sleep(2 * REQUEST_SECONDS)

    task = asyncio.create_task(write())
    yield
    assert task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize("how", ["zookeeper", "one URL"])
@pytest.mark.parametrize("work", STATEMENTS)
async def test_a_stopped_replica_and_a_writer_lose_no_part(cluster, work, how):
    site = ModelSite(cluster)
    cluster.topology = Topology.one_shard(["r1", "r2"])
    await in_greenlet(site.filled)
    await cluster.stop("r2")
    async with writing(cluster, STATEMENTS[work]):
        found = await in_greenlet(lambda: kinds(site, source_of(site, how)))
    assert found - {"server-unreachable"} == {"replica-inactive"}


@pytest.mark.parametrize("how", ["zookeeper", "one URL"])
async def test_a_part_that_was_lost_before_the_check_is_found_under_a_writer(cluster, how):
    site = ModelSite(cluster)
    cluster.topology = Topology.one_shard(["r1", "r2"])
    await in_greenlet(lambda: site.filled(max_replicated_merges_in_queue=0))
    await cluster.stop("r2")
    await in_greenlet(lambda: (site.insert("r1", 3), site.settle(), site.delete_znode("replicas/r1/parts/all_2_2_0")))
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES t", "r1")
    async with writing(cluster):
        assert "part-lost" in await in_greenlet(lambda: kinds(site, source_of(site, how)))


async def test_a_log_that_is_trimmed_during_the_check_has_no_gap(cluster):
    site = ModelSite(cluster)
    await in_greenlet(lambda: site.filled(**SHORT_LOG))
    source = SlowZooKeeper("simulator", 0, site.reports, site=site, seconds=0.3)
    async with writing(cluster):
        assert not {"log-gap", "part-missing"} & await in_greenlet(lambda: kinds(site, source, stuck_after=0))


async def test_a_restart_during_the_check_is_noticed_and_a_set_is_not(cluster):
    """Keeper raises a znode's cversion for either."""
    site = ModelSite(cluster)

    def changed(action):
        def servers():
            action()
            return site.reports()

        return SlowZooKeeper("simulator", 0, servers, site=site).snapshot().changed

    await in_greenlet(site.filled)
    assert await in_greenlet(lambda: changed(lambda: site.set_znode("replicas/r2/is_lost", "0"))) == []
    restarted = await in_greenlet(lambda: changed(lambda: site.sql("r2", "SYSTEM RESTART REPLICA t")))
    assert restarted == [f"{ROOT}/replicas/r2"]


@pytest.mark.parametrize("entry", [get("all_1_1_0"), merge("all_0_0_0", "all_1_1_0", "all_0_1_1")])
@pytest.mark.parametrize(("created", "is_lost"), [(7, True), (8, False)])
def test_an_export_lists_the_stat_of_the_log_before_the_parts(entry, created, is_lost):
    tree = Tree().stop("r2").put("log", pzxid=7).put("log/log-0000000000", entry, czxid=created)
    assert ("part-lost" in {found.kind for found in tree.check()}) == is_lost


@pytest.mark.parametrize("is_marked", [True, False])
def test_a_replica_that_is_marked_as_lost_during_the_check_waits_for_no_part(is_marked):
    """The entries that were trimmed after its znodes were read may have dropped the part."""

    def tree():
        return Tree().stop("r2").queue("r2", get("all_1_1_0")).put("log/log-0000000005", get("all_0_0_0"))

    snapshot, later = tree().snapshot(), tree().put("replicas/r2/is_lost", str(int(is_marked))).snapshot()
    snapshot.changed = changed_znodes(snapshot, RecordedSource("later", later).read, list)
    found = {each.kind for each in Diagnosis(snapshot).findings()}
    assert ("replica-lost" in found, "part-lost" in found) == (is_marked, not is_marked)
