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
_BYTES_PER_CORE_WITH_LEASES = 2 * _BYTES_PER_CORE  # a run can then be idle for a minute
_PROCESS_BYTES = 350 * _MB  # an interpreter with our modules, and its SQL engine
_MOST_WAITING_BYTES = 200 * _MB  # of one job; a larger program's long outages take turns
_JOBS_PER_CORE = 16  # most of a run is waiting
_MOST_JOBS = 64
_JOBS_FOR_ERRORS = 14  # the long outages of ClickHouse's errors, which all wait at once and need only memory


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
            cores = min(cores, _quota(group))
            memory = min(memory, _free_bytes(group, memory))
        return cls(cores, memory)

    def capacity(self, job_bytes: int, reserved_bytes: int = 0, *, has_leases: bool = False) -> Capacity:
        """Return how many jobs and processes fit this machine.

        `job_bytes` is the memory of one program with its cluster.
        """
        cores = math.ceil(self.cores)
        per_core = _BYTES_PER_CORE_WITH_LEASES if has_leases else _BYTES_PER_CORE
        wanted = max(2, cores) * per_core + _JOBS_FOR_ERRORS * min(job_bytes, _MOST_WAITING_BYTES)
        budget = min(self.memory_bytes * 3 // 4, wanted) - _PROCESS_BYTES - reserved_bytes
        processes = max(1, min(cores, _MOST_JOBS // 2, budget // (_PROCESS_BYTES + 2 * job_bytes)))
        jobs = (budget - processes * _PROCESS_BYTES) // job_bytes
        return Capacity(max(1, min(jobs, cores * _JOBS_PER_CORE + _JOBS_FOR_ERRORS, _MOST_JOBS)), processes)


class MachineLoad:
    """Measures the idle time of the usable cores, within the quotas of a container."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._groups = [group for group in _control_groups(root) if _quota(group) < math.inf]
        self._limits = [len(_usable_cpus()), *map(_quota, self._groups)]
        self._sample = self._read()

    def idle_cores(self) -> float:
        """Return the average since the last call, for the limit that had the least."""
        before, self._sample = self._sample, self._read()
        seconds = max(self._sample.time - before.time, 1e-6)
        used = zip(self._limits, before.busy_seconds, self._sample.busy_seconds, strict=True)
        return min(limit - (end - start) / seconds for limit, start, end in used)

    def _read(self) -> _Sample:
        return _Sample(time.monotonic(), [_busy_seconds(), *map(_used_seconds, self._groups)])


class _Sample(NamedTuple):
    time: float
    busy_seconds: list[float]  # of the usable cores, then of each control group with a quota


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


def _quota(group: Path) -> float:
    """Return the cores that a control group may use."""
    quota = _numbers(group / "cpu.max")
    quota = quota or _numbers(group / "cpu.cfs_quota_us") + _numbers(group / "cpu.cfs_period_us")
    return quota[0] / quota[1] if len(quota) == 2 and quota[0] > 0 else math.inf


def _used_seconds(group: Path) -> float:
    if nanoseconds := _numbers(group / "cpuacct.usage"):
        return nanoseconds[0] / 1e9
    return _statistics(group / "cpu.stat").get("usage_usec", 0) / 1e6


def _free_bytes(group: Path, unlimited: int) -> int:
    """Above `memory.high`, a group is throttled. The kernel can reclaim its page cache."""
    names = ("memory.max", "memory.high", "memory.limit_in_bytes")
    if not (limits := [limit for name in names for limit in _numbers(group / name)]):
        return unlimited
    used = sum(_numbers(group / "memory.current") or _numbers(group / "memory.usage_in_bytes"))
    stat = _statistics(group / "memory.stat")
    cache = sum(stat.get(f"total_{name}", stat.get(name, 0)) for name in ("inactive_file", "active_file"))
    return max(0, min(limits) - max(0, used - cache))


def _statistics(path: Path) -> dict[str, int]:
    try:
        return {name: int(value) for name, value in map(str.split, path.read_text().splitlines())}
    except (OSError, ValueError):
        return {}


def _numbers(path: Path) -> list[int]:
    """Return nothing if the file is missing, or has `max` for no limit."""
    try:
        return [int(word) for word in path.read_text().split()]
    except (OSError, ValueError):
        return []
