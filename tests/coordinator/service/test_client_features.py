"""Null strings, whoami, multi-read, container nodes and persistent watches, over TCP."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.security import CREATOR_ALL_ACL, make_digest_acl

from coordinator.primitives.acl import Acl, digest_identity
from coordinator.service import server as server_module
from coordinator.service.server import CoordinatorServer
from coordinator.wire.jute import Writer
from tests.support.raw_client import RawClient, create, multi, multi_results, set_data, versioned, watched

pytestmark = pytest.mark.real_time

LOGIN = Writer().int32(0).string("digest").buffer(b"me:pw").finish()
PRIVATE = (Acl(31, digest_identity(b"me:pw")),)
CREATED, DELETED, CHANGED, CHILDREN = 1, 2, 3, 4


@pytest.fixture
async def address(tmp_path: Path) -> AsyncIterator[str]:
    server = CoordinatorServer("127.0.0.1:0", tmp_path, tick_ms=30_000)
    await server.start()
    yield server.address
    await server.stop()


@pytest.fixture
async def client(address: str) -> RawClient:
    return await RawClient.connect(address)


async def test_kazoo_can_use_creator_all_acl(address: str) -> None:
    def run() -> object:
        kazoo = KazooClient(address, auth_data=[("digest", "me:pw")])
        kazoo.start()
        try:
            return kazoo.get_acls(kazoo.create("/a", acl=CREATOR_ALL_ACL))[0]
        finally:
            kazoo.stop()
            kazoo.close()

    assert await asyncio.to_thread(run) == [make_digest_acl("me", "pw", all=True)]


async def test_whoami_omits_the_digest(client: RawClient) -> None:
    await client.call(100, LOGIN)
    reader = (await client.call(107)).reader
    assert reader.items(lambda: (reader.string(), reader.string())) == (("ip", "127.0.0.1"), ("digest", "me"))


async def test_reads_of_a_multi_read_fail_independently(client: RawClient) -> None:
    await client.call(14, multi((1, create("/a", b"x")), (1, create("/a/b", acl=PRIVATE))))
    reply = await client.call(22, multi(*((4, watched(path)) for path in ("/no", "/a/b", "/a")), (8, watched("/a"))))
    assert multi_results(reply.body) == [(-1, -101, -101), (-1, -102, -102), (4, 0, (b"x", False)), (8, 0, ["b"])]
    assert (await client.call(22, multi((2, versioned("/a/b"))))).error == -5


async def test_the_result_of_a_multi_read_is_bounded(client: RawClient) -> None:
    await client.call(1, create("/a", bytes(1_000_000)))
    assert (await client.call(22, multi(*[(4, watched("/a"))] * 17))).error == -8


@pytest.mark.parametrize("restored", [False, True], ids=["addWatch", "setWatches2"])
@pytest.mark.parametrize(
    ("mode", "below"), [(0, [(CHILDREN, "/a")] * 2), (1, [(CREATED, "/a/b"), (DELETED, "/a/b")])]
)
async def test_a_persistent_watch_fires_until_removed(
    client: RawClient, restored: bool, mode: int, below: list[tuple[int, str]]
) -> None:
    if restored:
        lists = (Writer().strings(("/a",) if n == 3 + mode else ()).finish() for n in range(5))
        await client.call(105, bytes(8) + b"".join(lists))
    else:
        await client.call(106, versioned("/a", mode))
    await client.call(3, watched("/a", watch=True))  # neither doubles nor replaces it
    await client.call(1, create("/ab"))
    cycle = multi(
        (1, create("/a")), (5, set_data("/a", b"")), (1, create("/a/b")), (2, versioned("/a/b")), (2, versioned("/a"))
    )
    for request in ((14, cycle), (14, cycle), (18, versioned("/a", 3)), (14, cycle)):
        assert (await client.call(*request)).error == 0
    assert client.events == [(CREATED, "/a"), (CHANGED, "/a"), *below, (DELETED, "/a")] * 2


async def test_persistent_watches_need_read_permission(address: str, client: RawClient) -> None:
    owner = await RawClient.connect(address)
    for each in (client, owner):
        await each.call(106, versioned("/", 1))
    await owner.call(100, LOGIN)
    await owner.call(14, multi((1, create("/a", acl=PRIVATE)), (2, versioned("/a")), (1, create("/a"))))
    await owner.call(1, create("/e", flags=1, acl=PRIVATE))
    await owner.call(-11)
    await client.call(3, watched("/"))
    assert (len(owner.events), client.events) == (4, [(CREATED, "/a")])


@pytest.mark.parametrize("snapshot_every", [1, 1000])
async def test_a_container_survives_restarts_and_is_deleted_after_its_last_child(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, snapshot_every: int
) -> None:
    monkeypatch.setattr(server_module, "CONTAINER_CHECK_TICKS", 1)
    steps = [
        ([(19, create("/unused", flags=4)), (19, create("/c", flags=4)), (1, create("/c/x"))], {"unused", "c"}, []),
        ([(3, watched("/c", watch=True)), (2, versioned("/c/x"))], {"unused"}, [(DELETED, "/c")]),
        ([(1, create("/c"))], {"unused", "c"}, []),
    ]
    for requests, names, events in steps:
        server = CoordinatorServer("127.0.0.1:0", tmp_path, tick_ms=30_000, snapshot_every=snapshot_every)
        await server.start()
        client = await RawClient.connect(server.address)
        assert not any([(await client.call(*request)).error for request in requests])
        server._tick()
        assert set((await client.call(8, watched("/"))).reader.strings()) - {"keeper", "zookeeper"} == names
        assert (await client.call(3, watched("/unused"))).reader.stat().ephemeral_owner == 0
        assert client.events == events
        await server.stop()
