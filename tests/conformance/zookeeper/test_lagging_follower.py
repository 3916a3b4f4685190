"""A replica on a real ZooKeeper follower whose link to the leader is held."""

import asyncio
import contextlib
import re
from functools import partial

import pytest

from clickhouse_sim.cluster import zookeeper
from clickhouse_sim.cluster.client_ports import free_ports
from coordinator.clients.kazoo_client import KazooCoordinator
from replica.api.commands import InsertStatus, SyncReplica
from replica.api.rows import Scan
from tests.support.cluster import ROOT
from tests.support.real_time_cluster import RealTimeCluster

pytestmark = pytest.mark.real


async def forward(link_open, port, reader, writer):
    async def pump(source, target):
        with contextlib.closing(target):
            while data := await source.read(65536):
                await link_open.wait()
                target.write(data)

    with contextlib.suppress(OSError), contextlib.closing(writer):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pump(reader, far_writer), pump(far_reader, writer))


@pytest.fixture
async def ensemble(tmp_path):
    """Yield the addresses of three servers, and the event that opens the third one's link to the leader."""
    folders, ports = [tmp_path / f"zk{number}" for number in (1, 2, 3)], free_ports(3)
    addresses = [zookeeper.local_address([port]) for port in ports]
    zookeeper.configure(folders, ports, session_timeout=30)
    link_open = asyncio.Event()
    link_open.set()
    async with contextlib.AsyncExitStack() as stack:
        config = folders[2] / "zoo.cfg"
        for port in re.findall(r"server\.[12]=[\d.]+:(\d+)", config.read_text()):
            proxy = await asyncio.start_server(partial(forward, link_open, int(port)), "127.0.0.1")
            stack.callback(proxy.close)
            config.write_text(config.read_text().replace(f":{port}:", f":{proxy.sockets[0].getsockname()[1]}:"))
        for folder, address in zip(folders, addresses, strict=True):
            server = await asyncio.create_subprocess_exec(*zookeeper.server_command(folder))
            stack.push_async_callback(server.wait)
            stack.callback(server.kill)
            if folder != folders[0]:  # the first two elect the leader before the third starts
                await asyncio.to_thread(zookeeper.prepare, address, 120)
        yield addresses, link_open


async def test_sync_replica_waits_for_the_follower(ensemble, tmp_path):
    addresses, link_open = ensemble
    address_of = dict(zip(("r1", "r2", "r3"), addresses, strict=True))
    cluster = RealTimeCluster(tmp_path)
    cluster.coordinator = lambda name: KazooCoordinator(address_of[name])
    observer = await cluster.coordinator("r3").connect()
    try:
        r1, _, r3 = [await cluster.start(name) for name in address_of]
        await cluster.create_table()
        link_open.clear()
        assert (await r1.insert(insert_quorum="2", insert_quorum_parallel=False)).status is InsertStatus.STORED
        assert await observer.children(f"{ROOT}/log") == [], "the follower should be stale"
        asyncio.get_running_loop().call_later(3, link_open.set)
        await r3.server.execute(SyncReplica("default", "t"))
        assert (await r3.server.scan(Scan("default", "t", sequential_consistency=True))).num_rows == 1
    finally:
        link_open.set()
        await observer.close()
        await cluster.close()
