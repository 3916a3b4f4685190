"""Partition log throughput on each database, with and without deduplication, and memory per hash."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from random import Random

from benchmarks.postgres_server import postgres_binaries, postgres_server
from benchmarks.processes import Process, free_ports
from benchmarks.report import Row, compared, in_turns
from clickhouse_sim.ingest.partition_log import BrokerSettings, PartitionLog, PushItem, QueueOptions, open_log
from clickhouse_sim.ingest.partition_log.hash_blocks import BLOCK_BYTES, HashBlocks

_REQUESTS = 50
"""Fused into one flush."""
_FLUSHES = 4
_HISTORY = 100_000
_PARTITIONS = 2000
_FEW, _MANY = 10_000, 100_000
_FORM = "{:,.0f} /s"


def broker() -> list[Row]:
    rows = []
    with tempfile.TemporaryDirectory(prefix="chsim-bench-") as name:
        rows += _on("SQLite", str(Path(name) / "log.sqlite"))
    if binaries := postgres_binaries():
        with postgres_server(binaries) as address:
            rows += _on("PostgreSQL", address)
    else:
        rows.append(Row("on PostgreSQL", "", "not installed here: apt-get install postgresql"))
    return [*rows, _memory(), *_scaling()]


def _on(database: str, address: str) -> list[Row]:
    """One-message requests of one partition, whose window holds a history, fused by fifty; each flush is synced."""
    with ExitStack() as stack:
        cached, probing = open_log(address), open_log(address, BrokerSettings(cache=False))
        for log in (cached, probing):
            stack.callback(log.close)
        ids = (str(number) for number in count())
        cached.configure("off", QueueOptions(dedup_window_seconds=0))
        for queue in ("cached", "probed", "off"):
            for _ in range(_HISTORY // 5000):
                cached.push([PushItem(queue, next(ids)) for _ in range(5000)])
        with_cache, without, off, alone = in_turns(
            (
                _pushes(cached, "cached", ids, _REQUESTS),
                _pushes(probing, "probed", ids, _REQUESTS),
                _pushes(cached, "off", ids, _REQUESTS),
                _pushes(cached, "off", ids, 1),
            ),
            rounds=5,
        )
    pushes = _REQUESTS * _FLUSHES
    beside = "deduplication off"
    return [
        compared(f"pushes on {database}, cache on", pushes / with_cache, beside, pushes / off, _FORM, True),
        compared(f"pushes on {database}, cache off", pushes / without, beside, pushes / off, _FORM, True),
        compared(f"pushes on {database}, batched", pushes / off, "one by one", _FLUSHES / alone, _FORM, True),
    ]


def _pushes(log: PartitionLog, queue: str, ids: Iterator[str], requests: int) -> Callable[[], None]:
    def work() -> None:
        for _ in range(_FLUSHES):
            log.flush([PushItem(queue, next(ids), {"n": 1}) for _ in range(requests)])

    return work


def _memory() -> Row:
    rows = [Random(seed).randbytes(BLOCK_BYTES) for seed in range(4)]
    HashBlocks().append(0, 0, rows[0])  # what comes with the first use
    tracemalloc.start()
    blocks = HashBlocks()
    for number in range(250):
        blocks.append(number * 4096, 0, rows[number % 4])
    held, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return compared(
        f"cache, {len(blocks):,} hashes", held / len(blocks), "at most", 20, "{:,.2f} bytes per hash", False
    )


def _scaling() -> list[Row]:
    """Time per message of `chsim broker push` at two sizes, for a new file and for the same file again."""
    few, many = _seconds_per_message(_FEW), _seconds_per_message(_MANY)
    what, beside = f"{_MANY:,} messages in {_PARTITIONS:,} partitions", f"{_FEW:,} messages"
    return [
        compared(f"chsim broker push, {what}, {kind}", ours * 1e6, beside, theirs * 1e6, "{:,.0f} µs each", False)
        for kind, ours, theirs in zip(("new", "repeated"), many, few, strict=True)
    ]


def _seconds_per_message(messages: int) -> list[float]:
    chsim, address = [sys.executable, "-m", "clickhouse_sim", "broker"], f"127.0.0.1:{free_ports(1)[0]}"
    with tempfile.TemporaryDirectory(prefix="chsim-bench-") as name:
        path, output = Path(name, "messages.jsonl"), Path(name, "output")
        with path.open("w") as file:
            for number in range(messages):
                print(json.dumps({"transactionId": str(number), "partition": str(number % _PARTITIONS)}), file=file)
        server = Process([*chsim, "serve", "--database", f"{name}/log.sqlite", "--listen", address], output)
        try:
            server.wait_until(lambda: address in output.read_text(), "the broker listens")
            push = [*chsim, "push", "q", str(path), "--url", f"http://{address}"]
            return [_seconds_of(push) / messages for _ in range(2)]
        finally:
            server.stop()


def _seconds_of(command: list[str]) -> float:
    started = time.perf_counter()
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    return time.perf_counter() - started
