"""Flush asynchronous inserts on time and report the outcome of each.

Each insert keeps its own token for the table to deduplicate by. A crash loses the waiting rows, none of which was
reported as stored. A graceful shutdown flushes first, as with `async_insert_queue_flush_on_shutdown`.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

import pyarrow as pa

from coordinator.primitives.shielded import shielded
from replica.api.causes import CAUSES
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome, RowSource
from replica.api.errors import Aborted, ClickHouseError, TimeoutExceeded, UnknownStatusOfInsert
from replica.dedup.mode import Deduplication
from replica.dedup.tokens import SourceToken
from replica.replication.async_insert.buffers import Buffer, Buffers, QueuedInsert, Shape
from replica.replication.async_insert.busy_timeout import require_usable
from replica.schema import TableSchema
from replica.storage.runtime.environment import Clock
from replica.storage.runtime.insert_memory import BLOCK_COPIES, require_server_memory

MOST_FLUSHED = 1000
"""How many inserts the log keeps."""

_STOP_SECONDS = 30.0
_NO_ROWS = pa.Table.from_batches([], pa.schema([]))

AsCurrent = Callable[[tuple[str, str], TableSchema, pa.Table], Awaitable[pa.Table]]


class InsertTogether(Protocol):
    """Inserts what was put together, as `Server.insert_together`."""

    async def __call__(
        self, database: str, table: str, options: InsertOptions, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome: ...


@dataclass(frozen=True, slots=True)
class FlushedInsert:
    """A row of system.asynchronous_insert_log. `insert` has no block, and `flushed` is in seconds since 1970."""

    shape: Shape
    insert: QueuedInsert
    timeout_ms: int
    flush_query_id: str
    flushed: float
    exception: str
    rows: int
    bytes: int


class AsyncInserts:
    """The asynchronous inserts of one server: those that wait, and a `log` of the last ones that were flushed."""

    def __init__(
        self,
        clock: Clock,
        insert_together: InsertTogether,
        as_current: AsCurrent | None = None,
        memory_mib: float = math.inf,
    ) -> None:
        self._memory_mib = memory_mib
        self._unflushed_bytes = 0
        self._as_current = as_current
        self._clock = clock
        self._insert_together = insert_together
        self._buffers = Buffers()
        self._answers: dict[QueuedInsert, asyncio.Future[BlockOutcome]] = {}
        self._changed = asyncio.Event()
        self._flushing: dict[asyncio.Task[BlockOutcome], Shape] = {}
        self._is_open = False
        self._came = 0
        self._flushes = 0
        self.log: deque[FlushedInsert] = deque(maxlen=MOST_FLUSHED)

    def __iter__(self) -> Iterator[Buffer]:
        """Those that wait, the oldest first."""
        return iter(self._buffers)

    @property
    def has_unflushed(self) -> bool:
        """True while an insert waits, or is being flushed."""
        return bool(self._answers)

    async def run(self) -> None:
        """Flush what is due; until cancelled, and then everything that still waits."""
        loop = asyncio.get_running_loop()
        self._is_open = True
        try:
            while True:
                self._changed.clear()
                for buffer in self._buffers.take_due(loop.time()):
                    self._begin_to_flush(buffer)
                due = self._buffers.next_due
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout_at(due):
                        await self._changed.wait()
        finally:
            self._is_open = False
            try:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_STOP_SECONDS):
                        await self.flush()
            finally:
                for stuck in self._flushing:
                    stuck.cancel()

    async def insert(
        self,
        database: str,
        table: str,
        options: InsertOptions,
        block: pa.Table,
        deduplication: Deduplication,
        schema: TableSchema | None = None,
    ) -> BlockOutcome:
        """Queue the rows and return their outcome: after the flush with `wait_for_async_insert`, otherwise at
        once.

        `block` has the types of its table, and `deduplication` is the table's current decision, for a response before
        the flush. Raises InvalidSettingValue as `require_usable`, Aborted while the server starts or stops,
        MemoryLimitExceeded if too much waits, and what the insert raises; UnknownStatusOfInsert when its flush is cut
        off. A cancelled insert is still flushed.
        """
        require_usable(options)
        insert = self._add(database, table, options, block, schema)
        answer = self._answers[insert]
        if not options.wait_for_async_insert:
            return _without_answer(insert, deduplication, InsertStatus.QUEUED)
        seconds = options.wait_for_async_insert_timeout
        try:
            async with asyncio.timeout(seconds):
                return await shielded(answer)
        except TimeoutError:
            error = f"the rows are still queued after {seconds} s (wait_for_async_insert_timeout); retry the insert"
            return _without_answer(insert, deduplication, InsertStatus.UNKNOWN, error, TimeoutExceeded.code)

    async def flush(self, wanted: Callable[[Shape], bool] = lambda shape: True) -> None:
        """Flush what waits in these shapes now, and return when that and all earlier flushes of them have ended.

        ClickHouse: SYSTEM FLUSH ASYNC INSERT QUEUE.
        """
        for buffer in self._buffers.take(lambda buffer: wanted(buffer.shape)):
            self._begin_to_flush(buffer)
        if flushing := [flush for flush, shape in self._flushing.items() if wanted(shape)]:
            await asyncio.wait(flushing)

    def _add(
        self, database: str, table: str, options: InsertOptions, block: pa.Table, schema: TableSchema | None
    ) -> QueuedInsert:
        if not self._is_open:
            raise Aborted("This server is starting or stopping and does not accept asynchronous inserts: try again")
        unflushed = self._unflushed_bytes + block.nbytes
        require_server_memory(BLOCK_COPIES * unflushed, self._memory_mib)
        self._unflushed_bytes = unflushed
        self._came += 1
        if options.insert_deduplication_token and options.row_source is RowSource.UNSTABLE_SELECT:
            # The token makes it stable, and the batch's options have no token.
            options = replace(options, row_source=RowSource.STABLE_SELECT)
        shared = options if options.is_token_in_text else replace(options, insert_deduplication_token="")
        shape = Shape(database, table, tuple(block.column_names), shared, schema)
        query_id = options.query_id or f"insert-{self._came}"
        insert = QueuedInsert(query_id, self._clock.now(), options.insert_deduplication_token, block, CAUSES.get())
        loop = asyncio.get_running_loop()
        self._answers[insert] = loop.create_future()
        self._answers[insert].add_done_callback(_heard)
        self._buffers.add(shape, insert, loop.time())
        self._changed.set()
        return insert

    def _begin_to_flush(self, buffer: Buffer) -> None:
        self._flushes += 1
        flush = asyncio.create_task(self._flush(buffer))
        self._flushing[flush] = buffer.shape
        flush.add_done_callback(partial(self._flushed, buffer, f"flush-{self._flushes}"))

    async def _flush(self, buffer: Buffer) -> BlockOutcome:
        CAUSES.set(tuple(cause for insert in buffer.inserts for cause in insert.causes))
        shape = buffer.shape
        tokens = [SourceToken(each.block.num_rows, each.token) for each in buffer.inserts]
        block = pa.concat_tables([each.block for each in buffer.inserts])
        if self._as_current is not None and shape.schema is not None:
            block = await self._as_current((shape.database, shape.table), shape.schema, block)
        return await self._insert_together(shape.database, shape.table, shape.options, tokens, block)

    def _flushed(self, buffer: Buffer, flush_query_id: str, flush: asyncio.Task[BlockOutcome]) -> None:
        """Resolve every waiting insert, even if the flush was cancelled before it began."""
        del self._flushing[flush]
        outcome, now = _outcome_of(flush), self._clock.now()
        if isinstance(outcome, BlockOutcome) and outcome.status in (InsertStatus.STORED, InsertStatus.DUPLICATE):
            self._buffers.flushed(buffer.shape, flush.get_loop().time())
        for number, insert in enumerate(buffer.inserts):
            end = _answer(outcome, number, insert) if isinstance(outcome, BlockOutcome) else outcome
            rows, size, emptied = insert.block.num_rows, insert.block.nbytes, replace(insert, block=_NO_ROWS)
            self.log.append(
                FlushedInsert(
                    buffer.shape, emptied, buffer.timeout_ms, flush_query_id, now, _exception(end), rows, size
                )
            )
            self._unflushed_bytes -= size
            answer = self._answers.pop(insert)
            if isinstance(end, ClickHouseError):
                answer.set_exception(end)
            else:
                answer.set_result(end)


def _outcome_of(flush: asyncio.Task[BlockOutcome]) -> BlockOutcome | ClickHouseError:
    """What a flush has come to. One that was cut off, or failed in no way that is known, may have stored the rows."""
    if flush.cancelled():
        return UnknownStatusOfInsert(
            "The insert was interrupted, so the rows may or may not be stored: retry the insert"
        )
    problem = flush.exception()
    if problem is None:
        return flush.result()
    if isinstance(problem, ClickHouseError):
        return problem
    message = "An asynchronous insert failed unexpectedly"
    flush.get_loop().call_exception_handler({"message": message, "exception": problem, "task": flush})
    return UnknownStatusOfInsert(
        f"{message}, so the rows may or may not be stored: {type(problem).__name__}: {problem}. Retry the insert"
    )


def _heard(answer: asyncio.Future[BlockOutcome]) -> None:
    """The caller need not wait, so keep asyncio from reporting an unretrieved exception."""
    if not answer.cancelled():
        answer.exception()


def _without_answer(
    insert: QueuedInsert, deduplication: Deduplication, status: InsertStatus, error: str = "", code: int = 0
) -> BlockOutcome:
    rows = insert.block.num_rows
    part = PartOutcome(partition_id="", status=status, rows=rows, error=error, error_code=code)
    return BlockOutcome(0, rows, (part,), str(deduplication))


def _answer(outcome: BlockOutcome, number: int, insert: QueuedInsert) -> BlockOutcome:
    """Return one insert's share of the outcome of its batch."""
    if not outcome.inserts:  # the batch was written or passed on as one insert
        return replace(outcome, rows=insert.block.num_rows)
    parts = outcome.inserts[number]
    rows = sum(part.rows for part in parts)
    return replace(outcome, rows=rows, parts=parts, inserts=())


def _exception(end: BlockOutcome | ClickHouseError) -> str:
    if isinstance(end, ClickHouseError):
        return f"{end.message} ({end.name})"
    errors = [part.error for part in end.parts if part.status in (InsertStatus.NOT_STORED, InsertStatus.UNKNOWN)]
    return "; ".join([*errors, *(view.error for view in end.views if view.error)])
