"""`python -m benchmarks.stage_probe` is `chsim` with counters. SIGUSR1 writes them to `stages.json` in its `--dir`.

CPU time inside one of the named functions belongs to that function's stage, and the rest to its thread's stage.
"""

from __future__ import annotations

import json
import os
import pkgutil
import resource
import signal
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

from clickhouse_sim.cli.entry import main
from clickhouse_sim.terminal.without_pandas import hide_pandas

REPORT = "stages.json"

_COORDINATOR, _FILES, _PART, _TRANSFER = "coordinator client", "files", "building and checking the part", "transfer"
_THREADS = {
    "MainThread": "event loop: HTTP and replication",
    "http": "statement",
    "worker": _PART,
    "disk": _FILES,
    "Thread": _COORDINATOR,
}
_FUNCTIONS = {
    "coordinator.clients.kazoo_client.KazooSession._send": _COORDINATOR,
    "coordinator.clients.kazoo_connection.LoopConnection._receive": _COORDINATOR,
    "replica.replication.insert.sink.prepare_block": _PART,
    "replica.replication.operations.get_part.verified_part": _PART,
    "replica.server.engines.replicated_merge_tree.checked_header": _PART,
    "replica.storage.parts.disk.LocalDisk._locate": _FILES,
    "replica.storage.parts.disk.LocalDisk._rename": _FILES,
    "replica.storage.parts.disk._write_folder": _FILES,
    "replica.storage.parts.disk._read_folder": _FILES,
}
_COUNTED = {
    "asyncio.BaseEventLoop.call_soon_threadsafe": "hand-overs to the event loop",
    "replica.definition.sql_engine.channel.Channel.send": "SQL engine calls",
    "coordinator.clients.kazoo_client.KazooSession._send": "coordinator requests",
    "replica.storage.parts.disk.LocalDisk._run": "file operations",
}

_seconds: dict[str, float] = defaultdict(float)
_counts: dict[str, int] = defaultdict(int)


def _stage_of(thread: threading.Thread) -> str:
    return next((stage for name, stage in _THREADS.items() if thread.name.startswith(name)), _TRANSFER)


def _timed(function: Callable[..., Any], stage: str) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        started = time.thread_time()
        try:
            return function(*args, **kwargs)
        finally:
            used, outer = time.thread_time() - started, _stage_of(threading.current_thread())
            _seconds[stage] += used
            _seconds[outer] -= used

    return call


def _counted(function: Callable[..., Any], what: str) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        _counts[what] += 1
        return function(*args, **kwargs)

    return call


def _report(*_: object) -> None:
    process, seconds = psutil.Process(), _seconds.copy()
    stages = {thread.native_id: _stage_of(thread) for thread in threading.enumerate()}
    for thread in process.threads():
        seconds[stages.get(thread.id, _TRANSFER)] += thread.user_time + thread.system_time
    seconds[_TRANSFER] += time.process_time() - sum(seconds.values())  # gRPC's threads come and go
    seconds["SQL engine"] = sum(sum(child.cpu_times()[:2]) for child in process.children())
    counts = {**_counts, "voluntary context switches": resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw}
    draft = Path(sys.argv[sys.argv.index("--dir") + 1], f"{REPORT}.new")
    draft.write_text(json.dumps({"seconds": seconds, "counts": counts}))
    os.replace(draft, draft.with_name(REPORT))


if __name__ == "__main__":
    hide_pandas()
    for wrap, places in ((_timed, _FUNCTIONS), (_counted, _COUNTED)):
        for place, label in places.items():
            owner, _, name = place.rpartition(".")
            setattr(pkgutil.resolve_name(owner), name, wrap(pkgutil.resolve_name(place), label))
    signal.signal(signal.SIGUSR1, _report)
    main()
