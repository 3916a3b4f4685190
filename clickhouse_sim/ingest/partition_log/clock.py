"""The partition log's default clocks."""

from __future__ import annotations

import time


def wall_microseconds() -> int:
    """Return Unix time in microseconds, the database clock for SQLite."""
    return time.time_ns() // 1000


def steady_seconds() -> float:
    """Return monotonic seconds."""
    return time.monotonic()
