"""The time, memory and runs of a complete `chsim verify` of ordinary programs, with default options."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from benchmarks.our_services import ROOT
from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.releases import RELEASE_0_5, WORKING_TREE, Tree, release
from benchmarks.report import Row, compared

SECONDS = "{:,.1f} s"

_FOLDER = ROOT / "build/loaders"
_PYTHON_PACKAGES = (
    *("clickhouse-connect==1.14.0", "clickhouse-driver==0.2.11"),
    *("aiohttp", "backoff", "pandas", "pyarrow", "tenacity"),
)
_SAMPLE_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class _Program:
    """`target` is a share of the time of release 0.5.0."""

    name: str
    arguments: str
    target: float = 1.15


_PROGRAMS = (
    _Program("node_async_wait", "--deployment cloud node node_async_wait.mjs"),
    _Program("kafka_offsets", "--until-idle 2 --restart python kafka_offsets.py"),
    _Program("cdc_upsert", "python cdc_upsert.py"),
    _Program("airflow_swap", "--restart --routing sticky python airflow_swap.py"),
    _Program("usage_rollups", "--deployment cloud python usage_rollups.py", 0.6),
    _Program("visit_buffers", "python visit_buffers.py", 0.6),
)


@dataclass(frozen=True, slots=True)
class Measured:
    seconds: float
    megabytes: float  # the peak of verify and all its child processes
    report: dict[str, Any]


def verify_times(*, with_release: bool = False) -> list[Row]:
    """Verify each program once. With `with_release`, release 0.5.0 verifies it next."""
    path, rows = _install_loaders(), []
    with compiled_release(RELEASE_0_5) as earlier:
        for program in _PROGRAMS:
            arguments = ["--schema", f"{program.name}.sql", *program.arguments.split()]
            ours, seconds, runs = measure(WORKING_TREE, arguments, _FOLDER, path), None, None
            if with_release:
                before = measure(earlier, arguments, _FOLDER, path)
                seconds, runs = before.seconds, before.report["executions"]
            what = f"verify {program.name}"
            rows.append(compared(what, ours.seconds, "0.5.0", seconds, SECONDS, False, program.target))
            rows.append(compared(f"{what}, runs", ours.report["executions"], "0.5.0", runs, "{:,.0f}", False))
            rows.append(Row(f"{what}, starts", f"{ours.report['starts']:,}"))
            rows.append(Row(f"{what}, peak memory", f"{ours.megabytes:,.0f} MB"))
    return rows


@contextmanager
def compiled_release(commit: str) -> Iterator[Tree]:
    with tempfile.TemporaryDirectory() as folder:
        try:
            tree = release(commit, Path(folder))
        except NotInstalled as problem:
            raise NotMeasured(str(problem)) from None
        tree.python("-m", "compileall", "-q", "clickhouse_sim", "replica", "coordinator")
        yield tree


def measure(tree: Tree, arguments: Sequence[str | Path], folder: Path | None = None, path: str = "") -> Measured:
    """Measure the whole command. `path` precedes the PATH of its program. Raises NotMeasured."""
    command = [sys.executable, "-m", "clickhouse_sim", "verify", "--format", "json", *map(str, arguments)]
    environment = tree.environment() | {"PATH": os.pathsep.join(filter(None, (path, os.environ["PATH"])))}
    started = time.perf_counter()
    with (
        ThreadPoolExecutor(1) as pool,
        subprocess.Popen(
            command,
            cwd=folder or tree.root,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process,
    ):
        peak = pool.submit(_peak_bytes, psutil.Process(process.pid))
        try:
            output, errors = process.communicate()
        finally:
            process.terminate()
        seconds = time.perf_counter() - started
    if process.returncode:
        raise NotMeasured(f"verify exited with {process.returncode}: {errors[-500:]}")
    return Measured(seconds, peak.result() / 1e6, json.loads(output))


def _peak_bytes(process: psutil.Process) -> int:
    """The proportional set size counts a page that several processes share only once."""
    peak = 0
    with suppress(psutil.NoSuchProcess):
        while process.is_running():
            total = 0
            for member in (process, *process.children(recursive=True)):
                with suppress(psutil.Error):
                    total += member.memory_full_info().pss
            peak = max(peak, total)
            time.sleep(_SAMPLE_SECONDS)
    return peak


def _install_loaders() -> str:
    """The loaders use clients that the project does not depend on. Return the folder of their Python."""
    shutil.copytree(ROOT / "examples/ordinary", _FOLDER, dirs_exist_ok=True)
    npm_options = ("--silent", "--no-audit", "--no-fund", "--no-update-notifier", "--ignore-scripts", "--prefix", ".")
    for command in (
        (sys.executable, "-m", "venv", "venv"),
        ("venv/bin/pip", "install", "--quiet", "--disable-pip-version-check", *_PYTHON_PACKAGES),
        ("npm", "install", *npm_options, "@clickhouse/client"),
    ):
        try:
            subprocess.run(command, cwd=_FOLDER, check=True, stdout=sys.stderr)
        except (OSError, subprocess.CalledProcessError) as problem:
            raise NotMeasured(
                f"cannot install the clients of the loaders, which needs pip and npm: {problem}"
            ) from None
    return str(_FOLDER / "venv/bin")
