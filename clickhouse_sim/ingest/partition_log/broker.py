"""The broker batches pushes that arrive while the database is busy into one flush."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol, TypeVar

from clickhouse_sim.ingest.partition_log.log import LogStats, PartitionLog, PartitionsBusy, fused_request
from clickhouse_sim.ingest.partition_log.messages import AckItem, AckStatus, Popped, PushItem, QueueOptions, Receipt

LARGEST_FLUSH = 10_000
"""Items of one flush; a request is never split."""
LARGEST_FLUSH_BYTES = 64 << 20
"""Maximum payload bytes per flush, because databases limit the size of a row."""

T = TypeVar("T")
_BatchKey = frozenset[tuple[str, str]]
"""The partitions of the requests in one queue."""
_SHARED: _BatchKey = frozenset()


class Worker(Protocol):
    """Runs blocking database jobs. Unless the broker is `concurrent`, it must run them one at a time, in order."""

    def __call__(self, work: Callable[[], T], /) -> Awaitable[T]: ...


@dataclass(frozen=True, slots=True)
class _Waiting:
    """The distinct items of one request and the future for their receipts."""

    items: Sequence[PushItem]
    partitions: _BatchKey
    size: int
    receipts: asyncio.Future[list[Receipt]]


class Broker:
    """Serves a `PartitionLog` to many clients. Methods raise the log's errors; a failed flush fails all its requests.

    Pushes share one queue, which runs one flush at a time. With `concurrent`, which needs a thread-safe storage, a
    request that finds a partition locked moves to a separate queue for its set of partitions and delays no others.
    """

    def __init__(self, log: PartitionLog, worker: Worker, *, concurrent: bool = False) -> None:
        self._log = log
        self._worker = worker
        self._concurrent = concurrent
        self._waiting: dict[_BatchKey, list[_Waiting]] = {}
        self._flushing: dict[_BatchKey, asyncio.Task[None]] = {}
        self.flushes = 0
        """The number of flushes so far."""

    async def push(self, items: Sequence[PushItem]) -> list[Receipt]:
        fused, size = fused_request(items)
        if not items:
            return []
        receipts: asyncio.Future[list[Receipt]] = asyncio.get_running_loop().create_future()
        key = frozenset((item.queue, item.partition) for item in items)
        waiting = _Waiting([items[place] for place in fused.leaders], key, size, receipts)
        self._enqueue(key if key in self._flushing else _SHARED, waiting)
        return fused.shared(await receipts)

    async def pop(self, queue: str, partition: str | None, group: str, batch: int, lease_seconds: int) -> Popped:
        return await self._worker(
            lambda: self._log.pop(queue, partition, group=group, batch=batch, lease_seconds=lease_seconds)
        )

    async def ack(self, items: Sequence[AckItem]) -> list[AckStatus]:
        return await self._worker(lambda: self._log.ack(items))

    async def transaction(self, items: Sequence[PushItem], acks: Sequence[AckItem]) -> list[Receipt]:
        return await self._worker(lambda: self._log.transaction(items, acks))

    async def configure(self, queue: str, options: QueueOptions) -> None:
        await self._worker(lambda: self._log.configure(queue, options))

    async def retain(self) -> None:
        await self._worker(self._log.retain)

    async def stats(self) -> LogStats:
        return await self._worker(self._log.stats)

    async def close(self) -> None:
        """Wait for pending flushes, then close the database."""
        while self._flushing:
            await next(iter(self._flushing.values()))
        await self._worker(self._log.close)

    def _enqueue(self, key: _BatchKey, waiting: _Waiting) -> None:
        self._waiting.setdefault(key, []).append(waiting)
        if key not in self._flushing:
            self._flushing[key] = asyncio.create_task(self._flush_all(key))

    def _divert(self, batch: Sequence[_Waiting], busy: set[tuple[str, str]]) -> None:
        """Move all requests for busy partitions out of the shared queue, keeping their order."""
        pending, self._waiting[_SHARED] = [*batch, *self._waiting[_SHARED]], []
        for waiting in pending:
            self._enqueue(waiting.partitions if waiting.partitions & busy else _SHARED, waiting)

    async def _flush_all(self, key: _BatchKey) -> None:
        """Flush until no request with this key is waiting."""
        try:
            while self._waiting[key]:
                await self._flush(key, self._take(self._waiting[key]))
        finally:
            del self._flushing[key], self._waiting[key]

    async def _flush(self, key: _BatchKey, batch: Sequence[_Waiting]) -> None:
        items = [item for waiting in batch for item in waiting.items]
        flush = self._log.try_flush if self._concurrent and key == _SHARED else self._log.flush
        self.flushes += 1
        try:
            receipts = await self._worker(lambda: flush(items))
        except PartitionsBusy as busy:
            self.flushes -= 1
            self._divert(batch, busy.names)
            return
        except Exception as problem:  # re-raised in every waiting request
            for waiting in batch:
                if not waiting.receipts.done():
                    waiting.receipts.set_exception(problem)
            return
        begin = 0
        for waiting in batch:
            end = begin + len(waiting.items)
            if not waiting.receipts.done():  # it may have stopped waiting
                waiting.receipts.set_result(receipts[begin:end])
            begin = end

    def _take(self, queued: list[_Waiting]) -> list[_Waiting]:
        """As many requests as fit into a flush, first come first served."""
        taken, items, size = 0, 0, 0
        for waiting in queued:
            items += len(waiting.items)
            size += waiting.size
            if taken and (items > LARGEST_FLUSH or size > LARGEST_FLUSH_BYTES):
                break
            taken += 1
        batch = queued[:taken]
        del queued[:taken]
        return batch
