"""Send the queued blocks of one destination, in order, until each is acknowledged or known to be broken.

A file is removed only after the shard's response, so delivery is at least once. ClickHouse:
DistributedAsyncInsertDirectoryQueue.cpp and DistributedAsyncInsertBatch.cpp.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from replica.api.commands import InsertOptions
from replica.api.errors import ChecksumDoesntMatch, ClickHouseError, as_clickhouse_error, error_class
from replica.api.fault_points import Point
from replica.cluster.distributed import queue_file
from replica.cluster.distributed.connections import Connection
from replica.cluster.distributed.queue_file import Header, QueuedBlock
from replica.cluster.distributed.queue_folder import QueueFolder
from replica.cluster.distributed.settings import SendSettings
from replica.cluster.distributed.shard_insert import ShardInsert
from replica.definition.metadata.distributed import DistributedSettings
from replica.storage.runtime.environment import Environment

log = logging.getLogger(__name__)

# `isDistributedSendBroken`. Its ATTEMPT_TO_READ_AFTER_EOF counts only for the local file, which `_read` checks.
_BROKEN = (
    *("CHECKSUM_DOESNT_MATCH", "EMPTY_DATA_PASSED", "TOO_LARGE_SIZE_COMPRESSED", "CANNOT_READ_ALL_DATA"),
    *("UNKNOWN_CODEC", "CANNOT_DECOMPRESS", "DISTRIBUTED_BROKEN_BATCH_INFO", "DISTRIBUTED_BROKEN_BATCH_FILES"),
)
_SPLITTABLE = (
    *("MEMORY_LIMIT_EXCEEDED", "ARGUMENT_OUT_OF_BOUND", "TOO_MANY_PARTS", "TOO_MANY_BYTES", "TOO_MANY_PARTITIONS"),
    *("TOO_MANY_ROWS_OR_BYTES", "DISTRIBUTED_TOO_MANY_PENDING_BYTES", *_BROKEN),
)
_ERROR_DECAY_SECONDS = 300
_BATCH_LIMITS = SendSettings()  # the server's, not those of an INSERT

Changes = Callable[[InsertOptions], InsertOptions]


@dataclass(frozen=True, slots=True)
class Sender:
    """What a queue needs from its table."""

    environment: Environment
    settings: DistributedSettings
    connect: Callable[[tuple[str, str], SendSettings], Awaitable[Connection]]
    reach: Callable[[Point], Awaitable[None]]
    allowed: asyncio.Event
    on_failure: Callable[[], None]


@dataclass(slots=True)
class _Batch:
    blocks: dict[int, QueuedBlock] = field(default_factory=dict)
    rows: int = 0
    size: int = 0

    def add(self, number: int, block: QueuedBlock) -> None:
        self.blocks[number] = block
        self.rows += block.rows.num_rows
        self.size += block.size

    @property
    def is_full(self) -> bool:
        limits = _BATCH_LIMITS
        return self.rows >= limits.min_insert_block_size_rows or self.size >= limits.min_insert_block_size_bytes


class SendQueue:
    """The public attributes are columns of system.distribution_queue."""

    def __init__(self, folder: QueueFolder, sender: Sender) -> None:
        self.folder = folder
        self.error_count = 0
        self.last_exception = ""
        self.last_exception_time = 0.0
        self.is_sending = False
        self._sender = sender
        self._settings = sender.settings
        self._lock = asyncio.Lock()
        self._woken = asyncio.Event()
        self._delay_ms = 0
        self._decayed_at = asyncio.get_running_loop().time()

    def wake(self, delay_ms: int) -> None:
        """Have an idle queue send after a delay, during which more files may join the batch."""
        self._delay_ms = delay_ms
        self._woken.set()

    async def run(self) -> None:
        """Send in the background, with exponential backoff, until cancelled."""
        while True:
            if not self.folder.pending:
                self._woken.clear()
                await self._woken.wait()
                await asyncio.sleep(self._delay_ms / 1000)
            await self._sender.reach(Point.BEFORE_QUEUE)
            await self._sender.allowed.wait()
            try:
                await self._attempt(self._sender.allowed.is_set, lambda options: options)
            except ClickHouseError as problem:
                log.info("%s: %s", self.folder.path, problem)
                backoff = self._settings.background_insert_sleep_time_ms << min(self.error_count, 32)
                await asyncio.sleep(max(1, min(backoff, self._settings.background_insert_max_sleep_time_ms)) / 1000)
            else:
                if (now := asyncio.get_running_loop().time()) > self._decayed_at + _ERROR_DECAY_SECONDS:
                    self.error_count, self._decayed_at = self.error_count // 2, now

    async def flush(self, changes: Changes = lambda options: options) -> None:
        """Send what is queued now, even if sends are stopped. Raises the first error."""
        await self._attempt(lambda: True, changes)

    async def _attempt(self, may_send: Callable[[], bool], changes: Changes) -> None:
        async with self._lock:
            if not (self.folder.pending and may_send()):
                return
            try:
                self.is_sending = True
                await (self._send_batches if self._settings.background_insert_batch else self._send_files)(
                    may_send, changes
                )
            except (ClickHouseError, OSError) as problem:
                error = as_clickhouse_error(problem)
                self.error_count += 1
                self.last_exception = f"Code: {error.code}. DB::Exception: {error.message}. ({error.name})"
                self.last_exception_time = self._sender.environment.clock.now()
                self._sender.on_failure()
                raise error from None
            finally:
                self.is_sending = False
            self.last_exception = ""

    async def _send_files(self, may_send: Callable[[], bool], changes: Changes) -> None:
        for number in sorted(self.folder.pending):
            if may_send() and (block := await self._read(number)):
                await self._send({number: block}, changes)

    async def _send_batches(self, may_send: Callable[[], bool], changes: Changes) -> None:
        if recorded := self.folder.batch:
            blocks = {number: block for number in recorded if (block := await self._read_for_batch(number))}
            if len(blocks) == len(recorded):  # otherwise the same block cannot be built again
                await self._send_batch(blocks, changes)
            else:
                await self.folder.end_batch()
        batches: dict[Header, _Batch] = {}
        for number in sorted(self.folder.pending):
            if may_send() and (block := await self._read_for_batch(number)):
                batches.setdefault(block.header, _Batch()).add(number, block)
                if batches[block.header].is_full:
                    await self._send_batch(batches.pop(block.header).blocks, changes)
        for batch in batches.values():
            await self._send_batch(batch.blocks, changes)

    async def _send_batch(self, blocks: dict[int, QueuedBlock], changes: Changes) -> None:
        if self.folder.batch != list(blocks):
            await self.folder.begin_batch(list(blocks))
        splits = self._settings.background_insert_split_batch_on_failure and len(blocks) > 1
        try:
            await self._send(blocks, changes, may_break=not splits)
        except ClickHouseError as problem:
            if not (splits and problem.name in _SPLITTABLE):
                raise
            for number, block in blocks.items():  # each is a batch of its own, so that its retry is deduplicated
                await self._send_batch({number: block}, changes)
        await self.folder.end_batch()

    async def _send(self, blocks: dict[int, QueuedBlock], changes: Changes, *, may_break: bool = True) -> None:
        """Send files as one INSERT, and remove them."""
        self._sender.environment.fault_points.sending([self.folder.file(each) for each in blocks])
        try:
            await self._sender.reach(Point.BEFORE_DISTRIBUTED_SEND)
            await self._insert(list(blocks.values()), changes)
            await self._sender.reach(Point.AFTER_DISTRIBUTED_SEND)
        except ClickHouseError as problem:
            if may_break and problem.name in _BROKEN:
                for number in blocks:
                    await self.folder.mark_broken(number)
            what = self.folder.file(min(blocks))
            if len(blocks) > 1:
                what = f"a batch of {len(blocks)} files, from {what}"
            error = error_class(problem.code, problem.name)
            raise error(f"{problem.message.rstrip('.')}: While sending {what}") from None
        await self.folder.remove(list(blocks))

    async def _insert(self, blocks: Sequence[QueuedBlock], changes: Changes) -> None:
        header = replace(blocks[0].header, options=changes(blocks[0].header.options))
        connection = await self._sender.connect(header.table, SendSettings.of(header.options))
        insert = ShardInsert(connection, header.columns, header.options, self._sender.environment.workers)
        for block in await insert.blocks([each.rows for each in blocks], is_last=True):
            if failure := (await insert.send(block)).failure():
                raise failure

    async def _read(self, number: int) -> QueuedBlock | None:
        """Return None if the file is gone. Raises ChecksumDoesntMatch after moving a damaged one to `broken/`."""
        try:
            job = partial(queue_file.decode, await self.folder.read(number), self.folder.file(number))
            return await self._sender.environment.workers.run("read queued block", job)
        except FileNotFoundError:
            self.folder.pending.pop(number, None)
            return None
        except ChecksumDoesntMatch as problem:
            log.error("%s, and is moved to broken/", problem)
            await self.folder.mark_broken(number)
            raise

    async def _read_for_batch(self, number: int) -> QueuedBlock | None:
        try:
            return await self._read(number)
        except ChecksumDoesntMatch:
            return None
