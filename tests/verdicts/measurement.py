"""Run `chsim verify` on a loader as a black box, and compare its exit code with the reference model's judgement."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
import time
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from benchmarks.processes import NotMeasured
from tests.verdicts import loader
from tests.verdicts.case import Case
from tests.verdicts.reference import Truth
from tests.verdicts.sources import deployment
from tests.verdicts.sources.case import SourceCase

_ROOT = Path(__file__).parents[2]
SCHEMAS = _ROOT / "build" / "verdicts"  # they are kept, so that a printed command can be repeated
TIME_LIMIT_SECONDS = 1200


class Outcome(StrEnum):
    TRUE_PASS = "true pass"
    TRUE_ALARM = "true alarm"
    FALSE_PASS = "false pass"
    FALSE_ALARM = "false alarm"
    SAFE_GAP = "gap on a safe loader"
    UNSAFE_GAP = "gap on an unsafe loader"
    UNFINISHED_GAP = "gap on a loader that never finishes"


OUTCOMES = {
    Truth.SAFE: {0: Outcome.TRUE_PASS, 1: Outcome.FALSE_ALARM, 3: Outcome.SAFE_GAP},
    Truth.UNSAFE: {0: Outcome.FALSE_PASS, 1: Outcome.TRUE_ALARM, 3: Outcome.UNSAFE_GAP},
    Truth.NEVER_FINISHES: {0: Outcome.FALSE_PASS, 1: Outcome.FALSE_ALARM, 3: Outcome.UNFINISHED_GAP},
}


class NoVerdict(Exception):
    """verify crashed, was interrupted, rejected its arguments or exceeded the time limit."""


@dataclass(frozen=True, slots=True)
class Result:
    """What verify said. `causes` has the first fault and explanation of each kind of cause, and is only displayed."""

    loader: str
    exit_code: int
    runs: int
    seconds: float
    causes: dict[str, str]
    is_warm: bool = False
    verdict: str = ""


def measure(case: Case | SourceCase, schemas: Path) -> Result:
    """Raises NoVerdict."""
    options = ("--format", "json", "--fail-fast")
    try:
        if isinstance(case, SourceCase):
            with deployment.running_source(case) as environment:
                return _verify(case.name, deployment.verify_command(case, *options), environment)
        write_schema(case, schemas)
        return _verify(case.name, verify_command(case, schemas, *options))
    except NotMeasured as problem:  # the source did not start
        raise NoVerdict(str(problem)) from None
    except subprocess.TimeoutExpired:
        one_job = repeat_command(case, schemas, "--jobs", "1")
        raise NoVerdict(f"stopped after {TIME_LIMIT_SECONDS} s. Try it with one job: {one_job}") from None


def repeat_command(case: Case | SourceCase, schemas: Path, *options: str) -> str:
    """Return a shell command that verifies the loader, and starts its source if it has one."""
    if isinstance(case, SourceCase):
        return shlex.join([sys.executable, "-m", deployment.__name__, case.name, *options])
    return shlex.join(verify_command(case, schemas, *options))


def _verify(name: str, command: list[str], environment: dict[str, str] | None = None) -> Result:
    started = time.monotonic()
    process = subprocess.run(
        command, cwd=_ROOT, env=environment, capture_output=True, text=True, timeout=TIME_LIMIT_SECONDS
    )
    try:
        report = json.loads(process.stdout)
    except ValueError:  # a traceback also exits with 1
        report = None
    if report is None or process.returncode not in (0, 1, 3):
        raise NoVerdict(f"exit code {process.returncode}: {process.stderr.strip()[-500:]}")
    causes: dict[str, str] = {}
    for run in report["runs"]:
        if run.get("cause"):
            causes.setdefault(
                run["cause"]["kind"], f"{run.get('fault') or 'no fault'}: {run['cause']['explanation']}"
            )
    seconds, is_warm = round(time.monotonic() - started, 1), report.get("warm_starts", False)
    return Result(name, process.returncode, len(report["runs"]), seconds, causes, is_warm, report.get("verdict", ""))


def verify_command(case: Case, schemas: Path, *options: str) -> list[str]:
    """Return a command with the default faults, and the options that describe the loader's deployment."""
    delay = 1.5 * loader.TIMEOUT_SECONDS if case.parts["timeout"] == "yes" else 0.01
    until_complete = f"SELECT uniqExact(id) = {len(case.right_rows['events'])} FROM events"
    daemon = {
        "no": [],
        "waiting": ["--until", until_complete, "--timeout", "10"],
        "polling": ["--until-idle", "0.5", "--timeout", "10"],
        "flushing": ["--until-idle", "0.5", "--timeout", "10"],
    }[case.parts["daemon"]]
    program = ["-S", "-I", loader.__file__, case.name]
    if case.imports_a_library:
        program = ["-P", loader.__file__, case.name, "clickhouse_connect"]
    words = [sys.executable, "-m", "clickhouse_sim", "verify", "--no-config", *options]
    words += ["--accept", "unstated-release"]  # the reference model judges by the current defaults
    words += ["--schema", str(_schema_path(case, schemas)), "--delay", str(delay), *daemon]
    if case.parts["restart"] == "yes":
        words.append("--restart")
    return [*words, "--", sys.executable, *program]


def write_schema(case: Case, schemas: Path) -> None:
    """Write the file that `verify_command` names."""
    schemas.mkdir(parents=True, exist_ok=True)
    _schema_path(case, schemas).write_text(_schema(case))


def _schema_path(case: Case, schemas: Path) -> Path:
    return schemas / f"{case.name}.sql"


def _schema(case: Case) -> str:
    engine = "ReplicatedReplacingMergeTree" if case.parts["table"] == "replacing" else "ReplicatedMergeTree"
    keys = "PARTITION BY id % 2 ORDER BY id" if case.parts["table"] == "partitioned" else "ORDER BY id"
    tables = case.initial_rows
    statements = [f"CREATE TABLE {name} (id UInt64, name String) ENGINE = {engine} {keys}" for name in tables]
    statements += [f"INSERT INTO {name} VALUES {', '.join(map(str, rows))}" for name, rows in tables.items() if rows]
    return "".join(f"{each};\n" for each in statements)
