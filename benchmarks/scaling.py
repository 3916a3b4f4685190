"""CPU time per part at two sizes of the table and the queue. It includes both replicas and the coordinator."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from benchmarks.blocks import Block
from benchmarks.catch_up import insert_single_rows
from benchmarks.our_pair import OurPair
from benchmarks.pair import wait_until_replicated
from benchmarks.report import Row, compared

_FEW, _MANY = 200, 2000
_TARGET = 1.3


def scaling() -> list[Row]:
    with TemporaryDirectory(prefix="chsim-bench-") as name, OurPair(Path(name, "pair"), None, fsync=False) as pair:
        with closing(pair.connect(0)) as connection:
            connection.insert(Block(0, 10_000))  # loads the hash kernel
        wait_until_replicated(pair)
        few, many = _costs(pair, range(_FEW)), _costs(pair, range(_FEW, _FEW + _MANY))
    return [
        compared(f"CPU per {what}, {_MANY:,} queued parts", ours, f"{_FEW} parts", base, "{:.2f} ms", False, _TARGET)
        for what, ours, base in zip(("insert", "fetch"), many, few, strict=True)
    ]


def _costs(pair: OurPair, keys: range) -> tuple[float, float]:
    """Queue a fetch for each key. Return the milliseconds per insert at the end, and per fetch."""

    def fetch() -> None:
        pair.query(1, "SYSTEM START FETCHES t")
        wait_until_replicated(pair)

    pair.query(1, "SYSTEM STOP FETCHES t")
    insert_single_rows(pair, keys[:-_FEW])
    inserts = _cpu_ms(pair, lambda: insert_single_rows(pair, keys[-_FEW:]))
    return inserts / _FEW, _cpu_ms(pair, fetch) / len(keys)


def _cpu_ms(pair: OurPair, work: Callable[[], None]) -> float:
    def used() -> float:
        return float(sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pair.pids.values()))

    before = used()
    work()
    return 1000 * (used() - before)
