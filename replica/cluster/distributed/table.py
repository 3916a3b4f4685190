"""A Distributed table on one server: its cluster and its send queues (StorageDistributed.cpp)."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from replica.api.causes import caused_by
from replica.api.commands import CreateDistributed
from replica.api.errors import (
    ClickHouseError,
    DistributedTooManyPendingBytes,
    IncorrectFileName,
    TableIsDropped,
    UnknownStatusOfInsert,
)
from replica.api.fault_points import Point
from replica.cluster.distributed.connections import Connection, Connections
from replica.cluster.distributed.queue_folder import QueueFolder
from replica.cluster.distributed.send_queue import Changes, Sender, SendQueue
from replica.cluster.distributed.settings import SendSettings
from replica.definition.metadata.distributed import DistributedEngine
from replica.protocol.topology import Shard
from replica.replication.state.stored_table import ServerShare
from replica.storage.parts.file_names import escape_for_file_name
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.telemetry.profile_events import ProfileEvent

log = logging.getLogger(__name__)

ROOT = "data/.distributed"  # dots in the names of databases are escaped
_QUEUE_NAME = re.compile(r"shard([1-9][0-9]*)_(?:all_replicas|replica([1-9][0-9]*))")
_DELAY_STEP_SECONDS = 0.05


@dataclass(frozen=True, slots=True)
class Initiator:
    """What the Distributed tables of one server share. `layout` returns the shards of a cluster name."""

    server: ServerShare
    connections: Connections
    layout: Callable[[str], tuple[Shard, ...]]
    tasks: asyncio.TaskGroup


def folder_name(definition: CreateDistributed) -> str:
    """The folder is named after the UUID, so a RENAME moves nothing and a new table inherits nothing."""
    return escape_for_file_name(definition.uuid or f"{definition.database}.{definition.table}")


def queue_name(shard: int, replica: int = 0) -> str:
    """Both count from 1. Without `replica`, the queue sends to any one replica of the shard."""
    return f"shard{shard}_replica{replica}" if replica else f"shard{shard}_all_replicas"


class DistributedTable:
    """The queues send only while `sends_allowed` is set."""

    def __init__(self, initiator: Initiator, definition: CreateDistributed, engine: DistributedEngine) -> None:
        self.initiator = initiator
        self.definition = definition
        self.engine = engine
        self.queues: dict[str, SendQueue] = {}
        self.sends_allowed = asyncio.Event()
        self.sends_allowed.set()
        self._environment = initiator.server.environment
        self._path = f"{ROOT}/{folder_name(definition)}"
        self._running: dict[str, asyncio.Task[None]] = {}
        self._writing = asyncio.Lock()
        self._last_number = 0
        self._is_stopped = False

    @property
    def full_name(self) -> str:
        return f"{self.definition.database}.{self.definition.table}"

    @property
    def target(self) -> tuple[str, str]:
        return self.definition.target_database, self.definition.target_table

    @property
    def layout(self) -> tuple[Shard, ...]:
        return self.initiator.layout(self.engine.cluster)

    @property
    def pending_bytes(self) -> int:
        return sum(size for each in self.queues.values() for size in each.folder.pending.values())

    def is_local(self, settings: SendSettings) -> bool:
        """Return whether all rows go to this server's own table and nowhere else."""
        first, *others = self.layout
        return (
            not others
            and settings.prefer_localhost_replica
            and settings.insert_shard_id <= 1
            and self.initiator.connections.own_name in first.replicas
            and (first.internal_replication or len(first.replicas) == 1)
        )

    async def reach(self, point: Point) -> None:
        await self._environment.fault_points.reach(point, self.full_name)

    async def start(self) -> None:
        """Load the queues on disk, and begin to send them. Raises OSError."""
        disk = self._environment.disk
        names = await disk.list(self._path) if await disk.exists(self._path) else []
        folders = {name: self._folder(name) for name in names if _QUEUE_NAME.fullmatch(name)}
        for folder in folders.values():
            await folder.load()
            self._last_number = max([self._last_number, *folder.pending, *folder.broken, *folder.batch])
        for name, folder in folders.items():
            if folder.pending or folder.broken:
                self._open(name, folder)

    async def enqueue(self, name: str, data: bytes, delay_ms: int) -> str:
        """Add a file to a queue and return its path. Raises OSError, TableIsDropped and UnknownStatusOfInsert."""

        async def add() -> str:
            async with self._writing:
                if self._is_stopped:
                    raise TableIsDropped(f"Table {self.full_name} is dropped or detached, or its server is stopping")
                queue = self.queues.get(name) or self._open(name, self._folder(name))
                self._last_number += 1
                self._environment.fault_points.queued(queue.folder.file(self._last_number))
                try:
                    await queue.folder.add(self._last_number, data)
                except OSError as problem:
                    if self._last_number in queue.folder.pending:
                        raise UnknownStatusOfInsert(f"The rows are queued, but not durably: {problem}") from None
                    raise
                finally:
                    queue.wake(delay_ms)
                return queue.folder.file(self._last_number)

        return await to_the_end(add())

    async def wait_for_room(self) -> None:
        """Apply `bytes_to_delay_insert` and `bytes_to_throw_insert`. Raises DistributedTooManyPendingBytes."""
        settings, events = self.engine.settings, self.initiator.server.events
        name, limit = "bytes_to_throw_insert", settings.bytes_to_throw_insert
        if not 0 < limit < self.pending_bytes:
            name, limit = "bytes_to_delay_insert", settings.bytes_to_delay_insert
            if 0 < limit < self.pending_bytes:
                events.add(ProfileEvent.DISTRIBUTED_DELAYED_INSERTS)
                with suppress(TimeoutError):
                    async with asyncio.timeout(settings.max_delay_to_insert):
                        while self.pending_bytes > limit:
                            await self.reach(Point.BEFORE_WAIT)
                            await asyncio.sleep(_DELAY_STEP_SECONDS)
        if 0 < limit < self.pending_bytes:
            events.add(ProfileEvent.DISTRIBUTED_REJECTED_INSERTS)
            raise DistributedTooManyPendingBytes(
                f"Too many bytes pending for async INSERT into {self.full_name}: {self.pending_bytes} ({name} = "
                f"{limit}). See system.distribution_queue"
            )

    async def flush(self, changes: Changes = lambda options: options) -> None:
        """Send all queues, in parallel. Raises the first error when all have ended."""

        async def error_of(queue: SendQueue) -> ClickHouseError | None:
            try:
                await queue.flush(changes)
            except ClickHouseError as problem:
                return problem
            return None

        async with asyncio.TaskGroup() as group:
            flushes = [group.create_task(error_of(queue)) for _, queue in sorted(self.queues.items())]
        for each in flushes:
            if error := each.result():
                raise error

    async def stop(self) -> None:
        """Refuse new files and stop sending, after one last attempt with `flush_on_detach`."""
        async with self._writing:
            self._is_stopped = True
        try:
            if self.engine.settings.flush_on_detach:
                await self.flush()
        except ClickHouseError as problem:
            log.warning("%s stops with rows in its send queue: %s", self.full_name, problem)
        finally:
            await self._close_queues()

    async def clear(self) -> None:
        """Discard all files, as TRUNCATE and DROP do. Raises OSError."""
        async with self._writing:
            queues = await self._close_queues()
            try:
                if await self._environment.disk.exists(self._path):
                    await self._environment.disk.remove(self._path)
                    await self._environment.disk.fsync_folder(ROOT)
            except OSError:
                if not self._is_stopped:
                    await self.start()
                raise
            for queue in queues:
                queue.folder.pending.clear()

    async def _close_queues(self) -> list[SendQueue]:
        queues, running = list(self.queues.values()), list(self._running.values())
        self.queues, self._running = {}, {}
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running)
        return queues

    def _folder(self, name: str) -> QueueFolder:
        return QueueFolder(self._environment.disk, f"{self._path}/{name}", self.engine.settings)

    def _open(self, name: str, folder: QueueFolder) -> SendQueue:
        failed = partial(self.initiator.server.events.add, ProfileEvent.DISTRIBUTED_ASYNC_INSERTION_FAILURES)
        connect = partial(self._connect, name)
        sender = Sender(self._environment, self.engine.settings, connect, self.reach, self.sends_allowed, failed)
        self.queues[name] = SendQueue(folder, sender)
        with caused_by(()):  # it also sends the rows of later statements
            self._running[name] = self.initiator.tasks.create_task(self.queues[name].run())
        return self.queues[name]

    async def _connect(self, name: str, table: tuple[str, str], settings: SendSettings) -> Connection:
        match = _QUEUE_NAME.fullmatch(name)
        assert match is not None
        shard, replica = int(match[1]), int(match[2] or 0)
        replicas = [each for found in self.layout[shard - 1 : shard] for each in found.replicas]
        if not (replicas := replicas[replica - 1 : replica] if replica else replicas):
            raise IncorrectFileName(
                f"Cluster {self.engine.cluster} has no {name}: restore its layout, or TRUNCATE {self.full_name} to "
                "discard the queued rows"
            )
        return await self.initiator.connections.to_shard(replicas, table, settings)
