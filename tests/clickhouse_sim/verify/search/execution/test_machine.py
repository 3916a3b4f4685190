"""How many runs start, for the cores and memory of a machine, and how a stage is divided among them."""

from types import SimpleNamespace

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.search.execution import machine
from clickhouse_sim.verify.search.execution.machine import Machine, MachineLoad
from clickhouse_sim.verify.search.plan.duration import Durations, Timing
from clickhouse_sim.verify.search.plan.stages import Group, Purpose

MB, GB = 2**20, 2**30


def write_groups(root, groups, files):
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{k}": v for k, v in files.items()}}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{text}\n")


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/a/b", {"a/cpu.max": "150000 100000", "a/b/cpu.max": "max 100000", "a/b/memory.max": GB}, (1.5, GB)),
        ("0::/", {"cpu.max": "max 100000", "memory.max": "max"}, (8, 32 * GB)),
        ("0::/", {"memory.max": 4 * GB, "memory.high": 3 * GB}, (8, 3 * GB)),
        ("0::/", {"memory.max": 4 * GB, "memory.current": 3 * GB, "memory.stat": f"inactive_file {GB}"}, (8, 2 * GB)),
        ("1:memory:/", {"memory/memory.limit_in_bytes": 4 * GB, "memory/memory.usage_in_bytes": GB}, (8, 3 * GB)),
        (
            "2:cpu,cpuacct:/docker/1\n1:memory:/docker/1",
            {
                "cpu,cpuacct/cpu.cfs_quota_us": 200_000,
                "cpu,cpuacct/cpu.cfs_period_us": 100_000,
                "memory/memory.limit_in_bytes": 2 * GB,
            },
            (2, 2 * GB),
        ),
        ("1:cpu:/", {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100_000}, (8, 32 * GB)),
    ],
)
def test_a_container_limits_the_machine(tmp_path, monkeypatch, groups, files, expected):
    monkeypatch.setattr(machine, "_usable_cpus", lambda: set(range(8)))
    monkeypatch.setattr(machine.psutil, "virtual_memory", lambda: SimpleNamespace(available=32 * GB))
    write_groups(tmp_path, groups, files)
    assert Machine.detect(tmp_path) == expected


@pytest.mark.parametrize(
    ("cores", "memory", "job_bytes", "capacity"),
    [
        (2, 24 * GB, 50 * MB, (46, 2)),
        (2, 24 * GB, 500 * MB, (9, 2)),
        (8, 24 * GB, 50 * MB, (64, 8)),
        (8, 2 * GB, 100 * MB, (4, 2)),
        (0.5, 24 * GB, 50 * MB, (30, 1)),
        (2, GB // 2, 50 * MB, (1, 1)),
    ],
)
def test_capacity(cores, memory, job_bytes, capacity):
    assert Machine(cores, memory).capacity(job_bytes) == capacity


@pytest.mark.parametrize(("memory", "jobs"), [(24 * GB, 14), (3 * GB, 3)])
def test_runs_that_wait_for_leases_get_more_memory_if_there_is_any(memory, jobs):
    assert Machine(2, memory).capacity(500 * MB, has_leases=True).jobs == jobs


@pytest.mark.parametrize(("host", "container", "idle"), [(30, 1, 1), (2, 2, 0), (64, 1, 0)])
def test_a_quota_is_compared_with_the_containers_own_use(tmp_path, monkeypatch, host, container, idle):
    now = 0.0
    monkeypatch.setattr(machine, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(machine, "_busy_seconds", lambda: now * host)
    monkeypatch.setattr(machine, "_usable_cpus", lambda: set(range(64)))
    write_groups(tmp_path, "0::/", {"cpu.max": "200000 100000", "cpu.stat": "usage_usec 0"})
    load, now = MachineLoad(tmp_path), 1.0
    write_groups(tmp_path, "0::/", {"cpu.stat": f"usage_usec {container * 10**6}"})
    assert load.idle_cores() == idle


def sweep(fault, purpose=Purpose.CELLS, places=(1, 2, 3)):
    return Group(tuple(Injection(FAULTS[fault], place, place) for place in places), purpose)


@pytest.mark.parametrize(
    ("group", "backoff", "sizes"),
    [
        (sweep("lost-response"), 0.5, [3]),
        (sweep("slow-request"), 0.0, [1, 1, 1]),
        (sweep("outage"), 0.0, [3]),
        (sweep("outage"), 0.5, [1, 1, 1]),
        (sweep("outage", Purpose.PROBES, (1, 1, 2)), 0.5, [2, 1]),
        (sweep("outage", Purpose.COMBINATION), 0.5, [3]),
    ],
)
def test_only_long_sweeps_are_divided(group, backoff, sizes):
    durations = Durations(Options(()), run_seconds=0.5)
    durations.add([Timing(0, backoff)])
    parts = durations.divided([group], jobs=8, cores=8, later=0)
    assert [len(part.cells) for part in parts] == sizes
    assert sum((part.cells for part in parts), ()) == group.cells


@pytest.mark.parametrize(
    ("fault", "others", "later", "cores", "parts"),
    [
        ("outage", 0, 0, 2, 3),
        ("outage", 60, 0, 2, 1),
        ("outage", 60, 0, 16, 3),
        ("outage", 0, 60, 2, 3),
        ("slow-request", 0, 60, 2, 1),
    ],
)
def test_a_sweep_stays_whole_while_other_runs_keep_the_cores_busy(fault, others, later, cores, parts):
    durations = Durations(Options(()), run_seconds=1.0, server_seconds=0.8)
    durations.add([Timing(0, 0.5)])
    groups = [sweep(fault), *[sweep("lost-response")] * others]
    assert len(durations.divided(groups, 32, cores, later)) == others + parts
