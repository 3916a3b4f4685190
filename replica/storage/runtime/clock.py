"""The wall clock of the machine: the real adapter of the `Clock` port."""

from __future__ import annotations

import time


class WallClock:
    """Return the system's seconds since 1970, which jump when the clock is set."""

    def now(self) -> float:
        return time.time()
