"""The time that short commands take."""

from __future__ import annotations

import csv
import json
import os
import random
import resource
import shutil
import statistics
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from shlex import join
from tempfile import TemporaryDirectory

from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared, in_turns
from benchmarks.source_tree import WORKING_TREE, Tree

_ROUNDS = 11
_FORM = "{:,.3f} s"
_PACKAGES = ("clickhouse_sim", "replica", "coordinator")
_CREATE = (
    "CREATE TABLE t ON CLUSTER default (id UInt64, name String, at DateTime) ENGINE = ReplicatedMergeTree ORDER BY id"
)
_FILES = {
    "plain.csv": "id,name,at\n1,signup,2026-01-01 10:00:00\n2,login,2026-01-01 10:05:00\n",
    "gaps.csv": "id,name,at\n3,,2026-01-01T10:00:00Z\n",  # these values need the SQL engine
}
_ENGINE_START = """
import gc, os
os.environ["OPENBLAS_NUM_THREADS"] = "1"
gc.disable()
import click, pyarrow.compute, pyarrow.flight
from replica.definition.sql_engine.syntax import parse
parse("SELECT 1")
gc.freeze()
"""
_SELECT = ("sql", "SELECT count() FROM t")
_COMMANDS = (
    ("insert", "t", "plain.csv"),
    ("insert", "t", "gaps.csv"),
    ("queue",),
    ("log",),
    ("znodes",),
    ("status",),
    ("parts",),
    _SELECT,
)
_STATEMENTS = ("INSERT INTO t (id) VALUES (1)", "CREATE OR REPLACE TABLE m (id UInt64) ENGINE = Memory")
_TESTS = f"""
import clickhouse_connect, pytest

@pytest.mark.parametrize("number", range(10))
def test_an_insert(chsim_cluster, number):
    client = clickhouse_connect.get_client(dsn=chsim_cluster.url)
    client.command({_CREATE!r})
    client.command(f"INSERT INTO t (id) VALUES ({{number}})")
    assert client.command("SELECT sum(id) FROM t") == number
"""


def cli() -> list[Row]:
    WORKING_TREE.compile()
    python = WORKING_TREE.python
    ours, nothing = in_turns([partial(python, "-m", "clickhouse_sim", "--help"), partial(python, "-c", "pass")])
    help_row = compared("chsim --help", ours, "python -c pass", nothing, _FORM, False)
    with TemporaryDirectory(prefix="chsim-bench-") as name:
        folder = Path(name)
        return [help_row, _up_row(folder), *_command_rows(folder), *_create_rows(folder), _fixture_row(folder)]


def _command_rows(folder: Path) -> list[Row]:
    for name, text in _FILES.items():
        (folder / name).write_text(text)
    rows = []
    chsim = partial(_chsim, folder / "cluster")
    try:
        chsim("up", "--replicas", "3")
        chsim("sql", _CREATE)
        for command in _COMMANDS:
            words = [str(folder / word) if word in _FILES else word for word in command]
            # The CPU time of a SELECT would leave out the replica's share.
            clock, unit = (time.perf_counter, "wall") if command == _SELECT else (_cpu_of_children, "CPU")
            [seconds] = in_turns([partial(chsim, *words)], _ROUNDS, clock)
            rows.append(Row(f"chsim {join(command)}, {unit}", _FORM.format(seconds)))
            if "gaps.csv" in command:
                [floor] = in_turns([partial(WORKING_TREE.python, "-c", _ENGINE_START)], _ROUNDS, clock)
                rows.append(Row("  only its libraries and SQL engine", _FORM.format(floor)))
        for sql in _STATEMENTS:
            ours, select = in_turns([partial(chsim, "sql", sql), partial(chsim, *_SELECT)], _ROUNDS)
            rows.append(compared(f"chsim {join(['sql', sql])}, wall", ours, "a SELECT", select, _FORM, False, 1.25))
    finally:
        chsim("down")
    return rows


def _create_rows(folder: Path) -> list[Row]:
    chsim = partial(_chsim, folder / "creating")
    try:
        chsim("up", "--replicas", "3")
        return [
            _create_row(chsim, _written(folder / f"{count}-rows.{format}", count), rounds)
            for count, rounds in ((10, _ROUNDS), (1_000_000, 3))
            for format in ("csv", "jsonl")
        ]
    finally:
        chsim("down")


def _create_row(chsim: Callable[..., str], file: Path, rounds: int) -> Row:
    """Each plain insert goes into the table that was just created, with a token, so that it is stored too."""
    creating: list[float] = []
    plain: list[float] = []
    for _ in range(rounds + 1):  # the first is a warm-up
        for seconds, option in ((creating, "--create"), (plain, "--token=again")):
            started = time.perf_counter()
            chsim("insert", option, "t", str(file))
            seconds.append(time.perf_counter() - started)
            chsim("sql", "SYSTEM SYNC REPLICA ON CLUSTER default t")  # fetches would slow the next insert down
        chsim("sql", "DROP TABLE t SYNC")
    ours, base = statistics.median(creating[1:]), statistics.median(plain[1:])
    return compared(f"chsim insert --create t {file.name}, wall", ours, "without --create", base, _FORM, False, 1.5)


def _written(file: Path, count: int) -> Path:
    draw, start = random.Random(0), datetime(2026, 1, 1)
    rows = (
        {
            "id": number,
            "name": f"user {draw.randrange(100_000)}",
            "at": str(start + timedelta(seconds=7 * number)),
            "price": round(500 * draw.random(), 2),
            "score": draw.random(),
        }
        for number in range(count)
    )
    with file.open("w") as out:
        if file.suffix == ".csv":
            writer = csv.DictWriter(out, ["id", "name", "at", "price", "score"])
            writer.writeheader()
            writer.writerows(rows)
        else:
            out.writelines(f"{json.dumps(row)}\n" for row in rows)
    return file


def _up_row(folder: Path) -> Row:
    """Start a new cluster in each round. The first is a warm-up."""
    seconds = [_up_seconds(folder / f"up-{number}") for number in range(_ROUNDS + 1)]
    return Row("chsim up --replicas 3, wall", _FORM.format(statistics.median(seconds[1:])))


def _up_seconds(cluster: Path) -> float:
    started = time.perf_counter()
    try:
        _chsim(cluster, "up", "--replicas", "3")
        return time.perf_counter() - started
    finally:
        with suppress(NotMeasured):  # a failed start leaves no cluster
            _chsim(cluster, "down")


def _fixture_row(folder: Path) -> Row:
    [seconds] = in_turns([partial(_first_pytest_run, _installed(folder / "site"))], 5, _cpu_of_children)
    return Row("ten tests with the fixture, first run, CPU", _FORM.format(seconds))


def _installed(site: Path) -> Tree:
    """Lay out the packages as pip installs a wheel. pytest finds the plugin in the list of installed files."""
    for package in _PACKAGES:
        shutil.copytree(WORKING_TREE.root / package, site / package, ignore=shutil.ignore_patterns("__pycache__"))
    metadata = site / "clickhouse_sim-0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: clickhouse-sim\nVersion: 0\n")
    (metadata / "RECORD").write_text("".join(f"{package}/__init__.py,,\n" for package in _PACKAGES))
    (metadata / "entry_points.txt").write_text("[pytest11]\nchsim = clickhouse_sim.testing.pytest_plugin\n")
    (site / "test_inserts.py").write_text(_TESTS)
    installed = Tree(site)
    installed.compile()
    return installed


def _first_pytest_run(site: Tree) -> None:
    for rewritten in site.root.rglob("*-pytest-*.pyc"):
        os.remove(rewritten)
    others = (f"-pno:{plugin}" for plugin in ("anyio", "asyncio", "hypothesispytest", "timeout", "xdist"))
    site.python("-m", "pytest", "--quiet", *others, "test_inserts.py")


def _cpu_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _chsim(cluster: Path, *arguments: str) -> str:
    return WORKING_TREE.python("-m", "clickhouse_sim", *arguments, "--dir", str(cluster))
