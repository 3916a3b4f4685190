"""A member "does not answer" if it is silent, not if there is much to read."""

import asyncio

import pytest

from clickhouse_sim.cli.actions import status, writable
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.inspector.sources import flight_server
from clickhouse_sim.inspector.sources.session import with_session
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import CoordinatorUnreachable

CREATE = "CREATE TABLE t (id UInt64) ENGINE = ReplicatedMergeTree('/tables/t', '{replica}') ORDER BY id"


class SlowCoordinator:
    """Takes a second for each response, and stops responding after `responses`."""

    def __init__(self, responses):
        self.responses = responses

    async def connect(self):
        return self

    async def exists(self, path):
        self.responses -= 1
        await asyncio.sleep(1 if self.responses >= 0 else 3600)

    async def close(self):
        pass


def read_100_znodes(monkeypatch, responses):
    async def work(session):
        return len([await session.exists("/") for _ in range(100)])

    monkeypatch.setattr(
        "clickhouse_sim.inspector.sources.session.KazooCoordinator", lambda *_, **__: SlowCoordinator(responses)
    )
    monkeypatch.setattr(asyncio, "run", lambda main: run(main, Tape(1)))  # virtual time
    return with_session("coordinator", work, 2, bounded=True)


def test_a_long_read_is_not_a_silent_coordinator(monkeypatch):
    assert read_100_znodes(monkeypatch, responses=1000) == 100


def test_a_coordinator_that_falls_silent_during_the_read(monkeypatch):
    with pytest.raises(CoordinatorUnreachable, match="no response in 2 s"):
        read_100_znodes(monkeypatch, responses=50)


@pytest.fixture
def scan_limits(monkeypatch):
    """Shorten the time limit of `status`, except for a replica's first response. Returns the limits of the scans."""
    limits, connect = {}, flight_server.EndpointClient

    def client(address, seconds, name):
        is_first = address not in limits
        limits[address] = seconds
        return connect(address, 60 if is_first else seconds, name=name)

    monkeypatch.setattr(status, "ANSWER_SECONDS", 0.1)
    monkeypatch.setattr(flight_server, "EndpointClient", client)
    return limits


def test_a_replica_gets_time_for_each_table(served_cluster, scan_limits, monkeypatch):
    monkeypatch.setattr(flight_server, "_SECONDS_PER_TABLE", 20)
    served_cluster.records("sql", CREATE)
    served_cluster.records("sql", CREATE.replace(" t ", " u ").replace("/t'", "/u'"), "--replica", "r1")
    _, r1, r2 = served_cluster.records("status")
    assert (r1["state"], r1["tables"], r1["readonly"]) == ("serves", 2, "")
    assert [scan_limits[each["endpoint"]] for each in (r1, r2)] == [40.1, 20.1]


@pytest.mark.usefixtures("scan_limits")
def test_a_replica_that_only_lacks_its_report_is_not_silent(served_cluster, monkeypatch):
    served_cluster.records("sql", CREATE)
    monkeypatch.setattr(served_cluster.servers["r1"], "scan", lambda *_, **__: asyncio.Event().wait())
    result = served_cluster.chsim("status", "--format", "tsv")
    assert status.SILENT not in result.stdout
    assert "r1 responds but did not report its tables in time" in result.stderr


def test_a_waiting_insert_does_not_call_a_slow_replica_unresponsive(served_cluster, monkeypatch):
    def slow(*_):
        raise flight_server.SlowReport("late")

    monkeypatch.setattr(writable, "system_rows", slow)
    cluster = Cluster(served_cluster.folder)
    assert "r1 is busy or is waiting" in writable._why_it_waits(cluster, *cluster.chosen_replica("r1"))
