"""Garbage collection in our own processes. Library code must leave it to the importing program."""

from __future__ import annotations

import atexit
import gc

_YOUNG_OBJECTS = 10_000


def collect_less_often() -> None:
    """Avoid scanning modules repeatedly while they are imported, znodes while they grow, and everything at exit."""
    gc.set_threshold(_YOUNG_OBJECTS)
    atexit.register(gc.freeze)
