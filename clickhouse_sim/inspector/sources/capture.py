"""Read the znodes of tables from a running cluster.

The reads are not atomic, so they follow the direction in which work moves: a replica's pointers, then its queue, then
its parts, and the shared log last. An entry that moves meanwhile may be seen twice but is not missed.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from enum import IntEnum

from clickhouse_sim.inspector.sources.discovery import MAX_CHILDREN, find_tables, select_tables, too_many
from clickhouse_sim.inspector.sources.readers import Reader, concurrently
from clickhouse_sim.inspector.sources.snapshot import NOT_RECORDED, Node, Snapshot
from coordinator.api import NoNode, RequestRefused

ID_DIRECTORIES = ("blocks", "async_blocks", "deduplication_hashes")

_TABLES_AT_ONCE = 8
_DIAGNOSED = ("metadata", "columns", "mutations", "block_numbers", "quorum", "lost_part_count")


class Detail(IntEnum):
    """How much of a table to read."""

    LOG = 0  # only the log
    QUEUES = 1  # replicas, the names of their parts, quorums, mutations and the log entries yet to be copied
    DIAGNOSIS = 2  # also part headers and the number of deduplication ids
    EVERYTHING = 3


async def capture(reader: Reader, scope: str, detail: Detail) -> Snapshot:
    """Read the tables that `scope` selects. Raises SessionLost."""
    snapshot = Snapshot(time.time(), scope=scope)
    paths, snapshot.unsearched = await locate(reader, scope)
    await concurrently(_Capture(reader, snapshot.nodes, detail).table, paths, _TABLES_AT_ONCE)
    snapshot.tables = [path for path in paths if path in snapshot.nodes]
    snapshot.link()
    return snapshot


async def locate(reader: Reader, scope: str) -> tuple[list[str], dict[str, str]]:
    """As `find_tables`, for a table name, a path, or all tables."""
    paths, unsearched = await find_tables(reader, (scope.rstrip("/") if scope.startswith("/") else "") or "/")
    return await select_tables(reader, paths, scope), unsearched


class _Capture:
    def __init__(self, reader: Reader, nodes: dict[str, Node], detail: Detail) -> None:
        self._reader = reader
        self._nodes = nodes
        self._detail = detail

    async def table(self, path: str) -> None:
        names = await self._read(path)
        path = path.rstrip("/")  # a chroot can make the table the root
        if self._detail is Detail.LOG:
            await self._tree(f"{path}/log")
            return
        replicas = _paths(f"{path}/replicas", await self._read(f"{path}/replicas"))
        await concurrently(self._pointers_and_queue, replicas)
        await concurrently(self._parts, replicas)
        await concurrently(lambda name: self._shared(path, name), set(names) - {"replicas", "log"})
        entries = await self._read(f"{path}/log")
        if self._detail is not Detail.EVERYTHING:
            pointers = (self._nodes.get(f"{replica}/log_pointer", Node()).text for replica in replicas)
            first = min((f"log-{pointer:0>10}" for pointer in pointers), default="")
            self._skip(_paths(f"{path}/log", (name for name in entries if name < first)))
            entries = [name for name in entries if name >= first]
        await concurrently(self._tree, _paths(f"{path}/log", entries))

    async def _pointers_and_queue(self, replica: str) -> None:
        await concurrently(self._tree, _paths(replica, set(await self._read(replica)) - {"queue", "parts"}))
        await self._tree(f"{replica}/queue")

    async def _parts(self, replica: str) -> None:
        parts = _paths(f"{replica}/parts", await self._read(f"{replica}/parts"))
        self._skip(
            parts
        )  # a part that is merged away after the listing must stay, because its successor is not listed
        if self._detail >= Detail.DIAGNOSIS:
            await concurrently(self._tree, parts)

    async def _shared(self, table: str, name: str) -> None:
        path = f"{table}/{name}"
        if self._detail is Detail.EVERYTHING or name in _DIAGNOSED:
            await self._tree(path)
        elif self._detail is Detail.DIAGNOSIS and name in ID_DIRECTORIES:
            await self._read(path, with_children=False)
        else:
            self._skip([path])

    async def _tree(self, path: str) -> None:
        if names := await self._read(path):
            await concurrently(self._tree, _paths(path, names))

    async def _read(self, path: str, *, with_children: bool = True) -> list[str]:
        """Record one znode, unless it has been deleted, and return the names of its children."""
        node, names = Node(), []
        try:
            node.data, node.stat = await self._reader.get(path)
            if node.stat.num_children > MAX_CHILDREN:
                node.gap = too_many(node.stat.num_children)
            elif not with_children:
                node.gap = NOT_RECORDED
            elif node.stat.num_children:
                names = await self._reader.children(path)
        except NoNode:
            return []
        except RequestRefused as refusal:
            node.gap = refusal.meaning
        self._nodes[path] = node
        return names

    def _skip(self, paths: Iterable[str]) -> None:
        self._nodes.update((path, Node(gap=NOT_RECORDED)) for path in paths)


def _paths(parent: str, names: Iterable[str]) -> list[str]:
    return [f"{parent.rstrip('/')}/{name}" for name in names]
