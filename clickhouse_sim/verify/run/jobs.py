"""Compute results ahead of time on several backends, for a caller that takes them in order."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from queue import Empty, SimpleQueue
from typing import Generic, TypeVar

from clickhouse_sim.verify.backends import Backend

Task = TypeVar("Task", bound=Hashable)
Result = TypeVar("Result")


class Jobs(Generic[Task, Result]):
    """`work` runs a task on a backend, and must end soon after its event is set. One job needs no thread."""

    def __init__(
        self,
        count: int,
        first: Backend,
        new_backend: Callable[[], Backend],
        work: Callable[[Backend, threading.Event, Task], Result],
    ) -> None:
        self._count = count
        self._first = first
        self._new_backend = new_backend
        self._work = work
        self._cancelled = threading.Event()
        self._idle: SimpleQueue[Backend] = SimpleQueue()
        self._idle.put(first)
        self._backends = ExitStack()
        self._pool = ThreadPoolExecutor(count, "chsim job")
        self._futures: dict[Task, Future[Result]] = {}

    def expect(self, tasks: Iterable[Task]) -> None:
        """Start these tasks in this order, in place of any others that have not started."""
        self._futures = {task: future for task, future in self._futures.items() if not future.cancel()}
        for task in tasks if self._count > 1 else ():
            if task not in self._futures:
                self._futures[task] = self._pool.submit(self._on_idle_backend, task)

    def result(self, task: Task) -> Result:
        if self._count == 1:
            return self.alone(task)
        return (self._futures.pop(task, None) or self._pool.submit(self._on_idle_backend, task)).result()

    def alone(self, task: Task) -> Result:
        """Run a task on the first backend while no other runs. Call `expect` afterwards."""
        self.expect(())
        wait(self._futures.values())
        return self._work(self._first, self._cancelled, task)

    def close(self) -> None:
        self._cancelled.set()
        try:
            self._pool.shutdown(cancel_futures=True)
        finally:
            self._backends.close()

    def _on_idle_backend(self, task: Task) -> Result:
        try:
            backend = self._idle.get_nowait()
        except Empty:
            backend = self._backends.enter_context(closing(self._new_backend()))
        try:
            return self._work(backend, self._cancelled, task)
        finally:
            self._idle.put(backend)
