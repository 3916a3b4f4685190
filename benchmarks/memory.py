"""Peak resident memory of a replica and its SQL engine, on ten million rows and on one million.

Each table has ten parts with interleaved keys. The strings are random, because compressed files are held in memory.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from functools import cached_property, partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import psutil

from benchmarks.blocks import Block
from benchmarks.our_pair import OurPair
from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared

_PARTS = 10
_SAMPLE_SECONDS = 0.005


class _InterleavedBlock(Block):
    @cached_property
    def keys(self) -> np.ndarray:
        return np.arange(self.first_key, self.rows * _PARTS, _PARTS, dtype=np.uint64)

    @cached_property
    def texts(self) -> np.ndarray:
        digits = np.random.default_rng(self.first_key).integers(ord("0"), ord("9") + 1, self.rows * 16, np.uint8)
        return digits.view("S16")


def memory() -> list[Row]:
    small, large = _peaks(1_000_000), _peaks(10_000_000)
    return [
        compared(f"peak memory of {what}, 10M rows", large[what], "1M rows", small[what], "{:,.0f} MB", False, target)
        for what, target in (("count()", 1.2), ("LIMIT 1", 1.2), ("OPTIMIZE FINAL", 1.5), ("a fetch", None))
    ]


def _peaks(rows: int) -> dict[str, float]:
    with TemporaryDirectory(prefix="chsim-bench-") as name, OurPair(Path(name, "pair"), None, fsync=False) as pair:
        pair.query(1, "SYSTEM STOP FETCHES t")
        with closing(pair.connect(0)) as connection:
            for number in range(_PARTS):
                connection.insert(_InterleavedBlock(number, rows // _PARTS))
        pair.stop(0)  # releases what the allocator kept from the inserts
        pair.start(0)
        pair.query(0, "SELECT 1")
        peaks = {
            what: _peak_mb(pair.pids["r1"], partial(pair.query, 0, sql))
            for what, sql in (
                ("count()", "SELECT count() FROM t"),
                ("LIMIT 1", "SELECT * FROM t LIMIT 1"),
                ("OPTIMIZE FINAL", "OPTIMIZE TABLE t FINAL"),
            )
        }
        fetch = ("SYSTEM START FETCHES t", "SYSTEM SYNC REPLICA t")
        peaks["a fetch"] = _peak_mb(pair.pids["r2"], lambda: [pair.query(1, sql) for sql in fetch])
        if (found := pair.query(1, "SELECT rows FROM system.parts WHERE active")) != str(rows):
            raise NotMeasured(f"expected one part of {rows} rows, found {found.split()}")
        return peaks


def _peak_mb(pid: int, work: Callable[[], object]) -> float:
    server = psutil.Process(pid)
    processes = [server, *server.children()]
    peak, done = 0, False
    with ThreadPoolExecutor(1) as thread:
        working = thread.submit(work)
        while not done:
            done = bool(wait([working], _SAMPLE_SECONDS).done)
            peak = max(peak, sum(each.memory_info().rss for each in processes))
        working.result()
    return peak / 1e6
