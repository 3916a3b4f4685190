"""Seed searches for tests that need a simulation to reach some state.

A seed's run changes with the code, so such tests try seeds in order and stop at the first success.
"""

from __future__ import annotations

from collections.abc import Iterable

SEARCH = range(1, 301)


def assert_reached(wanted: set[str], runs: Iterable[Iterable[str]]) -> None:
    """Consume runs until they have together produced every wanted name."""
    missing = set(wanted)
    for reached in runs:
        missing.difference_update(reached)
        if not missing:
            return
    raise AssertionError(f"never reached: {sorted(missing)}")
