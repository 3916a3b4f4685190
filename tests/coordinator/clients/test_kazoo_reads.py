"""Reads that are sent together share multi-read requests, on servers that have them."""

from __future__ import annotations

import asyncio

import pytest

from coordinator.api import Stat
from coordinator.clients.kazoo_client import KazooCoordinator
from coordinator.clients.kazoo_reads import MultiReadRecord
from coordinator.core import processor
from coordinator.core.codes import ErrorCode
from coordinator.core.processor import Processor
from coordinator.core.requests import GetData, MultiRead
from coordinator.service.server import CoordinatorServer
from coordinator.wire import protocol
from coordinator.wire.jute import MULTI_HEADER, Writer

pytestmark = pytest.mark.real_time


@pytest.fixture
async def read(tmp_path, monkeypatch):
    """Make concurrent `get_many` calls in a new session, and return the number of paths in each request."""
    server = CoordinatorServer("127.0.0.1:0", tmp_path)
    await server.start()
    handle, sizes = Processor.handle, []

    def counted(self, peer, request, *times):
        if isinstance(request, GetData | MultiRead):
            sizes.append(len(getattr(request, "operations", [request])))
        return handle(self, peer, request, *times)

    async def read(calls: int, **options) -> list[int]:
        session = await KazooCoordinator(server.address, multi_read=True, **options).connect()
        await session.create("/a", b"data")
        sizes.clear()
        results = await asyncio.gather(*(session.get_many(["/a", "/b"]) for _ in range(calls)))
        await session.close()
        assert [(found[0], missing) for found, missing in results] == [(b"data", None)] * calls
        return sizes

    monkeypatch.setattr(Processor, "handle", counted)
    yield read
    await server.stop()


async def test_concurrent_reads_share_requests(read):
    assert await read(60) == [100, 20]


async def test_a_request_stays_within_the_size_limit(read):
    assert await read(4, max_request_bytes=100) == [5, 3]


async def test_a_response_that_is_too_large_is_read_singly(read, monkeypatch):
    monkeypatch.setattr(processor, "MAX_MULTI_READ_BYTES", 5)
    assert await read(2) == [4, 1, 1, 1, 1]


async def test_a_server_without_multi_read_gets_single_reads(read, monkeypatch):
    monkeypatch.delitem(protocol._REQUESTS, 22)  # it then closes the connection, as ZooKeeper 3.5 does
    assert await read(2) == [1, 1, 1, 1]


def test_keeper_reports_a_missing_znode_in_the_header_of_its_result():
    stat, get = Stat(*range(11)), 4
    writer = Writer().raw(MULTI_HEADER.pack(get, False, ErrorCode.NO_NODE))
    writer.raw(MULTI_HEADER.pack(get, False, ErrorCode.OK)).buffer(b"data").stat(stat)
    response = writer.raw(MULTI_HEADER.pack(-1, True, -1)).finish()
    assert MultiReadRecord(["/missing", "/a"], str).deserialize(response, 0) == [None, (b"data", stat)]
