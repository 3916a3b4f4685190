"""A limit on fetches or sends: a token bucket that holds one second's bytes (ClickHouse: Throttler.cpp)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable


class Throttler:
    """A rate of 0 is no limit. A table's throttler has the server's as its parent, and both limits apply."""

    def __init__(self, bytes_per_second: int, parent: Throttler | None = None) -> None:
        self._rate = bytes_per_second
        self._parent = parent
        self._full_at = -math.inf  # the loop's time at which the bucket is full again
        self._waiters = 0

    @property
    def is_throttling(self) -> bool:
        return self._waiters > 0 or (self._parent is not None and self._parent.is_throttling)

    async def wait_for(self, size: int, after_wait: Callable[[], None]) -> bool:
        """Use up `size` bytes, and wait until the limits allow them. Return whether that took a wait.

        `after_wait` is also called when the wait is cancelled.
        """
        if seconds := self._take(size):
            self._waiters += 1
            try:
                await asyncio.sleep(seconds)
            finally:
                self._waiters -= 1
                after_wait()
        waited_for_parent = self._parent is not None and await self._parent.wait_for(size, after_wait)
        return waited_for_parent or seconds > 0

    def reserve(self, size: int) -> float:
        """Use up `size` bytes, and return the seconds until the limits allow them."""
        return max(self._take(size), self._parent.reserve(size) if self._parent is not None else 0.0)

    def _take(self, size: int) -> float:
        if not self._rate:
            return 0.0
        now = asyncio.get_running_loop().time()
        self._full_at = max(self._full_at, now) + size / self._rate
        return max(0.0, self._full_at - 1 - now)
