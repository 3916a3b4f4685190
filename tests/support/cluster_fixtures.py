"""The `cluster` fixture: simulated, or on real time if the test is marked so."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from clickhouse_sim.simulation.world.disk_image import DiskImage
from tests.support.cluster import Cluster
from tests.support.image_path import ImagePath
from tests.support.real_time_cluster import RealTimeCluster, ZooKeeperCluster
from tests.support.virtual_time import is_real_time


@pytest.fixture
def service() -> str:
    """The coordinator. A module that defines this fixture with `ANYWHERE` as params also runs on ZooKeeper."""
    return "local"


@pytest.fixture
def machine() -> ImagePath:
    """The root of an empty simulated disk."""
    return ImagePath({"r1": DiskImage()}) / "r1"


@pytest.fixture
async def cluster(service: str, request: pytest.FixtureRequest) -> AsyncIterator[Cluster]:
    if not is_real_time(request.node):
        yield Cluster(asyncio.get_running_loop().tape)
        return
    folder = request.getfixturevalue("tmp_path")
    if service == "zookeeper":
        made = ZooKeeperCluster(folder, await ZooKeeperCluster.new_root(request.getfixturevalue("real_zookeeper")))
    else:
        made = RealTimeCluster(folder)
    yield made
    await made.close()
