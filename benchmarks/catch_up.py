"""Time a replica that missed many one-row inserts, from process start until it has every row.

Merges are off, so each part is fetched separately.
"""

from __future__ import annotations

import time
from contextlib import ExitStack, closing

from benchmarks.blocks import Block
from benchmarks.insert import seconds_of_inserts
from benchmarks.pair import Pair
from benchmarks.pairs import pairs
from benchmarks.processes import wait_until
from benchmarks.report import Row, compared

_TARGET = 1.5
_CLIENTS = 4
_SECONDS = 600.0


def catch_up(absent_for: int, *, on_zookeeper: bool) -> list[Row]:
    """`absent_for` is how many inserts the replica misses."""
    with pairs(on_zookeeper=on_zookeeper) as measured:
        # One after the other, so that the other pairs are idle while one catches up.
        seconds = {pair.name: _seconds_to_catch_up(pair, absent_for) for pair in measured.all}
        theirs = None if measured.real is None else seconds[measured.real.name]
        beside = "" if measured.real is None else measured.real.name
        rows = [
            compared(
                f"catch up after {absent_for:,} one-row inserts, on {pair.name}",
                seconds[pair.name],
                beside,
                theirs,
                "{:,.1f} s",
                False,
                _TARGET if pair is measured.ours[0] else None,
            )
            for pair in measured.ours
        ]
        return [*rows, *measured.missing()]


def _seconds_to_catch_up(pair: Pair, absent_for: int) -> float:
    pair.stop(1)
    insert_single_rows(pair, range(absent_for))
    started = time.perf_counter()
    pair.start(1)
    wait_until(lambda: pair.rows(1) >= absent_for, f"{pair.name}: the absent replica has all rows", _SECONDS)
    return time.perf_counter() - started


def insert_single_rows(pair: Pair, keys: range) -> None:
    """Insert each key as a block of its own into the first replica."""
    with ExitStack() as stack:
        connections = [stack.enter_context(closing(pair.connect(0))) for _ in range(_CLIENTS)]
        blocks = [Block(key, 1) for key in keys]
        seconds_of_inserts([(each, blocks[start::_CLIENTS]) for start, each in enumerate(connections)])
