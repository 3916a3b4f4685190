"""The network between processes: who is connected to whom, and what a cut does to open connections and new ones."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest

from clickhouse_sim.cluster.network_process import Network, listening
from clickhouse_sim.cluster.settings import Settings
from coordinator.api import CoordinatorUnreachable
from coordinator.clients.kazoo_client import KazooCoordinator
from coordinator.service.server import CoordinatorServer

pytestmark = pytest.mark.real_time

OK = b"HTTP/1.1 200 connected\r\n\r\n"


@dataclass
class Echo:
    """A member that answers what it hears, in capitals."""

    heard: bytearray = field(default_factory=bytearray)
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):  # whoever goes with an answer unread resets the connection
            while data := await reader.read(100_000):
                self.heard += data
                writer.write(data.upper())
        self.ended.set()
        writer.close()


@dataclass
class World:
    network: Network
    proxy: str
    coordinator: str
    echo: Echo

    async def ask(self, request: str) -> tuple[bytes, asyncio.StreamReader, asyncio.StreamWriter]:
        """The head of r1's proxy's answer, and the connection."""
        host, _, port = self.proxy.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(f"{request}\r\n\r\n".encode())
        return await reader.readuntil(b"\r\n\r\n"), reader, writer


@pytest.fixture
async def world() -> World:
    echo = Echo()
    coordinator = await listening(echo.serve)
    network = Network(Settings(2, 6.0, 0, zookeeper=f"{coordinator}/chroot", zookeeper_servers=1), [])
    return World(network, await listening(partial(network.connect, "r1")), coordinator, echo)


async def test_everything_passes_in_both_directions(world: World) -> None:
    answer, reader, writer = await world.ask(f"CONNECT {world.coordinator} HTTP/1.1")
    assert answer == OK
    sent = b"abcdefgh" * 200_000
    writer.write(sent)
    assert await reader.readexactly(len(sent)) == sent.upper()
    writer.close()
    await world.echo.ended.wait()


async def test_replicas_are_known_by_name(world: World) -> None:
    port = world.coordinator.rpartition(":")[2]
    answer, _, _ = await world.ask(f"CONNECT r2:{port} HTTP/1.1")
    assert answer == OK


async def test_an_open_connection_starves_and_recovers(world: World) -> None:
    _, reader, writer = await world.ask(f"CONNECT {world.coordinator} HTTP/1.1")
    writer.write(b"one")
    assert await reader.readexactly(3) == b"ONE"
    world.network.cut([("r1", "zk1")])
    writer.write(b"two")
    refused, _, _ = await world.ask(f"CONNECT {world.coordinator} HTTP/1.1")  # and that takes its while
    assert refused.startswith(b"HTTP/1.1 503 r1 is partitioned from zk1\r\n")
    await _idle()
    assert world.echo.heard == b"one"
    world.network.cut([("r1", "r2")])
    assert await reader.readexactly(3) == b"TWO"


async def test_who_goes_is_not_missed_before_the_link_is_mended(world: World) -> None:
    _, _, writer = await world.ask(f"CONNECT {world.coordinator} HTTP/1.1")
    world.network.cut([("r1", "zk1")])
    writer.close()
    await _idle()
    assert not world.echo.ended.is_set()
    world.network.cut([])
    await world.echo.ended.wait()


async def test_an_answer_starves_as_well(world: World) -> None:
    _, reader, writer = await world.ask(f"CONNECT {world.coordinator} HTTP/1.1")
    writer.write(b"one")
    while not world.echo.heard:
        await asyncio.sleep(0)
    world.network.cut([("r1", "zk1")])
    answer = asyncio.create_task(reader.readexactly(3))
    await _idle()
    assert not answer.done()
    world.network.cut([])
    assert await answer == b"ONE"


@pytest.mark.parametrize(
    ("request_line", "status"),
    [
        ("CONNECT 127.0.0.1:1 HTTP/1.1", b"403 "),
        ("CONNECT example.org:443 HTTP/1.1", b"403 "),
        ("CONNECT r2:1 HTTP/1.1", b"502 "),
        ("CONNECT r2:port HTTP/1.1", b"400 "),
        ("CONNECT r2 HTTP/1.1", b"400 "),
        ("GET r2:1 HTTP/1.1", b"405 "),
        ("hello", b"400 "),
        ("x" * 100_000, b"400 "),
    ],
)
async def test_it_connects_members_and_nobody_else(world: World, request_line: str, status: bytes) -> None:
    answer, _, _ = await world.ask(request_line)
    assert answer.startswith(b"HTTP/1.1 " + status)


async def _idle() -> None:
    """Until whatever can move has moved."""
    for _ in range(100):
        await asyncio.sleep(0.001)


async def test_a_session_goes_by_way_of_it(tmp_path: Path) -> None:
    """The names are the proxy's to resolve."""
    server = CoordinatorServer("127.0.0.1:0", tmp_path / "coordinator", tick_ms=200)
    await server.start()
    named = server.address.replace("127.0.0.1", "localhost")
    network = Network(Settings(1, 6.0, 0, zookeeper=named), [])
    coordinator = KazooCoordinator(named, proxy=await listening(partial(network.connect, "r1")))
    session = await coordinator.connect()
    await session.create("/one")
    network.cut([("r1", "zookeeper")])
    with pytest.raises(CoordinatorUnreachable, match=named):
        await coordinator.connect()
    network.cut([])
    assert await session.exists("/one")
    await session.close()
    await server.stop()
