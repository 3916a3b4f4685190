"""A bounded map for values that can be recomputed."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import ValuesView
from typing import Generic, TypeVar

SOFT_CAP = 100_000

K = TypeVar("K")
V = TypeVar("V")


class SoftMap(Generic[K, V]):
    """Keeps the `cap` entries that were written last, so that no churn of names can make it grow for ever."""

    def __init__(self, cap: int = SOFT_CAP) -> None:
        self._cap = cap
        self._values: OrderedDict[K, V] = OrderedDict()

    def get(self, key: K, default: V) -> V:
        return self._values.get(key, default)

    def find(self, key: K) -> V | None:
        return self._values.get(key)

    def __setitem__(self, key: K, value: V) -> None:
        self._values[key] = value
        self._values.move_to_end(key)
        if len(self._values) > self._cap:
            self._values.popitem(last=False)

    def __len__(self) -> int:
        return len(self._values)

    def values(self) -> ValuesView[V]:
        return self._values.values()
