"""The time that short commands take. Each release runs clusters of its own."""

from __future__ import annotations

import statistics
import time
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from shlex import join
from tempfile import TemporaryDirectory

from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.releases import FIRST_RELEASE, WORKING_TREE, Tree, first_release
from benchmarks.report import Row, compared, in_turns

_TARGET = 0.4
_UP_TARGET = 1.3
_ROUNDS = 5
_FORM = "{:,.3f} s"
_CREATE = "CREATE TABLE t (k UInt64) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY k"
# Each command, with the work that it cannot avoid.
_COMMANDS = {
    ("queue",): ("importing click, Flight and kazoo", "import click, pyarrow.flight, kazoo.client"),
    ("sql", "SELECT 1"): (
        "starting the SQL engine",
        "from replica.sql_engine.syntax import parse; parse('SELECT 1')",
    ),
}


def cli() -> list[Row]:
    python = WORKING_TREE.python
    ours, nothing = in_turns([partial(python, "-m", "clickhouse_sim", "--help"), partial(python, "-c", "pass")])
    rows = [compared("chsim --help", ours, "python -c pass", nothing, _FORM, False)]
    with TemporaryDirectory(prefix="chsim-bench-") as name, ExitStack() as stack:
        trees = [WORKING_TREE]
        try:
            trees.append(first_release(Path(name)))
        except NotInstalled as problem:
            rows.append(Row(f"  compared with {FIRST_RELEASE}", "", str(problem)))
        rows.append(_up_row(trees, name))
        clusters = [partial(_chsim, tree, f"{name}/one-{number}") for number, tree in enumerate(trees)]
        for chsim in clusters:
            stack.callback(chsim, "down")
            chsim("up", "--replicas", "1")
            chsim("sql", _CREATE)
        for command, (unavoidable, code) in _COMMANDS.items():
            works = [partial(python, "-c", code), *(partial(chsim, *command) for chsim in clusters)]
            floor, ours, *others = in_turns(works, _ROUNDS)
            theirs = others[0] if others else None
            rows.append(compared(f"chsim {join(command)}", ours, FIRST_RELEASE, theirs, _FORM, False, _TARGET))
            rows.append(compared(f"  only {unavoidable}", floor, FIRST_RELEASE, theirs, _FORM, False))
    return rows


def _up_row(trees: list[Tree], folder: str) -> Row:
    """Start a new cluster of each release in turn. The first round is a warm-up."""
    seconds = [
        [_up_seconds(tree, f"{folder}/three-{turn}-{number}") for number, tree in enumerate(trees)]
        for turn in range(_ROUNDS + 1)
    ]
    ours, *others = map(statistics.median, zip(*seconds[1:], strict=True))
    theirs = others[0] if others else None
    return compared("chsim up --replicas 3", ours, FIRST_RELEASE, theirs, _FORM, False, _UP_TARGET)


def _up_seconds(tree: Tree, cluster: str) -> float:
    started = time.perf_counter()
    try:
        _chsim(tree, cluster, "up", "--replicas", "3")
        return time.perf_counter() - started
    finally:
        with suppress(NotMeasured):  # a failed start leaves no cluster
            _chsim(tree, cluster, "down")


def _chsim(tree: Tree, cluster: str, *arguments: str) -> str:
    return tree.python("-m", "clickhouse_sim", *arguments, "--dir", cluster)
