"""Draw the README's picture from the output of `chsim log` and `chsim queue` on a real cluster.

The cluster is held at a moment that has every state: r3 has stopped merging and copying the log, and r2's fetches
wait for their source r1, which is paused. An optional argument names another output file.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import Any

Record = dict[str, Any]

ROOT = Path(__file__).parents[1]
REPLICAS = ("r2", "r3")

_WIDTH, _LEFT, _COLUMN, _CARD = 940, 124, 101, 95
_LOG_HEIGHT, _REPLICA_HEIGHT = 92, 132
_INK, _FAINT, _BORDER = "#1f2328", "#656d76", "#c4ccd4"
_STRONG = {"fetch": "#0969da", "merge": "#bc4c00"}
_PALE = {"fetch": "#ddf4ff", "merge": "#fff1e5"}


def run_cluster(folder: str) -> tuple[list[Record], list[Record]]:
    """Return the records of `chsim log` and of `chsim queue`."""

    def chsim(*arguments: str) -> list[Record]:
        command = [sys.executable, "-m", "clickhouse_sim", *arguments]
        done = subprocess.run(
            command, cwd=ROOT, env={**os.environ, "CHSIM_DIR": folder}, capture_output=True, text=True
        )
        if done.returncode:
            sys.exit(f"chsim {arguments[0]} failed: {done.stderr}")
        return [json.loads(line) for line in done.stdout.splitlines()]

    def sql(replica: str, *statements: str) -> None:
        chsim("sql", ";".join(statements), "--replica", replica)

    try:
        chsim("up", "--replicas", "3", "--session-timeout", "30")
        chsim("insert", "--create", "events", "examples/events.csv", "--block-rows", "1")
        sql("r3", "SYSTEM SYNC REPLICA events", "SYSTEM STOP MERGES")
        sql("r1", "OPTIMIZE TABLE events FINAL", "INSERT INTO events VALUES (5, 'logout')")
        sql("r3", "SYSTEM SYNC REPLICA events LIGHTWEIGHT", "SYSTEM STOP PULLING REPLICATION LOG")
        sql("r2", "SYSTEM SYNC REPLICA events", "SYSTEM STOP FETCHES")
        sql("r1", "INSERT INTO events VALUES (6, 'login')", "INSERT INTO events VALUES (7, 'search')")
        chsim("pause", "r1")
        sql("r2", "SYSTEM SYNC REPLICA events PULL", "SYSTEM START FETCHES")
        deadline = time.monotonic() + 20
        while time.monotonic() < deadline:
            queue = chsim("queue")
            if {entry["state"] for entry in queue if entry["replica"] == "r2"} == {"running"}:
                return chsim("log"), queue
        sys.exit("The fetches of r2 did not start.")
    finally:
        chsim("down")


def picture(log: list[Record], queue: list[Record]) -> str:
    """Return the SVG: a column for each log entry, and below the log a band for each replica."""
    height = _LOG_HEIGHT + len(REPLICAS) * _REPLICA_HEIGHT
    shapes = [_box(0, 0, _WIDTH, height, "white", "none"), *_log(log)]
    for index, replica in enumerate(REPLICAS):
        entries = [entry for entry in queue if entry["replica"] == replica]
        shapes += _replica(replica, log, entries, _LOG_HEIGHT + index * _REPLICA_HEIGHT)
    root = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {height}" font-family="sans-serif">'
    return "\n".join([root, *shapes, "</svg>\n"])


def _log(log: list[Record]) -> Iterator[str]:
    yield _text(16, 40, "Shared log", size=15)
    yield _text(16, 58, f"written by {', '.join(sorted({entry['source_replica'] for entry in log}))}", _FAINT)
    for column, entry in enumerate(log):
        pool = "fetch" if entry["type"] == "GET_PART" else "merge"
        yield from _card(column, 14, [f"entry {_number(entry['entry'])}", entry["type"], entry["new_part"]], pool)


def _replica(name: str, log: list[Record], entries: list[Record], top: int) -> Iterator[str]:
    yield _box(6, top, _WIDTH - 12, _REPLICA_HEIGHT - 8, "#f6f8fa", _BORDER)
    yield _text(16, top + 54, f"{name}'s queue", size=15)
    queued = {entry["new_part_name"]: entry for entry in entries}
    for column, logged in enumerate(log):
        if entry := queued.get(logged["new_part"]):
            lines = [entry["state"], entry["type"], entry["new_part_name"]]
            yield from _card(column, top + 22, lines, entry["pool"], is_running=entry["state"] == "running")
        else:
            yield _text(_LEFT + column * _COLUMN + _CARD // 2, top + 56, logged["replicas"][name], _FAINT, "middle")

    status = entries[0]  # each record repeats the pointer and the pools
    pointer_x = _LEFT + (status["log_pointer"] - _number(log[0]["entry"])) * _COLUMN - 4
    yield _box(pointer_x, top + 6, 2, 82, _INK, "none")
    yield _text(pointer_x - 5, top + 16, f"log_pointer {status['log_pointer']}", anchor="end")
    yield _text(16, top + 111, f"{name}'s pools", size=15)
    yield from _pool("fetch", status, _LEFT, top + 100)
    yield from _pool("merge", status, _LEFT + 3 * _COLUMN, top + 100)


def _pool(pool: str, status: Record, left: int, top: int) -> Iterator[str]:
    used, size = status[f"{pool}_pool_used"], status[f"{pool}_pool_size"]
    yield _text(left, top + 11, f"{pool} {used}/{size}", _STRONG[pool])
    for slot in range(size):
        yield _box(left + 76 + 13 * slot, top + 1, 10, 12, _STRONG[pool] if slot < used else "white", _STRONG[pool])


def _card(column: int, top: int, lines: list[str], pool: str, *, is_running: bool = False) -> Iterator[str]:
    left = _LEFT + column * _COLUMN
    yield _box(left, top, _CARD, 62, _STRONG[pool] if is_running else _PALE[pool], _STRONG[pool])
    for row, line in enumerate(lines):
        yield _text(left + _CARD // 2, top + 18 + 17 * row, line, "white" if is_running else _INK, "middle")


def _box(left: int, top: int, width: int, height: int, fill: str, stroke: str) -> str:
    return f'<rect x="{left}" y="{top}" width="{width}" height="{height}" rx="3" fill="{fill}" stroke="{stroke}"/>'


def _text(x: int, y: int, text: str, fill: str = _INK, anchor: str = "start", size: int = 12) -> str:
    return f'<text x="{x}" y="{y}" fill="{fill}" text-anchor="{anchor}" font-size="{size}">{escape(text)}</text>'


def _number(znode: str) -> int:
    return int(znode.rpartition("-")[2])


if __name__ == "__main__":
    target = Path(sys.argv[1]) if sys.argv[1:] else ROOT / "docs/replication.svg"
    with tempfile.TemporaryDirectory(prefix="chsim-picture-") as cluster_folder:
        target.write_text(picture(*run_cluster(cluster_folder)))
    print(target)
