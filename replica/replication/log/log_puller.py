"""Copies the shared log into the replica's own queue, pointer and entries in one multi.

ClickHouse: ReplicatedMergeTreeQueue.cpp, `pullLogsToQueue`, and StorageReplicatedMergeTree.cpp,
`queueUpdatingTask`. One pull runs at a time, and a watch on the log starts the next.

Setting that watch lists the whole log. During a stream of inserts the puller therefore reads the next entries by
number, every `STREAM_SECONDS`, and returns to the watch when the stream ends.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_left
from collections.abc import Iterator

from coordinator.api import (
    CoordinationError,
    Create,
    NoNode,
    Operation,
    SessionLost,
    Set,
    Stat,
    Watch,
)
from replica.api.commands import Action
from replica.api.errors import Aborted, CannotParseText, ClickHouseError, LogicalError, UnexpectedNodeInZooKeeper
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.znodes import sequence_number
from replica.replication.keeper.batches import MAX_MULTI_OPS, batches
from replica.replication.keeper.entry_znode import read_entry
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.loading import load_mutations
from replica.replication.state.replicated import TableState, insert_time_operations
from replica.storage.runtime.cancellation import to_the_end

log = logging.getLogger(__name__)

RETRY_SECONDS = 1.0
STREAM_SECONDS = 0.05
_PULLS_BEFORE_STREAM = 3
_COUNTER_DIGITS = 20


class LogPuller:
    """The puller of one table under one session."""

    def __init__(self, state: TableState, session: ServerSession) -> None:
        self._state = state
        self._session = session
        self._znodes = state.znodes
        self._one_at_a_time = asyncio.Lock()
        self._batch_size = 1
        self._failure: LogicalError | None = None
        self._quick_pulls = 0  # consecutive pulls that the log changed right after
        znodes = state.znodes
        counters = (znodes.log_pointer, znodes.min_unprocessed_insert_time, znodes.max_processed_insert_time)
        self._counters = [Set(path, bytes(_COUNTER_DIGITS)) for path in counters]  # each batch leaves room for these

    async def run(self) -> None:
        """Pull whenever the log changes, until the session is lost or the replica's znodes are gone.

        Other errors are recorded in the table's state.
        """
        while True:
            await self._state.blockers.wait_until_going(Action.PULLING_REPLICATION_LOG)
            watch = Watch()
            try:
                await self._follow_stream()
                await self.pull(watch)
            except SessionLost:
                return
            except LogicalError:
                raise  # the in-memory queue no longer matches the znodes, so execution must stop
            except Aborted:
                continue  # it was stopped meanwhile
            except (ClickHouseError, CoordinationError) as problem:
                self._state.last_queue_update_exception = str(problem)
                log.warning("%s: cannot copy the log: %s", self._state.full_name, problem)
                if isinstance(problem, NoNode) and await self._is_gone():
                    return
                await asyncio.sleep(RETRY_SECONDS)
                continue
            await self._wait_for_change(watch)

    async def _wait_for_change(self, watch: Watch) -> None:
        loop = asyncio.get_running_loop()
        pulled = loop.time()
        await watch.wait()
        self._quick_pulls = self._quick_pulls + 1 if loop.time() - pulled < STREAM_SECONDS else 0

    async def _follow_stream(self) -> None:
        while self._quick_pulls >= _PULLS_BEFORE_STREAM:
            await asyncio.sleep(STREAM_SECONDS)
            if not await self._copy_by_number():
                return

    async def _copy_by_number(self) -> bool:
        """Copy the entries that directly follow the pointer. Return False if there are none, or one is missing."""
        async with self._one_at_a_time:
            pointer, log_stat = await self._begin_pull()
            if not pointer.isdigit():
                return False
            # The child version counts creates and deletes. A wrong estimate only leaves the work to `pull`.
            created = (log_stat.cversion + log_stat.num_children) // 2
            numbers = range(int(pointer), created)[: log_stat.num_children]
            try:
                await self._copy_all([f"log-{number:010d}" for number in numbers])
            except NoNode:
                return False
            return bool(numbers)

    async def _is_gone(self) -> bool:
        try:
            return await self._session.exists(self._znodes.root) is None
        except CoordinationError:
            return False

    async def pull(self, watch: Watch | None = None) -> int:
        """Copy every new entry; the version of the log znode that the copy is at least as new as.

        Stops before an entry that cannot be read: what stands before it is copied, what stands behind it never
        overtakes it, and the error says which it is. Raises Aborted while SYSTEM STOP PULLING REPLICATION LOG holds,
        and CoordinationError.
        """
        async with self._one_at_a_time:
            pointer_text, log_stat = await self._begin_pull()
            names = await self._session.children(self._znodes.table.log, watch)
            pointer = await self._pointer(pointer_text, names)
            await self._copy_all(names[bisect_left(names, f"log-{pointer:010d}") :])
            return log_stat.version

    async def _begin_pull(self) -> tuple[bytes, Stat]:
        """Return the log pointer and the log's stat."""
        if self._failure is not None:  # a statement's pull may have met it, and `run` must end as well
            raise self._failure
        self._state.blockers.check(Action.PULLING_REPLICATION_LOG)
        self._state.queue_update_started = self._state.now()
        (pointer, _), (_, log_stat) = await self._get_all([self._znodes.log_pointer, self._znodes.table.log])
        return pointer, log_stat

    async def _copy_all(self, names: list[str]) -> None:
        for batch in self._batches(names):
            await to_the_end(self._copy(batch))  # what the pointer passes must reach the queue in memory
        self._state.last_queue_update = self._state.now()

    async def _pointer(self, text: bytes, names: list[str]) -> int:
        """The number of the next entry to copy; a replica's first pull starts at the oldest entry there is."""
        if text:
            if not text.isdigit():
                raise CannotParseText(
                    f"{self._znodes.log_pointer} holds {text[:40]!r}: set it to a log entry's number"
                )
            return int(text)
        first = self._number(names[0]) if names else 0
        await self._session.set(self._znodes.log_pointer, str(first).encode())
        return first

    def _number(self, name: str) -> int:
        """The number of a log entry. Raises UnexpectedNodeInZooKeeper for a name that is none's."""
        if not name.startswith("log-"):
            raise UnexpectedNodeInZooKeeper(
                f"Error in zookeeper data: unexpected node {name} in {self._znodes.table.log}: remove it"
            )
        return sequence_number(name)

    def _batches(self, names: list[str]) -> Iterator[list[str]]:
        """Batches of 1, 2, 4 … 100 entries; the size keeps growing from one pull to the next."""
        start = 0
        while start < len(names):
            size = self._batch_size
            self._batch_size = min(2 * size, MAX_MULTI_OPS)
            yield names[start : start + size]
            start += size

    async def _copy(self, names: list[str]) -> None:
        """Copy the entries of a batch up to the first that cannot be read. Raises what is wrong with that one."""
        found = await self._read(names)
        entries: list[LogEntry] = []
        try:
            for name, (data, stat) in zip(names, found, strict=True):
                self._number(name)
                path = self._znodes.table.log_entry(name)
                entries.append(read_entry(path, data, stat, self._state.structure.settings))
        finally:
            creates = [Create(f"{self._znodes.queue}/queue-", data, sequential=True) for data, _ in found]
            for batch in batches(self._session, range(len(entries)), lambda index: [creates[index]], self._counters):
                await self._append([entries[i] for i in batch], [creates[i] for i in batch], names[batch[-1]])

    async def _append(self, entries: list[LogEntry], creates: list[Operation], last_name: str) -> None:
        """Put them into the queue, the pointer behind the last one, all in one multi."""
        state = self._state
        if any(entry.type in (EntryType.MUTATE_PART, EntryType.ALTER_METADATA) for entry in entries):
            await load_mutations(state, self._session)
        operations = [*creates, Set(self._znodes.log_pointer, str(self._number(last_name) + 1).encode())]
        state.queue.expect_inserts(entries)
        operations += insert_time_operations(state)
        results = await self._session.multi_checked(operations)
        for path, entry in zip(results, entries, strict=False):
            assert isinstance(path, str)
            try:
                state.queue.insert(path.rsplit("/", 1)[1], entry)
            except LogicalError as problem:
                self._failure = problem
                raise
        state.queue_changed.set()
        if any(map(_is_urgent, entries)):
            self._quick_pulls = 0

    async def _read(self, names: list[str]) -> list[tuple[bytes, Stat]]:
        """Data and stat of entries. Raises NoNode if one vanished since the listing."""
        return await self._get_all([self._znodes.table.log_entry(name) for name in names])

    async def _get_all(self, paths: list[str]) -> list[tuple[bytes, Stat]]:
        read = []
        for path, found in zip(paths, await self._session.get_many(paths), strict=True):
            if found is None:
                raise NoNode(path)
            read.append(found)
        return read


def _is_urgent(entry: LogEntry) -> bool:
    """Return whether a client usually waits for other replicas to execute such an entry."""
    return entry.quorum > 0 or entry.type not in (EntryType.GET_PART, EntryType.MERGE_PARTS)
