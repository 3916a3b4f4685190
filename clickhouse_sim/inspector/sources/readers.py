"""Read-only access to znodes, live or recorded."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Protocol, TypeVar, runtime_checkable

from clickhouse_sim.inspector.sources.snapshot import Node, Snapshot
from coordinator.api import NoNode, RequestRefused, Stat, Watch

T = TypeVar("T")
R = TypeVar("R")

MAX_IN_FLIGHT = 128
_BURST_SECONDS = 0.02

least_tasks = ContextVar("least_tasks", default=1)
"""Raises the limit of `concurrently`. A reader that sends requests in batches needs many of them at once."""


class Reader(Protocol):
    """The reading methods of `coordinator.api.Session`."""

    async def get(self, path: str, watch: Watch | None = None) -> tuple[bytes, Stat]: ...

    async def get_many(self, paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]: ...

    async def exists(self, path: str, watch: Watch | None = None) -> Stat | None: ...

    async def children(self, path: str, watch: Watch | None = None) -> list[str]: ...


@runtime_checkable
class ListingReader(Protocol):
    """A reader that can get a znode only by listing its parent, with the data of all its siblings."""

    async def get_as_listed(self, path: str) -> tuple[bytes, Stat]:
        """Like `get`, but an earlier listing of the parent will do, however old."""
        ...

    async def listing(self, path: str, *, may_be_old: bool) -> list[str]:
        """Like `children`, but a directory that has been deleted is empty."""
        ...


class NotRecorded(RequestRefused):
    meaning = "not in the snapshot"


class PacedReader:
    """Sends at most `rate` requests per second, with at most `MAX_IN_FLIGHT` pending."""

    def __init__(self, session: Reader, rate: float) -> None:
        self._session = session
        self._interval = 1 / rate
        self._next_turn = 0.0
        self._slots = asyncio.Semaphore(MAX_IN_FLIGHT)

    async def get(self, path: str, watch: Watch | None = None) -> tuple[bytes, Stat]:
        return await self._send(self._session.get, path, watch)

    async def get_many(self, paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]:
        return await concurrently(partial(get_or_none, self), paths)

    async def exists(self, path: str, watch: Watch | None = None) -> Stat | None:
        return await self._send(self._session.exists, path, watch)

    async def children(self, path: str, watch: Watch | None = None) -> list[str]:
        return await self._send(self._session.children, path, watch)

    async def _send(self, method: Callable[[str, Watch | None], Awaitable[T]], path: str, watch: Watch | None) -> T:
        async with self._slots:
            now = asyncio.get_running_loop().time()
            turn = max(now, self._next_turn)
            self._next_turn = turn + self._interval
            if turn - now > _BURST_SECONDS:  # timers are too coarse to space single requests
                await asyncio.sleep(turn - now)
            return await method(path, watch)


class SnapshotReader:
    """Raises NotRecorded for a znode that may have existed but was not read. Watches never fire."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot

    async def get(self, path: str, watch: Watch | None = None) -> tuple[bytes, Stat]:
        node = self._node(path)
        if node.data is None:
            raise NotRecorded(path)
        return node.data, node.stat

    async def get_many(self, paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]:
        nodes = map(self._snapshot.nodes.get, paths)
        return [None if node is None or node.data is None else (node.data, node.stat) for node in nodes]

    async def exists(self, path: str, watch: Watch | None = None) -> Stat | None:
        return None if self._snapshot.node(path) is None else self._node(path).stat

    async def children(self, path: str, watch: Watch | None = None) -> list[str]:
        node = self._node(path)
        if node.gap and not node.children:
            raise NotRecorded(path)
        return node.children

    def _node(self, path: str) -> Node:
        if path not in self._snapshot.nodes:
            raise NoNode(path) if self._snapshot.node(path) is None else NotRecorded(path)
        return self._snapshot.nodes[path]


async def get_or_none(reader: Reader, path: str) -> tuple[bytes, Stat] | None:
    try:
        return await reader.get(path)
    except NoNode:
        return None


async def concurrently(
    work: Callable[[T], Awaitable[R]], items: Collection[T], limit: int = MAX_IN_FLIGHT
) -> list[R]:
    """Map over the items with at most `limit` tasks. The first error cancels the rest."""
    if len(items) < 2:
        return [await work(item) for item in items]
    pending = enumerate(items)
    results: dict[int, R] = {}

    async def worker() -> None:
        for index, item in pending:
            results[index] = await work(item)

    tasks = [asyncio.create_task(worker()) for _ in range(min(max(limit, least_tasks.get()), len(items)))]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
    return [results[index] for index in range(len(items))]
