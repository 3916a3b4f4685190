"""Keep the engine's answers to questions that several replicas or runs of one process ask."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar
from weakref import WeakValueDictionary

from coordinator.primitives.brief import before_waiting

_T = TypeVar("_T")


class Memo(Generic[_T]):
    """A thread-safe cache that evicts the least recently used answers once their sizes exceed `capacity`.

    Unlike with `lru_cache`, replicas that ask at the same moment, as after ON CLUSTER, share one computation.
    """

    def __init__(self, capacity: int) -> None:
        self._free = self._capacity = capacity
        self._answers: dict[Hashable, tuple[_T, int]] = {}  # the least recently used first
        self._forget_threads()
        os.register_at_fork(after_in_child=self._forget_threads)

    def _forget_threads(self) -> None:
        self._computing: WeakValueDictionary[Hashable, threading.Semaphore] = WeakValueDictionary()
        self._lock = threading.Lock()

    def cache_clear(self) -> None:
        with self._lock:
            self._answers, self._free = {}, self._capacity

    def get(self, key: Hashable, compute: Callable[[], _T], size: Callable[[_T], int]) -> _T:
        """Return the answer for the key. An error of `compute` is passed on, and not kept."""
        if found := self._find(key):
            return found[0]
        before_waiting()
        with self._lock:
            turn = self._computing.setdefault(key, threading.Semaphore())
        with turn:
            if found := self._find(key):
                return found[0]
            answer = compute()
            self._keep(key, answer, size(answer))
        return answer

    def _find(self, key: Hashable) -> tuple[_T, int] | None:
        with self._lock:
            if found := self._answers.pop(key, None):
                self._answers[key] = found
        return found

    def _keep(self, key: Hashable, answer: _T, size: int) -> None:
        if size > self._capacity // 8:  # it would displace too many others
            return
        with self._lock:
            self._answers[key] = (answer, size)
            self._free -= size
            while self._free < 0:
                self._free += self._answers.pop(next(iter(self._answers)))[1]
