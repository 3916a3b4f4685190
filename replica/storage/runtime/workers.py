"""CPU-heavy pure jobs on threads: the real adapter of the `Workers` port."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from replica.storage.runtime.thread_pool import ThreadPool

T = TypeVar("T")


class ThreadWorkers:
    """Runs at most `threads` jobs at a time; the others wait in the order they came. A `Brief` one needs no thread.

    A job whose caller is cancelled is not started if it still waits, and its result is dropped if it runs. The
    label is for worlds that record what runs.
    """

    def __init__(self, threads: int) -> None:
        self._threads = ThreadPool(threads, "worker")

    async def run(self, label: str, job: Callable[[], T]) -> T:
        return await self._threads.run_unless_brief(job)

    def close(self) -> None:
        """Drop the jobs that wait; those that run end by themselves."""
        self._threads.close(wait=False)
