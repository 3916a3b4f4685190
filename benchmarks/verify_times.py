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
from benchmarks.releases import RELEASE_0_4, WORKING_TREE, Tree, release
from benchmarks.report import Row, compared

SECONDS = "{:,.1f} s"

_FOLDER = ROOT / "build/loaders"
_WRITERS = ROOT / "examples/writers"
_PYTHON_PACKAGES = ("clickhouse-connect==1.14.0", "clickhouse-driver==0.2.11", "pandas", "pyarrow", "tenacity")
_AIRFLOW = "--schema airflow_swap.sql --restart --routing sticky python airflow_swap.py"
_SAMPLE_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class _Program:
    """`target` is a share of the time of release 0.4.0."""

    name: str
    arguments: str
    target: float = 0.07
    folder: Path = _FOLDER
    exit_code: int = 0


_PROGRAMS = (
    _Program("the README's loader", "--schema schema.sql python fresh_timestamp_fixed.py", 0.4, ROOT / "examples"),
    _Program("clickhouse-connect", "", folder=_WRITERS / "clickhouse-connect"),
    _Program("kafka_offsets", "--schema kafka_offsets.sql --until-idle 2 --restart python kafka_offsets.py"),
    _Program("node_async_wait", "--schema node_async_wait.sql --deployment cloud node node_async_wait.mjs"),
    _Program("cdc_upsert", "--schema cdc_upsert.sql python cdc_upsert.py"),
    _Program("airflow_swap", _AIRFLOW),
    _Program("airflow_swap --jobs 1", f"--jobs 1 {_AIRFLOW}", 0.2),
    # Without a budget, a verification that has found wrong rows ends after five minutes.
    _Program("dlt's replace", "--budget 24h", 0.1, _WRITERS / "dlt-replace", 1),
)


@dataclass(frozen=True, slots=True)
class Measured:
    seconds: float
    megabytes: float  # the peak of verify and all its child processes
    report: dict[str, Any]


def verify_times(*, with_release: bool = False) -> list[Row]:
    """Release 0.4.0 takes about four hours for these programs."""
    loaders, dlt = _install_loaders(), _install_dlt()
    rows = []
    with release_0_4() as earlier:
        for program in _PROGRAMS:
            path = dlt if program.folder.name == "dlt-replace" else loaders
            how = (program.arguments.split(), program.folder, program.exit_code, path)
            ours, before = measure(WORKING_TREE, *how), measure(earlier, *how).seconds if with_release else None
            what, report = f"verify {program.name}", ours.report
            rows.append(compared(what, ours.seconds, "0.4.0", before, SECONDS, False, program.target))
            rows.append(Row(f"{what}, peak memory", f"{ours.megabytes:,.0f} MB"))
            rows.append(Row(f"{what}, runs and starts", f"{report['executions']:,} and {report['starts']:,}"))
    return rows


@contextmanager
def release_0_4() -> Iterator[Tree]:
    with tempfile.TemporaryDirectory() as folder:
        try:
            tree = release(RELEASE_0_4, Path(folder))
        except NotInstalled as problem:
            raise NotMeasured(str(problem)) from None
        tree.python("-m", "compileall", "-q", "clickhouse_sim", "replica", "coordinator")
        yield tree


def measure(
    tree: Tree, arguments: Sequence[str | Path], folder: Path | None = None, exit_code: int = 0, path: str = ""
) -> Measured:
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
    if process.returncode != exit_code:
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


def _install_dlt() -> str:
    """Return the folder of its Python."""
    install = [str(ROOT / "scripts/verify-writers"), "--install-only", "dlt-replace"]
    installed = subprocess.run(install, stdout=subprocess.PIPE, text=True)
    if installed.returncode:
        raise NotMeasured(installed.stdout.strip())
    return installed.stdout.strip().split(maxsplit=1)[1] + "/bin"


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
