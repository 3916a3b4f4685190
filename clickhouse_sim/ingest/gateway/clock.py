"""The gateway's default clock."""

from __future__ import annotations

import time
from collections.abc import Callable


def steady_clock() -> Callable[[], float]:
    """Return a monotonic clock in Unix milliseconds, so that clock adjustments cannot expire identities."""
    ahead = time.time() - time.monotonic()
    monotonic = time.monotonic
    return lambda: (monotonic() + ahead) * 1000
