"""An `up` that is killed on its way leaves members behind, and `down` finds all of them."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from clickhouse_sim.cluster import engine
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.container_plan import OUR_IMAGE
from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable
from clickhouse_sim.cluster.folder import NETWORK, ClusterFolder
from clickhouse_sim.cluster.runtime import Condition
from clickhouse_sim.cluster.settings import Backend
from tests.support.chsim import Chsim

pytestmark = pytest.mark.slow


@pytest.fixture(params=[Backend.PROCESS, pytest.param(Backend.DOCKER, marks=pytest.mark.docker)])
def backend(request: pytest.FixtureRequest) -> Backend:
    return Backend(request.param)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(ClusterFolder(tmp_path / "cluster"))
    yield cluster
    if cluster.folder.has_cluster():
        cluster.down()


def started(cluster: Cluster) -> list[str]:
    try:
        return [state.name for state in cluster.status() if state.condition is not Condition.STOPPED]
    except ClusterUnreachable:
        return []


@pytest.mark.sample(3)
@pytest.mark.parametrize("first", ["coordinator", "r1"])
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGINT, signal.SIGTERM])
def test_nothing_is_left(cluster: Cluster, backend: Backend, first: str, how: signal.Signals) -> None:
    chsim = Chsim(cluster.folder.root)
    up = chsim.begin("up", "--backend", backend, "--replicas", "2", "--partitionable")
    while first not in started(cluster):
        assert up.poll() is None, "it was to be interrupted before"
        time.sleep(0.01)
    up.send_signal(how)
    up.wait()
    if how is not signal.SIGKILL:
        assert up.returncode == 130
        assert not cluster.folder.has_cluster()
    else:
        assert chsim.run("down", *(["--volumes"] if backend is Backend.DOCKER else [])).returncode == 0
    assert _left(cluster, backend) == []


def _left(cluster: Cluster, backend: Backend) -> list[str]:
    if backend is Backend.PROCESS:
        commands = subprocess.check_output(["ps", "-Aww", "-o", "args="], text=True).splitlines()
        return [command for command in commands if str(cluster.folder.root) in command]
    label = f"label=chsim.cluster={cluster.folder.project}"
    listed = (("ps", "--all"), ("network", "ls"), ("volume", "ls"))
    return [
        line
        for command in listed
        for line in subprocess.check_output(["docker", *command, "--quiet", "--filter", label], text=True).split()
    ]


@pytest.mark.docker
def test_a_container_of_another_is_named_and_keeps_only_the_network(cluster: Cluster) -> None:
    project = cluster.up(1, backend=Backend.DOCKER).project
    other = engine.connect().containers.run(OUR_IMAGE.name, "300", entrypoint="sleep", network=project, detach=True)
    try:
        with pytest.raises(ClusterError, match=other.name):
            cluster.down(data=True)
        assert len(_left(cluster, Backend.DOCKER)) == 1
    finally:
        other.remove(force=True, v=True)
    cluster.down(data=True)
    assert _left(cluster, Backend.DOCKER) == []


def test_a_network_that_has_ended_is_told(cluster: Cluster) -> None:
    cluster.up(1, partitionable=True)
    os.kill(cluster.folder.process(NETWORK).pid, signal.SIGKILL)
    while cluster.folder.process(NETWORK):
        time.sleep(0.01)
    assert "network proxy has exited" in cluster.network_notes()[0]
    with pytest.raises(ClusterError, match="network proxy has exited"):
        cluster.heal()
