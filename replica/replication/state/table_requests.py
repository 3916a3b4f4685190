"""What is being asked of one table at this moment, and how all of it ends when the table goes."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from coordinator.primitives.shielded import shielded
from replica.api.errors import Aborted, ClickHouseError

T = TypeVar("T")


class TableRequests:
    """Inserts run to completion; other waiting requests fail."""

    def __init__(self) -> None:
        self._refusal: ClickHouseError | None = None
        self._inserts = 0
        self._waiting: list[asyncio.Task[Any]] = []
        self._storing: list[asyncio.Task[Any]] = []
        self._insert_ended = asyncio.Event()

    def check(self) -> None:
        """Raises the error that says why nothing is to begin any more, once `end` was called."""
        if self._refusal is not None:
            raise self._refusal

    @contextmanager
    def insert(self) -> Iterator[None]:
        """An insert runs as long as the `with` block. Raises as `check`."""
        self.check()
        with self.using_files():
            yield

    @contextmanager
    def using_files(self) -> Iterator[None]:
        """`end` waits for the `with` block, so the table's folder does not move during it."""
        self._inserts += 1
        try:
            yield
        finally:
            self._inserts -= 1
            self._insert_ended.set()

    async def run_to_its_end(self, storing: Coroutine[Any, Any, T]) -> T:
        """Run a step of an insert that must complete even if its caller is cancelled."""
        task = asyncio.create_task(storing)
        self._storing.append(task)
        task.add_done_callback(self._storing.remove)
        return await shielded(task)

    async def wait_for(self, request: Coroutine[Any, Any, T]) -> T:
        """The result of a request that may be cut off. Raises Aborted when the table goes meanwhile."""
        task = asyncio.create_task(request)
        self._waiting.append(task)
        task.add_done_callback(self._waiting.remove)
        try:
            self.check()
            await asyncio.wait([task])
        finally:
            task.cancel()
        if task.cancelled():
            raise Aborted(f"The request was aborted: {self._refusal}")
        return task.result()

    async def end(self, refusal: ClickHouseError) -> None:
        """Refuse what comes from now on, end what waits, and return when the running inserts have ended."""
        self._refusal = refusal
        waiting = list(self._waiting)
        for task in waiting:
            task.cancel()
        if waiting:
            await asyncio.wait(waiting)
        while self._inserts:
            self._insert_ended.clear()
            await self._insert_ended.wait()
        if self._storing:
            await asyncio.wait(self._storing)

    async def abort(self, refusal: ClickHouseError) -> None:
        """As `end`, when the server stops: inserts end where they are, and the next start finds out about them."""
        for task in self._storing:
            task.cancel()
        await self.end(refusal)
