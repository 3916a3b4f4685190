"""The time, memory and runs of a complete `chsim verify` of ordinary programs, with default options."""

from __future__ import annotations

import ctypes
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from benchmarks.our_services import ROOT
from benchmarks.processes import NotMeasured
from benchmarks.report import Row
from benchmarks.source_tree import WORKING_TREE
from clickhouse_sim.verify.program.processes.processes import STATE_VARIABLE

SECONDS = "{:,.1f} s"

LOADERS = ROOT / "build/loaders"
_PYTHON_PACKAGES = (
    *("clickhouse-connect==1.14.0", "clickhouse-driver==0.2.11"),
    *("aiohttp", "backoff", "pandas", "pyarrow", "requests", "tenacity"),
)
_SAMPLE_SECONDS = 1.0
_PR_SET_CHILD_SUBREAPER = 36

_PROGRAMS = {
    "node_async_wait": "--deployment cloud node node_async_wait.mjs",
    "kafka_offsets": "--until-idle 2 --restart python kafka_offsets.py",
    "cdc_upsert": "python cdc_upsert.py",
    "airflow_swap": "--restart --routing sticky python airflow_swap.py",
    "usage_rollups": "--deployment cloud python usage_rollups.py",
    "visit_buffers": "python visit_buffers.py",
}


@dataclass(frozen=True, slots=True)
class Measured:
    seconds: float
    cpu_seconds: float  # of verify and all its child processes
    own_cpu_seconds: float  # without the program, as of each process's last sample
    megabytes: float  # the peak of all processes
    report: dict[str, Any]


def verify_times() -> list[Row]:
    """Verify each program once."""
    path, rows = install_loaders(), []
    for name in _PROGRAMS:
        ours = measure(arguments_for(name), LOADERS, path)
        what = f"verify {name}"
        rows.append(Row(what, SECONDS.format(ours.seconds)))
        rows.append(Row(f"{what}, runs", f"{ours.report['executions']:,}"))
        rows.append(Row(f"{what}, starts", f"{ours.report['starts']:,}"))
        rows.append(Row(f"{what}, peak memory", f"{ours.megabytes:,.0f} MB"))
    return rows


def arguments_for(program: str) -> list[str]:
    """Return the arguments of `chsim verify` for one of the ordinary programs."""
    return ["--schema", f"{program}.sql", *_PROGRAMS[program].split()]


def measure(arguments: Sequence[str | Path], folder: Path = ROOT, path: str = "", status: int = 0) -> Measured:
    """Measure the whole command. `path` precedes the PATH of its program. Raises NotMeasured at another `status`."""
    command = [sys.executable, "-m", "clickhouse_sim", "verify", "--format", "json", *map(str, arguments)]
    environment = WORKING_TREE.environment() | {"PATH": os.pathsep.join(filter(None, (path, os.environ["PATH"])))}
    started, earlier_cpu = time.perf_counter(), _cpu_of_ended_children()
    with (
        _adopting_orphans(),
        ThreadPoolExecutor(1) as pool,
        subprocess.Popen(
            command,
            cwd=folder,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process,
    ):
        samples = pool.submit(_sample, psutil.Process(process.pid))
        try:
            output, errors = process.communicate()
        finally:
            process.terminate()
            process.wait()  # Popen does not after an interrupt, and the sampler would follow the zombie forever
        seconds = time.perf_counter() - started
    if process.returncode != status:
        raise NotMeasured(f"verify exited with {process.returncode}: {errors[-500:]}")
    peak, own_cpu = samples.result()
    return Measured(seconds, _cpu_of_ended_children() - earlier_cpu, own_cpu, peak / 1e6, json.loads(output))


def _cpu_of_ended_children() -> float:
    times = os.times()
    return times.children_user + times.children_system


@contextmanager
def _adopting_orphans() -> Iterator[None]:
    """A process's CPU time counts only for ancestors that wait for it, and an SQL engine outlives its parent."""
    if sys.platform != "linux":
        raise NotMeasured("the benchmarks of verify need Linux")
    prctl, earlier = ctypes.CDLL(None).prctl, set(psutil.Process().children())
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        psutil.wait_procs(set(psutil.Process().children()) - earlier, timeout=10)
        prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _sample(process: psutil.Process) -> tuple[int, float]:
    """Return the peak of the proportional set size, which counts a shared page once, and verify's own CPU time."""
    peak, own_cpu = 0, {}
    with suppress(psutil.NoSuchProcess):
        while process.is_running():
            total = 0
            for member in (process, *process.children(recursive=True)):
                with suppress(psutil.Error):
                    total += member.memory_full_info().pss
                    if (variables := member.environ()) and STATE_VARIABLE not in variables:
                        own_cpu[member] = sum(member.cpu_times()[:2])
            peak = max(peak, total)
            time.sleep(_SAMPLE_SECONDS)
    return peak, sum(own_cpu.values())


def install_loaders() -> str:
    """The loaders use clients that the project does not depend on. Return the folder of their Python."""
    shutil.copytree(ROOT / "examples/ordinary", LOADERS, dirs_exist_ok=True)
    npm_options = ("--silent", "--no-audit", "--no-fund", "--no-update-notifier", "--ignore-scripts", "--prefix", ".")
    for command in (
        (sys.executable, "-m", "venv", "venv"),
        ("venv/bin/pip", "install", "--quiet", "--disable-pip-version-check", *_PYTHON_PACKAGES),
        ("npm", "install", *npm_options, "@clickhouse/client"),
    ):
        try:
            subprocess.run(command, cwd=LOADERS, check=True, stdout=sys.stderr)
        except (OSError, subprocess.CalledProcessError) as problem:
            raise NotMeasured(
                f"cannot install the clients of the loaders, which needs pip and npm: {problem}"
            ) from None
    return str(LOADERS / "venv/bin")
