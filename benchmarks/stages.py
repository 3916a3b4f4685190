"""The CPU time of one HTTP request by stage, and its counts of hand-overs and calls. See `stage_probe`."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import stage_probe
from benchmarks.blocks import Block
from benchmarks.clickhouse_server import HttpConnection
from benchmarks.our_pair import OurPair
from benchmarks.pair import wait_until_replicated
from benchmarks.processes import wait_until
from benchmarks.report import Row

_INSERT = "INSERT INTO t FORMAT RowBinary"
_WARM_UP_ROWS = 10_000  # enough to load the modules of large inserts
_LEAST_SHOWN = 0.05

Reading = dict[str, dict[str, float]]


def stages(inserts: int) -> list[Row]:
    count = 4 * inserts  # thread times have a resolution of 10 ms
    with (
        TemporaryDirectory(prefix="chsim-bench-") as folder,
        OurPair(Path(folder), None, fsync=False, module=stage_probe.__name__) as pair,
        closing(HttpConnection(pair.http_port(0))) as client,
    ):

        def after(query: str, bodies: list[bytes]) -> list[Reading]:
            for body in bodies:
                client.query(query, body, {"async_insert": 0} if body else {})
            wait_until_replicated(pair)
            return [_read(Path(folder, name, stage_probe.REPORT), pair.pids[name]) for name in ("r1", "r2")]

        client.query("SELECT 1")
        warm = after(_INSERT, [Block(count, _WARM_UP_ROWS).row_binary])
        selected = after("SELECT 1", [b""] * count)
        inserted = after(_INSERT, [Block(key, 1).row_binary for key in range(count)])
    return [
        *_rows("SELECT 1", warm[0], selected[0], count),
        *_rows("one-row insert, writer", selected[0], inserted[0], count),
        *_rows("one-row insert, fetching replica", selected[1], inserted[1], count),
    ]


def _read(report: Path, pid: int) -> Reading:
    report.unlink(missing_ok=True)
    os.kill(pid, signal.SIGUSR1)
    wait_until(report.exists, "the replica reports its stages", 30)
    reading: Reading = json.loads(report.read_text())
    return reading


def _rows(what: str, before: Reading, after: Reading, requests: int) -> Iterator[Row]:
    def each(kind: str, unit: int) -> dict[str, float]:
        return {name: unit * (n - before[kind].get(name, 0)) / requests for name, n in sorted(after[kind].items())}

    times = each("seconds", 1000)
    yield Row(f"{what}: CPU time", f"{sum(times.values()):.2f} ms")
    yield from (Row(f"  {name}", f"{ms:.2f} ms") for name, ms in times.items() if ms >= _LEAST_SHOWN)
    yield from (Row(f"  {name}", f"{count:.1f}") for name, count in each("counts", 1).items())
