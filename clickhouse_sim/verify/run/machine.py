"""The cores and memory that a verification may use, within the limits of its container."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

_MB = 2**20
_BYTES_PER_CORE = 1400 * _MB
_PROCESS_BYTES = 350 * _MB  # an interpreter with our modules, and its SQL engine
_JOBS_PER_CORE = 16  # most of a run is waiting
_MOST_JOBS = 64
_SAMPLE_SECONDS = 0.06
_IDLE_CORES = 0.35


class Capacity(NamedTuple):
    """How many runs fit at once, and among how many processes their clusters are divided."""

    jobs: int
    processes: int


class Machine(NamedTuple):
    cores: float
    memory_bytes: int

    @classmethod
    def detect(cls, root: Path = Path("/")) -> Machine:
        cores, memory = float(len(_usable_cpus())), psutil.virtual_memory().available
        for group in _control_groups(root):
            quota = _numbers(group / "cpu.max")
            quota = quota or _numbers(group / "cpu.cfs_quota_us") + _numbers(group / "cpu.cfs_period_us")
            if len(quota) == 2 and quota[0] > 0:
                cores = min(cores, quota[0] / quota[1])
            memory = min([memory, *_numbers(group / "memory.max"), *_numbers(group / "memory.limit_in_bytes")])
        return cls(cores, memory)

    def capacity(self, job_bytes: int, reserved_bytes: int = 0) -> Capacity:
        """`job_bytes` is the memory of one program with its cluster."""
        cores = math.ceil(self.cores)
        budget = min(self.memory_bytes * 3 // 4, max(2, cores) * _BYTES_PER_CORE) - _PROCESS_BYTES - reserved_bytes
        processes = max(1, min(cores, _MOST_JOBS // 2, budget // (_PROCESS_BYTES + 2 * job_bytes)))
        jobs = (budget - processes * _PROCESS_BYTES) // job_bytes
        return Capacity(max(1, min(jobs, cores * _JOBS_PER_CORE, _MOST_JOBS)), processes)


class Load:
    """Decides when another run may start. On overloaded cores, a client's timeout could fire by accident."""

    def __init__(self, cores: float) -> None:
        self._cores = cores
        self._sample = time.monotonic(), _busy_seconds()

    def admits(self, running: float) -> bool:
        """One run more than there are cores always starts, so that there is progress beside other work."""
        (since, before), now = self._sample, time.monotonic()
        if running > self._cores and now - since < _SAMPLE_SECONDS:
            return False
        self._sample = now, _busy_seconds()
        return running <= self._cores or (self._sample[1] - before) / (now - since) < self._cores - _IDLE_CORES


def _usable_cpus() -> set[int]:
    return os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else set(range(os.cpu_count() or 1))


def _busy_seconds() -> float:
    usable = _usable_cpus()
    cpus = (times for number, times in enumerate(psutil.cpu_times(percpu=True)) if number in usable)
    return float(sum(times.user + times.nice + times.system for times in cpus))


def _control_groups(root: Path) -> Iterator[Path]:
    """Yield the folders of this process's groups and of their ancestors, for cgroups of version 1 and 2."""
    with suppress(OSError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            group = Path(path.lstrip("/"))
            yield from (root / "sys/fs/cgroup" / controllers / folder for folder in (group, *group.parents))


def _numbers(path: Path) -> list[int]:
    """Return nothing if the file is missing, or has `max` for no limit."""
    try:
        return [int(word) for word in path.read_text().split()]
    except (OSError, ValueError):
        return []
