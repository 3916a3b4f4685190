"""The order of a queue's entries, indexed so that selection can skip all that wait for the same cause."""

from __future__ import annotations

import heapq
import itertools
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Container, Iterator
from operator import itemgetter
from typing import Generic, TypeVar

T = TypeVar("T")

NOT_HELD = ""
TIMED = "timed"

_ROUNDING_SECONDS = 0.002  # a backoff is computed in whole milliseconds


class ExecutionOrder(Generic[T]):
    """An ordered set. Each item is held by one cause, or by `NOT_HELD`. Do not change it while iterating."""

    def __init__(self) -> None:
        self._numbers = itertools.count(1)
        self._places: dict[T, tuple[str, int]] = {}
        self._by_cause: dict[str, list[tuple[int, T]]] = defaultdict(list)  # each sorted by position
        self._ends: list[tuple[float, int, T]] = []  # sorted
        self._end_of: dict[T, float] = {}

    def items(self, skipped_causes: Container[str] = ()) -> Iterator[T]:
        """Iterate in order. Items held by the skipped causes cost nothing."""
        lists = [held for cause, held in self._by_cause.items() if held and cause not in skipped_causes]
        return map(itemgetter(1), lists[0] if len(lists) == 1 else heapq.merge(*lists))

    def not_held(self) -> Iterator[T]:
        return map(itemgetter(1), self._by_cause[NOT_HELD])

    def add(self, item: T, *, first: bool = False) -> None:
        number = next(self._numbers)
        self._place(item, NOT_HELD, -number if first else number)

    def remove(self, item: T) -> None:
        cause, position = self._places.pop(item)
        held = self._by_cause[cause]
        del held[bisect_left(held, position, key=itemgetter(0))]
        if cause == TIMED:
            del self._ends[bisect_left(self._ends, (self._end_of.pop(item), position))]

    def hold(self, item: T, cause: str) -> None:
        """Change the item's cause and keep its position."""
        previous, position = self._places[item]
        if cause != previous:
            self.remove(item)
            self._place(item, cause, position)

    def hold_until(self, item: T, end: float) -> None:
        """Hold an item by `TIMED` until `release` reaches the time. It must not be held by `TIMED` already."""
        self.hold(item, TIMED)
        self._end_of[item] = end
        insort(self._ends, (end, self._places[item][1], item))

    def release(self, now: float) -> None:
        """Release the timed items whose end has come, or is within a rounding error."""
        for item in self._ending_by(now):
            self.hold(item, NOT_HELD)

    def next_released(self) -> list[T]:
        """Return the timed items that end first."""
        return self._ending_by(self._ends[0][0]) if self._ends else []

    def _ending_by(self, time: float) -> list[T]:
        return [item for _, _, item in self._ends[: bisect_left(self._ends, (time + _ROUNDING_SECONDS,))]]

    def _place(self, item: T, cause: str, position: int) -> None:
        self._places[item] = cause, position
        insort(self._by_cause[cause], (position, item))
