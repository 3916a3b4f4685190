"""How often `chsim verify` runs and starts a program. These counts hardly depend on the machine."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.our_services import ROOT
from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared

_FOLDER = ROOT / "build/loaders"
_PYTHON_PACKAGES = ("clickhouse-connect==1.14.0", "clickhouse-driver==0.2.11", "pandas", "pyarrow", "tenacity")


@dataclass(frozen=True, slots=True)
class _Program:
    """Release 0.4.0 does not report its `executions` and `starts`. They were counted by wrapping its `observe`."""

    name: str
    arguments: str
    executions: int
    starts: int
    targets: tuple[float | None, float | None] = (0.4, 0.3)
    folder: Path = _FOLDER


_PROGRAMS = (
    _Program(
        "the README's fixed loader",
        "--schema examples/schema.sql -- python examples/fresh_timestamp_fixed.py",
        51,
        51,
        (25 / 51, None),
        ROOT,
    ),
    _Program("clickhouse-connect", "", 100, 483, (None, 130 / 483), ROOT / "examples/writers/clickhouse-connect"),
    _Program(
        "airflow_swap", "--schema airflow_swap.sql --restart --routing sticky python airflow_swap.py", 292, 1247
    ),
    _Program("cdc_upsert", "--schema cdc_upsert.sql python cdc_upsert.py", 142, 331),
    _Program("node_async_wait", "--schema node_async_wait.sql --deployment cloud node node_async_wait.mjs", 88, 124),
    _Program("kafka_offsets", "--schema kafka_offsets.sql --until-idle 2 --restart python kafka_offsets.py", 81, 156),
)


def verify_counts() -> list[Row]:
    _install()
    rows = []
    for program in _PROGRAMS:
        report = report_of(program.arguments.split(), program.folder, _FOLDER / "venv/bin")
        for count, target in zip(("executions", "starts"), program.targets, strict=True):
            what, before = f"verify {program.name}, {count}", getattr(program, count)
            rows.append(compared(what, report[count], "0.4.0", before, "{:,.0f}", False, target and round(target, 3)))
        rows.append(Row(f"verify {program.name}, statements", f"{report['executed_statements']:,}"))
    return rows


def report_of(arguments: list[str], folder: Path, programs: Path, exit_code: int = 0) -> dict[str, Any]:
    """Return the JSON report. `programs` precedes the PATH. Raises NotMeasured."""
    command = [sys.executable, "-m", "clickhouse_sim", "verify", "--format", "json", *arguments]
    environment = os.environ | {"PATH": f"{programs}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    if done.returncode != exit_code:
        raise NotMeasured(f"verify {' '.join(arguments)} exited with {done.returncode}: {done.stderr[-500:]}")
    return dict(json.loads(done.stdout))


def _install() -> None:
    """The loaders use clients that the project does not depend on."""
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
