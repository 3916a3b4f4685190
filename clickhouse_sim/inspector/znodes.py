"""Read log entries, queue entries and subtrees from znodes, without taking a snapshot.

This also works for a stopped replica. Attempt counts and postpone reasons exist only in a replica's memory.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass

from clickhouse_sim.inspector.model.entries import DecodedEntry, decode_entry
from clickhouse_sim.inspector.sources.readers import NotRecorded, Reader, concurrently
from clickhouse_sim.inspector.sources.secrets import shown_znode, task_of
from clickhouse_sim.inspector.sources.snapshot import NO_STAT, child_of
from coordinator.api import NoNode, RequestRefused, Stat, Watch


@dataclass(frozen=True, slots=True)
class Znode:
    path: str
    data: bytes
    stat: Stat
    problem: str = ""  # why it could not be read


async def entries(session: Reader, folder: str) -> list[DecodedEntry]:
    """The entries below a `log` or `queue` znode, in order."""
    names = await children(session, folder)
    found = await session.get_many([f"{folder}/{name}" for name in names])
    return [decode_entry(name, *node) for name, node in zip(names, found, strict=True) if node is not None]


async def shown(session: Reader, path: str, watch: Watch | None = None) -> tuple[bytes, Stat]:
    """As `get`, without the credentials in DDL tasks, their errors, definitions and mutations."""
    data, stat = await session.get(path, watch)
    task = None
    if task_of(path) not in ("", path):
        with contextlib.suppress(RequestRefused):
            task, _ = await session.get(task_of(path))
    return shown_znode(path, data, task), stat


async def subtree(session: Reader, path: str, depth: int) -> list[Znode]:
    """Return the znode and those up to `depth` levels below it, each before its children. Raises NoNode."""
    found: list[Znode] = []

    async def visit(current: str) -> list[str]:
        try:
            node = Znode(current, *await shown(session, current))
        except RequestRefused as refusal:
            if current == path:
                if not isinstance(refusal, NotRecorded):
                    raise
                await session.exists(path)  # raises unless the snapshot has the path, at least as an ancestor
            if isinstance(refusal, NoNode):  # deleted since its parent was listed
                return []
            node = Znode(current, b"", NO_STAT, refusal.meaning)
        found.append(node)
        with contextlib.suppress(RequestRefused):
            if depth > 0 and (node.problem or node.stat.num_children):
                return [child_of(current, name) for name in await session.children(current)]
        return []

    level = [path]
    while level:
        level = [child for below in await concurrently(visit, level) for child in below]
        depth -= 1
    return sorted(found, key=lambda node: node.path.split("/"))


async def children(session: Reader, path: str) -> list[str]:
    """Their names, sorted; none of a znode that is not there."""
    try:
        return await session.children(path)
    except NoNode:
        return []
