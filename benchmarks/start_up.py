"""The time that short commands take, compared with release 0.6.0. Each release runs clusters of its own."""

from __future__ import annotations

import os
import resource
import shutil
import statistics
import time
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from shlex import join
from tempfile import TemporaryDirectory

from benchmarks.processes import NotMeasured
from benchmarks.releases import RELEASE_0_6, WORKING_TREE, Tree, release
from benchmarks.report import Row, compared, in_turns

_BASELINE = "0.6.0"
_ROUNDS = 11
_FORM = "{:,.3f} s"
_PACKAGES = ("clickhouse_sim", "replica", "coordinator")
_CREATE = "CREATE TABLE t (id UInt64, name String, at DateTime) ENGINE = ReplicatedMergeTree ORDER BY id"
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
_TARGETS = {
    ("insert", "t", "plain.csv"): 0.7,
    ("insert", "t", "gaps.csv"): 0.7,
    **dict.fromkeys([("queue",), ("log",), ("znodes",), ("status",), ("parts",), _SELECT], 0.5),
}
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
    """Raises NotInstalled outside a full Git clone."""
    python = WORKING_TREE.python
    ours, nothing = in_turns([partial(python, "-m", "clickhouse_sim", "--help"), partial(python, "-c", "pass")])
    rows = [compared("chsim --help", ours, "python -c pass", nothing, _FORM, False)]
    with TemporaryDirectory(prefix="chsim-bench-") as name:
        folder = Path(name)
        (folder / "release").mkdir()
        trees = [WORKING_TREE, release(RELEASE_0_6, folder / "release")]
        for tree in trees:
            tree.compile()
        return [*rows, _up_row(trees, folder), *_command_rows(trees, folder), _fixture_row(trees, folder)]


def _command_rows(trees: list[Tree], folder: Path) -> list[Row]:
    for name, text in _FILES.items():
        (folder / name).write_text(text)
    rows = []
    with ExitStack() as stack:
        clusters = [partial(_chsim, tree, folder / f"cluster-{number}") for number, tree in enumerate(trees)]
        for chsim in clusters:
            stack.callback(chsim, "down")
            chsim("up", "--replicas", "3")
            chsim("sql", _CREATE)
        for command, target in _TARGETS.items():
            words = [str(folder / word) if word in _FILES else word for word in command]
            runs = [partial(chsim, *words) for chsim in clusters]
            # The CPU time of a SELECT would leave out the replica's share.
            clock, unit = (time.perf_counter, "wall") if command == _SELECT else (_cpu_of_children, "CPU")
            ours, theirs = in_turns(runs, _ROUNDS, clock)
            rows.append(compared(f"chsim {join(command)}, {unit}", ours, _BASELINE, theirs, _FORM, False, target))
            if "gaps.csv" in command:
                [floor] = in_turns([partial(WORKING_TREE.python, "-c", _ENGINE_START)], _ROUNDS, clock)
                rows.append(compared("  only its libraries and SQL engine", floor, _BASELINE, theirs, _FORM, False))
    return rows


def _up_row(trees: list[Tree], folder: Path) -> Row:
    """Start a new cluster of each release in turn. The first round is a warm-up."""
    seconds = [
        [_up_seconds(tree, folder / f"up-{turn}-{number}") for number, tree in enumerate(trees)]
        for turn in range(_ROUNDS + 1)
    ]
    ours, theirs = map(statistics.median, zip(*seconds[1:], strict=True))
    return compared("chsim up --replicas 3, wall", ours, _BASELINE, theirs, _FORM, False, 0.6)


def _up_seconds(tree: Tree, cluster: Path) -> float:
    started = time.perf_counter()
    try:
        _chsim(tree, cluster, "up", "--replicas", "3")
        return time.perf_counter() - started
    finally:
        with suppress(NotMeasured):  # a failed start leaves no cluster
            _chsim(tree, cluster, "down")


def _fixture_row(trees: list[Tree], folder: Path) -> Row:
    sites = [_installed(tree, folder / f"site-{number}") for number, tree in enumerate(trees)]
    ours, theirs = in_turns([partial(_first_pytest_run, site) for site in sites], 5, _cpu_of_children)
    return compared("ten tests with the fixture, first run, CPU", ours, _BASELINE, theirs, _FORM, False, 0.7)


def _installed(tree: Tree, site: Path) -> Tree:
    """Lay out a tree as pip installs a wheel. pytest finds the plugin's modules in the list of installed files."""
    for package in _PACKAGES:
        shutil.copytree(tree.root / package, site / package, ignore=shutil.ignore_patterns("__pycache__"))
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


def _chsim(tree: Tree, cluster: Path, *arguments: str) -> str:
    return tree.python("-m", "clickhouse_sim", *arguments, "--dir", str(cluster))
