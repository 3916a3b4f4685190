"""The selector of a cluster's event loop, which shares the GIL with the threads of a test or of other clusters."""

from __future__ import annotations

import math
import selectors
import time
from collections.abc import Callable

POLL_SECONDS = 0.002


class PacedSelector(selectors.DefaultSelector):
    """While its loop has callbacks to run, polls the sockets only once in `POLL_SECONDS`.

    asyncio polls after every round of callbacks, and an insert takes many short rounds. Each poll releases the
    GIL, so several busy clusters in one process would change threads at every round.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        self._polled_at = -math.inf

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout == 0 and self._clock() - self._polled_at < POLL_SECONDS:
            return []
        events = super().select(timeout)
        self._polled_at = self._clock()
        return events
