"""The cost of `chsim verify` with its default faults, without the time that the program itself takes."""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared

_SCHEMA = "CREATE TABLE t (id UInt64) ENGINE = ReplicatedMergeTree ORDER BY id"
_PROGRAM = """
import os, urllib.request
for number in range(10):
    for attempt in range(100):
        try:
            urllib.request.urlopen(os.environ["CLICKHOUSE_URL"], b"INSERT INTO t VALUES (%d)" % number, 2).read()
            break
        except OSError:
            pass
"""


def verification() -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        up = statistics.median(_up_seconds(f"{folder}/{number}") for number in range(3))
        schema = Path(folder, "schema.sql")
        schema.write_text(_SCHEMA)
        program = (sys.executable, "-c", _PROGRAM)
        seconds, output = _timed("verify", "--schema", str(schema), "--format", "json", "--", *program)
    runs = json.loads(output)["runs"]
    seconds -= sum(run["program_seconds"] for run in runs)
    return [compared(f"chsim verify, {len(runs)} runs", seconds, "chsim up --replicas 3", up, "{:,.1f} s", False, 30)]


def _up_seconds(folder: str) -> float:
    try:
        return _timed("up", "--replicas", "3", "--dir", folder)[0]
    finally:
        _timed("down", "--dir", folder)


def _timed(*arguments: str) -> tuple[float, str]:
    started = time.perf_counter()
    done = subprocess.run([sys.executable, "-m", "clickhouse_sim", *arguments], capture_output=True, text=True)
    if done.returncode:
        raise NotMeasured(f"chsim {arguments[0]} exited with {done.returncode}: {done.stderr.strip()}")
    return time.perf_counter() - started, done.stdout
