"""Run blocking calls for the event loop, with few hand-overs between threads.

`run_in_executor` chains two futures for each call, which costs more than writing a small part. A thread here takes
one job after another from a queue, and waits briefly for more before it returns to the executor.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, TypeVar, cast

from coordinator.primitives.brief import Brief, NeedsThread

T = TypeVar("T")

_LINGER_SECONDS = 0.1

_Job = tuple[Callable[[], Any], "asyncio.Future[Any]"]


class ThreadPool:
    """Runs at most `threads` jobs at a time, in order. A job that is cancelled before its turn is not started."""

    def __init__(self, threads: int, name: str) -> None:
        self._executor = ThreadPoolExecutor(threads, thread_name_prefix=name)
        self._mutex = threading.Lock()
        self._jobs: deque[_Job] = deque()
        self._lingering: list[threading.Lock] = []  # releasing one wakes its thread
        self._unused_threads = threads
        self._closed = False

    def run(self, job: Callable[[], T]) -> asyncio.Future[T]:
        """Queue a job and return the future of its result. Raises RuntimeError after `close`."""
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        with self._mutex:
            if self._closed:
                raise RuntimeError("the thread pool is closed")
            self._jobs.append((job, result))
            if self._lingering:
                self._lingering.pop().release()
            elif self._unused_threads:
                self._executor.submit(self._work)
                self._unused_threads -= 1
        return result

    async def run_unless_brief(self, job: Callable[[], T]) -> T:
        """As `run`, but try a `Brief` job on the event loop, ahead of the queue."""
        if isinstance(job, Brief):
            await asyncio.sleep(0)  # a series of them must not starve other tasks
            if not self._closed:
                with suppress(NeedsThread):
                    return cast(T, job.attempt())
        return await self.run(job)

    def close(self, *, wait: bool) -> None:
        """Either wait for all jobs, or cancel the queued ones and let the running ones end by themselves."""
        with self._mutex:
            self._closed = True
            while self._jobs and not wait:
                _, result = self._jobs.pop()
                _on_loop(result, result.cancel, None)
            while self._lingering:
                self._lingering.pop().release()
        self._executor.shutdown(wait=wait)

    def _work(self) -> None:
        wake_up = threading.Lock()
        wake_up.acquire()
        while job := self._next_job(wake_up):
            _execute(*job)
            del job  # it may hold a large block

    def _next_job(self, wake_up: threading.Lock) -> _Job | None:
        timed_out = False
        while True:
            with self._mutex:
                if timed_out and not wake_up.acquire(blocking=False):
                    self._lingering.remove(wake_up)
                if self._jobs:
                    return self._jobs.popleft()
                if timed_out or self._closed:
                    self._unused_threads += 1
                    return None
                self._lingering.append(wake_up)
            timed_out = not wake_up.acquire(timeout=_LINGER_SECONDS)


def _execute(job: Callable[[], T], result: asyncio.Future[T]) -> None:
    if result.cancelled():
        return
    try:
        value = job()
    except BaseException as problem:
        # A future cannot carry StopIteration.
        error = RuntimeError("a job raised StopIteration") if isinstance(problem, StopIteration) else problem
        _on_loop(result, result.set_exception, error)
    else:
        _on_loop(result, result.set_result, value)


def _on_loop(result: asyncio.Future[Any], resolve: Callable[[T], object], value: T) -> None:
    with suppress(RuntimeError):  # the loop is closed
        result.get_loop().call_soon_threadsafe(lambda: result.done() or resolve(value))
