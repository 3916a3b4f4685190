"""Garbage collection in long-running servers."""

from __future__ import annotations

import gc

_YOUNG_OBJECTS = 20_000


def collect_less_often() -> None:
    """Exempt the imported modules, and stop scanning every znode or part after each few requests."""
    gc.freeze()
    gc.set_threshold(_YOUNG_OBJECTS)
