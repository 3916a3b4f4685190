"""Read znodes through system.zookeeper, many directories in one query.

That table returns the children of the paths that a query names, each with its data. A reader therefore collects the
requests of all tasks until they are all waiting, and then sends them together. A round has several queries only if
one would be too long. ClickHouse: StorageSystemZooKeeper.cpp.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

from clickhouse_sim.inspector.sources.discovery import MAX_CHILDREN, too_many
from clickhouse_sim.inspector.sources.readers import Reader, concurrently, get_or_none, least_tasks
from clickhouse_sim.inspector.sources.snapshot import NO_STAT, Row, is_root, name_of, parent_of, split_keeper
from clickhouse_sim.inspector.sources.sql.queries import (
    ACCESS_DENIED,
    BAD_ARGUMENTS,
    KEEPER_EXCEPTION,
    UNKNOWN_IDENTIFIER,
    UNKNOWN_TABLE,
    Connection,
    QueryFailed,
    among,
)
from coordinator.api import CoordinatorUnreachable, NoAuth, NoNode, RequestRefused, Stat, Watch
from replica.protocol.quoting import string_literal

T = TypeVar("T")

Run = Callable[[Awaitable[Any]], Any]
"""Runs the event loop until the awaitable is done."""

_Listing = dict[str, tuple[bytes, Stat]]
_Result = _Listing | str  # a string is the reason for a refusal
_Map = Callable[[Callable[[list[str]], dict[str, _Result]], Iterable[list[str]]], Iterator[dict[str, _Result]]]

_TASKS = 1024
_QUERIES_AT_ONCE = 6  # old ClickHouse releases wait for Keeper twice for each path
_MOST_QUERY_BYTES = 200_000  # max_query_size is 262,144 by default
_BYTES_PER_SELECT = 450  # more than its text, because a union of thousands takes too long
_MOST_ROWS = 50_000  # in one query, unless a single directory has more
_MOST_SECONDS = 20  # of the rate in one directory. By default that is 100,000 znodes, like max_parts_in_total.
_MOST_RETRIES = 64  # in one round, to isolate the paths that fail
_BURST_SECONDS = 1.0
_QUIET_ITERATIONS = 30  # a result takes a few iterations of the loop to pass each level of nested tasks
_COLUMNS = (
    "path, name, hex(value) AS data, czxid, mzxid, toUInt32(ctime) AS created, toUInt32(mtime) AS modified, "
    "version, cversion, aversion, ephemeralOwner, dataLength, numChildren, pzxid"
)
_NO_NODE = re.compile("No node", re.IGNORECASE)
_NO_AUTH = re.compile("Not authenticated|ZNOAUTH", re.IGNORECASE)
_FAILED_PATH = re.compile(r"path:? (/[^\s,]*)")


class _Refused(RequestRefused):
    def __init__(self, meaning: str, path: str) -> None:
        self.meaning = meaning
        super().__init__(path)


class SqlZnodes:
    """The znodes as one server sees them. `rate` limits how many it reads in a second.

    The server reads a directory at once, on the session of its own tables. So the pause for a query comes before it,
    and a directory that is too large for the rate is not read.

    With `run`, as in the simulator, it uses that event loop and no threads.
    """

    def __init__(self, connection: Connection, rate: float, run: Run | None = None) -> None:
        self._directories = _Directories(connection, min(rate * _BURST_SECONDS, _MOST_ROWS))
        self._rate = rate
        self._run = run

    def read(self, work: Callable[[Reader], Awaitable[T]]) -> T:
        """Run `work`. Raises CoordinatorUnreachable."""
        if self._run:
            return self._drive(work, self._run, map)
        with asyncio.Runner() as runner, ThreadPoolExecutor(_QUERIES_AT_ONCE) as pool:
            return self._drive(work, runner.get_loop().run_until_complete, pool.map)

    def _drive(self, work: Callable[[Reader], Awaitable[T]], run: Run, map_queries: _Map) -> T:
        """Alternate between the tasks and the queries that they wait for."""
        reader = _BatchedReader(self._directories.sizes, self._rate)
        task: asyncio.Future[T] = run(_started(work(reader)))
        pace = _Pace(self._rate)

        def paced_batches(paths: list[str]) -> Iterator[list[str]]:
            for batch in self._directories.batches(paths):
                run(pace.wait(sum(map(self._directories.size, batch))))
                yield batch

        try:
            while paths := run(reader.next_round(task)):
                self._directories.retries = 0
                batches = map_queries(self._directories.read, paced_batches(paths))
                reader.resolve({path: result for results in batches for path, result in results.items()})
            return task.result()
        finally:
            task.cancel()


async def _started(work: Awaitable[T]) -> asyncio.Future[T]:
    async def with_many_tasks() -> T:
        least_tasks.set(_TASKS)
        return await work

    return asyncio.create_task(with_many_tasks())


class _Pace:
    def __init__(self, rate: float) -> None:
        self._rate = rate
        self._busy_until = -math.inf

    async def wait(self, znodes: int) -> None:
        now = asyncio.get_running_loop().time()
        self._busy_until = max(self._busy_until, now - _BURST_SECONDS) + znodes / self._rate
        await asyncio.sleep(max(0, self._busy_until - now))


class _BatchedReader:
    """A `Reader` whose results are never older than the last round, so that reads keep their order.

    It is also a `ListingReader`, and has no watches. `sizes` has the last known number of children of each znode.
    """

    def __init__(self, sizes: dict[str, int], rate: float) -> None:
        self._sizes = sizes
        self._rate = rate
        self._listed: dict[str, _Listing] = {}
        self._last_round: dict[str, _Result] = {}
        self._pending: dict[str, list[asyncio.Future[_Result]]] = defaultdict(list)
        self._has_pending = asyncio.Event()
        self._requests = 0

    async def get(self, path: str, watch: Watch | None = None) -> tuple[bytes, Stat]:
        if is_root(path):  # no listing has the root
            return b"", NO_STAT._replace(num_children=len(await self._listing(path)))
        siblings = await self._listing(parent_of(path), may_reuse=True)
        if name_of(path) not in siblings:
            raise NoNode(path)
        return siblings[name_of(path)]

    async def get_as_listed(self, path: str) -> tuple[bytes, Stat]:
        if not is_root(path) and (found := self._listed.get(parent_of(path), {}).get(name_of(path))):
            return found
        return await self.get(path)

    async def listing(self, path: str, *, may_be_old: bool) -> list[str]:
        if may_be_old and path in self._listed:
            return sorted(self._listed[path])
        return sorted(await self._listing(path))

    async def get_many(self, paths: Sequence[str]) -> list[tuple[bytes, Stat] | None]:
        return await concurrently(partial(get_or_none, self), paths)

    async def exists(self, path: str, watch: Watch | None = None) -> Stat | None:
        found = await get_or_none(self, path)
        return found[1] if found else None

    async def children(self, path: str, watch: Watch | None = None) -> list[str]:
        names = sorted(await self._listing(path))
        if not names and not is_root(path):  # a path that does not exist has no rows either
            if path not in self._sizes and parent_of(path) in self._listed:
                raise NoNode(path)
            await self.get(path)
        return names

    async def _listing(self, path: str, *, may_reuse: bool = False) -> _Listing:
        self._requests += 1
        result = self._last_round.get(path) if may_reuse else None
        if result is None:
            await self._require_safe_size(path)
            self._pending[path].append(future := asyncio.get_running_loop().create_future())
            self._has_pending.set()
            result = await future
        if isinstance(result, str):
            raise _Refused(result, path)
        return result

    async def _require_safe_size(self, path: str) -> None:
        """Learn the size of a directory from its parent, because LIMIT does not stop the server from listing it."""
        if path not in self._sizes and not is_root(path) and parent_of(path) not in self._listed:
            try:
                await self.get(path)
            except _Refused:
                return  # a protected sibling fails the parent's listing
        size = self._sizes.get(path, 0)
        if size > MAX_CHILDREN:
            raise _Refused(too_many(size), path)
        if size > self._rate * _MOST_SECONDS:
            rate = math.ceil(size / _MOST_SECONDS)
            raise _Refused(
                f"the server would read {size:,} children at once; give --zookeeper, or --rate {rate}", path
            )

    async def next_round(self, task: asyncio.Future[Any]) -> list[str]:
        """Run the tasks until all wait, and return the paths that they wait for. Return none if `task` is done."""
        has_pending = asyncio.ensure_future(self._has_pending.wait())
        await asyncio.wait([task, has_pending], return_when=asyncio.FIRST_COMPLETED)
        has_pending.cancel()
        quiet = 0
        while quiet < _QUIET_ITERATIONS:
            requests = self._requests
            await asyncio.sleep(0)
            quiet = quiet + 1 if requests == self._requests else 0
        return [] if task.done() else list(self._pending)

    def resolve(self, results: dict[str, _Result]) -> None:
        self._last_round = results
        self._listed |= {path: result for path, result in results.items() if not isinstance(result, str)}
        self._has_pending.clear()
        for path, result in results.items():
            for future in self._pending.pop(path):
                if not future.cancelled():
                    future.set_result(result)


class _Directories:
    """The queries of system.zookeeper, in the form that the server's release understands."""

    def __init__(self, connection: Connection, most_rows: float) -> None:
        self.sizes: dict[str, int] = {}
        self._most_rows = most_rows
        self._connection = connection
        self._has_path_lists = True  # old ClickHouse releases understand only `path = '...'`
        self.retries = 0

    def size(self, path: str) -> int:
        return 1 + self.sizes.get(path, 0)

    def batches(self, paths: list[str]) -> Iterator[list[str]]:
        """Split the paths so that each query is of one Keeper, and neither it nor its result is too long."""
        batch: list[str] = []
        length = rows = 0
        for path in sorted(paths):
            added = len(string_literal(path).encode()) + (2 if self._has_path_lists else _BYTES_PER_SELECT)
            is_full = length + added > _MOST_QUERY_BYTES or rows + self.size(path) > self._most_rows
            if batch and (is_full or split_keeper(path)[0] != split_keeper(batch[0])[0]):
                yield batch
                batch, length, rows = [], 0, 0
            batch.append(path)
            length, rows = length + added, rows + self.size(path)
        yield batch

    def read(self, paths: list[str]) -> dict[str, _Result]:
        """Return the children of each path, or why there are none. Raises CoordinatorUnreachable."""
        keeper = split_keeper(paths[0])[0]
        plain = {split_keeper(path)[1]: path for path in paths}
        try:
            rows = self._connection.query(self._select(keeper, list(plain)))
        except QueryFailed as error:
            return self._after_failure(paths, error)
        listings: dict[str, _Listing] = {path: {} for path in paths}
        for row in rows:
            path, stat = plain[row["path"]], _stat(row)
            listings[path][row["name"]] = bytes.fromhex(row["data"]), stat
            self.sizes[f"{path.rstrip('/')}/{row['name']}"] = stat.num_children
        return dict(listings)

    def _select(self, keeper: str, paths: list[str]) -> str:
        condition = f" AND zookeeperName = {string_literal(keeper)}" if keeper else ""
        if self._has_path_lists:
            return f"SELECT {_COLUMNS} FROM system.zookeeper WHERE {among('path', paths)}{condition}"
        selects = (f"SELECT * FROM system.zookeeper WHERE path = {string_literal(path)}{condition}" for path in paths)
        return f"SELECT {_COLUMNS} FROM ({' UNION ALL '.join(selects)})"

    def _after_failure(self, paths: list[str], error: QueryFailed) -> dict[str, _Result]:
        keeper, text = split_keeper(paths[0])[0], str(error).rstrip(".")
        if error.code == KEEPER_EXCEPTION and (_NO_NODE.search(text) or _NO_AUTH.search(text)):
            return self._isolate(paths, text)
        if error.code == ACCESS_DENIED:
            return dict.fromkeys(paths, "the user needs SELECT ON system.zookeeper, or give --zookeeper")
        if keeper:
            reason = "this release reads only the default Keeper" if error.code == UNKNOWN_IDENTIFIER else text
            return dict.fromkeys(paths, f"{reason}; check it with --zookeeper and the address of {keeper}")
        if error.code == UNKNOWN_TABLE:
            return dict.fromkeys(paths, "the server has no system.zookeeper; give --zookeeper, or another server")
        if error.code == BAD_ARGUMENTS and self._has_path_lists:
            self._has_path_lists = False
            return {path: result for batch in self.batches(paths) for path, result in self.read(batch).items()}
        raise CoordinatorUnreachable(f"cannot read system.zookeeper on {self._connection.name}: {text}")

    def _isolate(self, paths: list[str], error: str) -> dict[str, _Result]:
        """One protected znode fails the whole query, and in old ClickHouse so does one that has been deleted."""
        is_deleted = bool(_NO_NODE.search(error))
        if len(paths) == 1:
            return {paths[0]: {} if is_deleted else f"{NoAuth.meaning} for it or for one of its children"}
        named = _FAILED_PATH.search(error)
        if is_deleted and named and named[1] in paths:
            index = paths.index(named[1])
            results: dict[str, _Result] = {named[1]: {}}
            groups = [paths[:index], paths[index + 1 :]]
        elif self.retries < _MOST_RETRIES:
            self.retries += 2
            results, groups = {}, [paths[: len(paths) // 2], paths[len(paths) // 2 :]]
        else:
            return dict.fromkeys(paths, error)
        for group in filter(None, groups):
            results |= self.read(group)
        return results


def _stat(row: Row) -> Stat:
    """system.zookeeper has times in whole seconds."""
    return Stat(
        int(row["czxid"]),
        int(row["mzxid"]),
        int(row["created"]) * 1000,
        int(row["modified"]) * 1000,
        *(int(row[name]) for name in ("version", "cversion", "aversion", "ephemeralOwner")),
        *(int(row[name]) for name in ("dataLength", "numChildren", "pzxid")),
    )
