"""Read the znodes of tables, DDL queues and Replicated databases from a running cluster.

The reads are not atomic, so they follow the direction in which work moves: a replica's pointers, then its queue, then
its parts, and the shared log last. An entry that moves meanwhile may be seen twice but is not missed.

The stat of the log is read before the parts. Its pzxid separates the entries whose parts the listings must have from
those of inserts that came later, so that "no replica has the part" is true of one moment.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from enum import IntEnum

from clickhouse_sim.inspector.sources.discovery import (
    MAX_CHILDREN,
    others_at_top_level,
    paths_named,
    search,
    select_databases,
    select_tables,
    too_many,
    zero_copy_above,
)
from clickhouse_sim.inspector.sources.readers import ListingReader, Reader, concurrently
from clickhouse_sim.inspector.sources.secrets import hide_secrets
from clickhouse_sim.inspector.sources.snapshot import (
    NOT_RECORDED,
    Node,
    ServerReport,
    Snapshot,
    Structure,
    child_of,
    is_path,
)
from clickhouse_sim.inspector.sources.targets import has_differences, named_targets
from coordinator.api import NoNode, RequestRefused
from replica.cluster.ddl_queue.entry import TASK

ID_DIRECTORIES = ("blocks", "async_blocks", "deduplication_hashes")


_TABLES_AT_ONCE = 8
_DIAGNOSED = (
    "metadata",
    "columns",
    "mutations",
    "block_numbers",
    "quorum",
    "lost_part_count",
    "table_shared_id",
    "dropped",
    "part_moves_shard",
    "pinned_part_uuids",
)


class Detail(IntEnum):
    """How much of a table to read."""

    LOG = 0  # as QUEUES, but with the whole log
    QUEUES = 1  # replicas, the names of their parts, quorums, mutations and the log entries yet to be copied
    DIAGNOSIS = 2  # also part headers, the number of deduplication ids, zero-copy locks, and the DDL logs
    EVERYTHING = 3


async def capture(
    reader: Reader, scope: str, detail: Detail, servers: Iterable[ServerReport] = (), roots: Sequence[str] = ()
) -> Snapshot:
    """Read what `scope` selects. Raises SessionLost."""
    snapshot = await locate(reader, scope, detail, servers, roots)
    copy = _Capture(reader, snapshot.nodes, detail)
    await concurrently(copy.table, snapshot.tables, _TABLES_AT_ONCE)
    snapshot.tables = [path for path in snapshot.tables if path in snapshot.nodes]
    if detail >= Detail.DIAGNOSIS:
        locks = [path for table in snapshot.tables for path in snapshot.zero_copy_paths(table)]
        hosts = snapshot.paths(Structure.DDL_HOSTS) if snapshot.ddl_logs else []
        await concurrently(copy.tree, [*locks, *hosts], _TABLES_AT_ONCE)
        for path in (*snapshot.ddl_logs, *snapshot.other_logs):
            await (copy.database if snapshot.structures[path] is Structure.DATABASE else copy.tasks)(path)
    snapshot.ddl_logs = [path for path in snapshot.ddl_logs if path in snapshot.nodes]
    snapshot.link()
    hide_secrets(snapshot)
    return snapshot


async def capture_ids(reader: Reader, snapshot: Snapshot, tables: Iterable[str], most: float = math.inf) -> None:
    """Add the unread deduplication ids of the tables, unless they are more than `most`. Raises SessionLost."""
    paths = [child_of(table, name) for table in tables for name in ID_DIRECTORIES]
    directories = {path: node for path in paths if (node := snapshot.nodes.get(path)) and node.gap}
    total = sum(node.stat.num_children for node in directories.values())
    copy = _Capture(reader, snapshot.nodes, Detail.EVERYTHING)
    for path, node in directories.items():
        if total > most:
            node.gap = f"{total:,} ids take long at this --rate; --retry-within reads them anyway"
        else:
            await copy.tree(path)
    snapshot.link()


async def locate(
    reader: Reader, scope: str, detail: Detail, servers: Iterable[ServerReport] = (), roots: Sequence[str] = ()
) -> Snapshot:
    """Return a snapshot without znodes of what a name, a path, or "" for everything selects.

    `servers` know further names of Replicated databases, and the tables behind a Distributed table or a view. Unless
    the scope is a path, only `roots` are searched; the default is the whole tree.
    """
    now = time.time()
    if is_path(scope) or not roots:
        roots = [(scope.rstrip("/") if is_path(scope) else "") or "/"]
    found = await search(reader, roots[0], roots[1:])
    structures = found.structures | await zero_copy_above(reader, *roots)
    if not scope and "/" not in roots:
        structures |= await others_at_top_level(reader, roots)
    snapshot = Snapshot(now, servers=list(servers), unsearched=found.unsearched, scope=scope, structures=structures)
    databases = snapshot.paths(Structure.DATABASE)
    if not scope or is_path(scope):
        snapshot.ddl_logs = sorted([*snapshot.paths(Structure.DDL_QUEUE), *databases])
    elif detail >= Detail.DIAGNOSIS:
        snapshot.ddl_logs = await select_databases(reader, databases, scope, snapshot.servers)
        if has_differences(scope, snapshot.servers):
            snapshot.other_logs = sorted({*snapshot.paths(Structure.DDL_QUEUE), *databases} - {*snapshot.ddl_logs})
    snapshot.targets = named_targets(scope, snapshot.servers)
    selected = await select_tables(
        reader, found.tables, scope, found.unsearched, snapshot.named_database, snapshot.targets
    )
    reported = paths_named(scope, snapshot.servers).intersection(found.tables)
    snapshot.tables = selected + sorted(reported.difference(selected))
    return snapshot


class _Capture:
    def __init__(self, reader: Reader, nodes: dict[str, Node], detail: Detail) -> None:
        self._reader = reader
        self._nodes = nodes
        self._detail = detail
        self._lister = reader if isinstance(reader, ListingReader) else None

    async def table(self, path: str) -> None:
        names = await self._directory(path, may_be_old=True)  # the search has just listed it
        path = path.rstrip("/")  # a chroot can make the table the root
        replicas = _paths(f"{path}/replicas", await self._directory(f"{path}/replicas"))
        await concurrently(self._pointers_and_queue, replicas)
        await self._stat(f"{path}/log")
        await concurrently(self._parts, replicas)
        await concurrently(lambda name: self._shared(path, name), sorted(set(names) - {"replicas", "log"}))
        entries = await self._names(f"{path}/log")
        if self._detail not in (Detail.LOG, Detail.EVERYTHING):
            pointers = (self._nodes.get(f"{replica}/log_pointer", Node()).text for replica in replicas)
            first = min((f"log-{pointer:0>10}" for pointer in pointers), default="")
            self._skip(_paths(f"{path}/log", (name for name in entries if name < first)))
            entries = [name for name in entries if name >= first]
        await concurrently(self.tree, _paths(f"{path}/log", entries))

    async def database(self, path: str) -> None:
        """Its log is read last, like a table's. Only a rehearsal needs more than the names of its tables."""
        self._skip(_paths(path, set(await self._read(path)) & {"counter"}))
        for name in ("first_replica_database_name", "max_log_ptr", "logs_to_keep", "replicas"):
            await self.tree(child_of(path, name))
        metadata = child_of(path, "metadata")
        if self._detail is Detail.EVERYTHING:
            await self.tree(metadata)
        else:
            self._skip(_paths(metadata, await self._read(metadata)))
        await self.tasks(child_of(path, "log"))

    async def tasks(self, path: str) -> None:
        names = await self._read(path)
        await concurrently(self._task, _paths(path, filter(TASK.fullmatch, names)))

    async def _task(self, path: str) -> None:
        """A host moves from `active` to `finished`, which is the order of the names."""
        for name in sorted(await self._read(path)):
            await self.tree(f"{path}/{name}")

    async def _pointers_and_queue(self, replica: str) -> None:
        await concurrently(self.tree, _paths(replica, sorted(set(await self._read(replica)) - {"queue", "parts"})))
        entries = await self._directory(f"{replica}/queue")
        await concurrently(self.tree, _paths(f"{replica}/queue", entries))

    async def _parts(self, replica: str) -> None:
        parts = _paths(f"{replica}/parts", await self._directory(f"{replica}/parts"))
        # A part that is merged away after the listing must stay, because its successor is not listed.
        self._skip(parts)
        if self._detail >= Detail.DIAGNOSIS:
            await concurrently(self.tree, parts)

    async def _shared(self, table: str, name: str) -> None:
        path = f"{table}/{name}"
        if self._detail is Detail.EVERYTHING or name in _DIAGNOSED or name.startswith("zero_copy_"):
            await self.tree(path)
        elif self._detail is Detail.DIAGNOSIS and name in ID_DIRECTORIES:
            await self._read(path, with_children=False)
        else:
            self._skip([path])

    async def tree(self, path: str) -> None:
        if names := await self._read(path):
            await concurrently(self.tree, _paths(path, names))

    async def _read(self, path: str, *, with_children: bool = True) -> list[str]:
        """Record one znode, unless it has been deleted, and return the names of its children."""
        node = self._nodes[path] = Node()
        with self._recording(path):
            node.data, node.stat = await self._reader.get(path)
            if node.stat.num_children > MAX_CHILDREN:
                node.gap = too_many(node.stat.num_children)
            elif not with_children:
                node.gap = NOT_RECORDED
            elif node.stat.num_children:
                return await self._reader.children(path)
        return []

    async def _directory(self, path: str, *, may_be_old: bool = False) -> list[str]:
        """Like `_read`, but the stat may be older than the names. That saves listing the parent again."""
        await self._stat(path)
        return await self._names(path, may_be_old=may_be_old)

    async def _stat(self, path: str) -> None:
        node = self._nodes[path] = Node()
        with self._recording(path):
            node.data, node.stat = await (self._lister.get_as_listed if self._lister else self._reader.get)(path)
            if node.stat.num_children > MAX_CHILDREN:
                node.gap = too_many(node.stat.num_children)

    async def _names(self, path: str, *, may_be_old: bool = False) -> list[str]:
        """List a directory whose stat has been recorded."""
        if path not in self._nodes or self._nodes[path].gap:
            return []
        with self._recording(path):
            if self._lister:
                return await self._lister.listing(path, may_be_old=may_be_old)
            return await self._reader.children(path)
        return []

    @contextmanager
    def _recording(self, path: str) -> Iterator[None]:
        """Forget a znode that has been deleted, and record why another cannot be read."""
        try:
            yield
        except NoNode:
            self._nodes.pop(path, None)
        except RequestRefused as refusal:
            self._nodes[path].gap = refusal.meaning

    def _skip(self, paths: Iterable[str]) -> None:
        self._nodes.update((path, Node(gap=NOT_RECORDED)) for path in paths)


def _paths(parent: str, names: Iterable[str]) -> list[str]:
    return [f"{parent.rstrip('/')}/{name}" for name in names]
