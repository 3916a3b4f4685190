"""What is cut does not pass, between processes as between containers, and nothing acknowledged is lost or doubled."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pyarrow as pa
import pytest

from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.settings import Backend
from clickhouse_sim.inspector.sources.flight_server import system_rows
from replica.api.commands import InsertStatus
from tests.support.real_cluster import REPLICAS, Client, RealCluster, wear

pytestmark = pytest.mark.slow


@pytest.fixture(params=[Backend.PROCESS, pytest.param(Backend.DOCKER, marks=pytest.mark.docker)])
def real(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RealCluster]:
    real = RealCluster(tmp_path / "cluster", request.param)
    yield real
    if real.cluster.folder.has_cluster():
        real.cluster.down(data=request.param is Backend.DOCKER)


def test_a_cut_is_between_two_and_outlives_a_restart(real: RealCluster) -> None:
    """Each link alone: r1 no longer fetches from r2, and gets everything from r3."""
    real.up()
    cluster = real.cluster
    cluster.partition("r1", "r2")
    assert real.chsim.records("sql", "INSERT INTO t VALUES (1)", "--replica", "r2")[0]["status"] == "stored"
    real.until(lambda: real.keys("r1") == real.keys("r3") == [1])
    cluster.partition("r1", "r3")
    cluster.kill("r1")
    cluster.start("r1")
    real.until(lambda: not real.readonly("r1"))  # it still has the coordinator
    real.chsim.records("sql", "INSERT INTO t VALUES (2)", "--replica", "r3")
    real.until(lambda: real.keys("r2") == [1, 2])
    _, address = cluster.chosen_replica("r1")
    real.until(lambda: any(entry["num_tries"] > 0 for entry in system_rows(address, "replication_queue")))
    assert real.keys("r1") == [1]
    notes = real.chsim.run("status").stderr
    assert "Partitioned: r1 and r2." in notes
    assert "Partitioned: r1 and r3." in notes
    cluster.folder.write_cuts([])  # as after a command that was killed half way
    cluster.heal()
    real.until(lambda: real.keys("r1") == [1, 2])


def test_without_a_coordinator_a_replica_reads_and_an_insert_waits(real: RealCluster) -> None:
    real.up()
    real.chsim.records("sql", "INSERT INTO t VALUES (1)", "--replica", "r1")
    real.cluster.partition("coordinator", "r1")
    real.until(lambda: bool(real.readonly("r1")))
    assert real.keys("r1") == [1]
    assert not real.readonly("r2")
    with ThreadPoolExecutor(1) as threads:
        insert = threads.submit(real.chsim.records, "sql", "INSERT INTO t VALUES (2)", "--replica", "r1")
        # Not with `chsim sql`: it replaces this process's stdout, so only one thread may run it.
        block = pa.table({"k": pa.array([3], pa.uint64())})
        _, address = real.cluster.chosen_replica("r2")
        with EndpointClient(address) as r2, r2.insert("default", "t", block.schema) as other:
            assert other.send(block).status is InsertStatus.STORED
        assert not insert.done()
        real.cluster.heal()
        assert insert.result()[0]["status"] == "stored"
    real.require_agreement([1, 2, 3])


def test_a_replica_is_killed_and_another_cut_off(real: RealCluster) -> None:
    real.up()
    cluster = real.cluster

    def misfortunes(client: Client) -> None:
        cluster.kill("r1")
        client.progresses()
        cluster.start("r1")
        cluster.partition("r2")
        real.until(lambda: bool(real.readonly("r2")))
        client.progresses()
        cluster.partition("r1", "r3")
        client.progresses()
        cluster.heal()
        cluster.kill("coordinator")
        cluster.start("coordinator")
        real.until(lambda: not any(real.readonly(replica) for replica in REPLICAS))

    wear(real, misfortunes)
