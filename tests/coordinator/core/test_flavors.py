"""Each way in which Keeper differs from ZooKeeper, in process and over TCP."""

from __future__ import annotations

import pytest

from coordinator.api import Check, Create, MultiFailed, Session, Set
from coordinator.core import requests as ask
from coordinator.core.codes import CreateFlag, ErrorCode
from coordinator.core.processor import Processor
from coordinator.core.tree import Tree
from coordinator.primitives.acl import Acl, digest_identity
from coordinator.service.log_records import decode_state, encode_state

pytestmark = pytest.mark.parametrize(
    "is_keeper",
    [
        pytest.param(False, id="zookeeper", marks=pytest.mark.coordinator("zookeeper")),
        pytest.param(True, id="keeper", marks=pytest.mark.coordinator("keeper")),
    ],
)
on_our_services = pytest.mark.parametrize(
    "world", ["local", pytest.param("server", marks=pytest.mark.real_time)], indirect=True
)


class Client:
    def __init__(self) -> None:
        self.processor = Processor(2000)
        self._peer = self.processor.open_session(10_000, bytes(16), "127.0.0.1", 0, 0).peer

    def send(self, request: ask.Request):
        return self.processor.handle(self._peer, request, 0, 0)


@on_our_services
async def test_only_keeper_counts_the_set_of_a_child(session: Session, is_keeper):
    await session.multi([Create("/a"), Create("/a/b")])
    _, before = await session.get("/a")
    await session.set("/a/b", b"1")
    await session.multi([Set("/a/b", b"2")])
    with pytest.raises(MultiFailed):
        await session.multi([Set("/a/b", b"3"), Check("/missing")])
    assert (await session.get("/a"))[1] == before._replace(cversion=3 if is_keeper else 1)
    assert await session.create("/a/n-", sequential=True) == "/a/n-0000000001"


@on_our_services
@pytest.mark.parametrize("by_session_end", [False, True])
async def test_only_zookeeper_moves_pzxid_at_a_deletion(world, session: Session, is_keeper, by_session_end):
    owner = await world.connect()
    await owner.multi([Create("/a"), Create("/a/b", ephemeral=True)])
    if not by_session_end:
        await owner.delete("/a/b")
    await owner.close()
    _, stat = await session.get("/a")
    assert (stat.cversion, stat.num_children) == (2, 0)
    assert (stat.pzxid == stat.czxid) == is_keeper


def test_keeper_scrambles_children(is_keeper):
    client, names = Client(), [f"log-{number:010}" for number in range(5)]
    client.send(ask.Multi(tuple(ask.Create(path, b"", 0) for path in ["/a", *(f"/a/{name}" for name in names)])))
    listed = list(client.send(ask.GetChildren("/a", False)).reply.body.names)
    assert sorted(listed) == names
    assert (listed not in (names, names[::-1])) == is_keeper


def test_keeper_misses_a_watch_on_the_name_that_a_sequential_create_gets(is_keeper):
    client = Client()
    client.send(ask.Create("/a", b"", 0))
    client.send(ask.Exists("/a/n-0000000000", True))
    client.send(ask.GetChildren("/a", True))
    events = client.send(ask.Create("/a/n-", b"", CreateFlag.SEQUENTIAL)).events
    assert [event.path for _, event in events] == (["/a"] if is_keeper else ["/a/n-0000000000", "/a"])


def test_keeper_blames_no_operation_for_a_missing_permission(is_keeper):
    client = Client()
    client.send(ask.Create("/private", b"", 0, acl=(Acl(31, digest_identity(b"me:pw")),)))
    write = client.send(ask.Multi((ask.Create("/a", b"", 0), ask.SetData("/private", b"", -1)))).reply
    read = client.send(ask.MultiRead((ask.GetData("/", False), ask.GetData("/private", False)))).reply
    assert client.processor.tree.node("/a") is None
    if is_keeper:
        assert (write.error, write.body) == (read.error, read.body) == (ErrorCode.NO_AUTH, None)
    else:
        assert write.body == ask.MultiRefused(2, 1, ErrorCode.NO_AUTH)
        assert read.body.results[1] == ErrorCode.NO_AUTH


def test_a_snapshot_on_disk_does_not_depend_on_the_flavor(is_keeper):
    client = Client()
    client.send(ask.Multi((ask.Create("/a", b"", 0), ask.Create("/a/b", b"", 0), ask.SetData("/a/b", b"1", -1))))
    state = decode_state(list(encode_state(client.processor.state())))
    assert Tree.from_nodes(state.nodes).stat("/a").cversion == 1
