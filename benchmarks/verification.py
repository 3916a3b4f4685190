"""The time until `chsim verify` has a verdict on the README's loader, and the cost of a schema in a test."""

from __future__ import annotations

import json
import sys
import tempfile
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.request import urlopen

from benchmarks.our_services import ROOT
from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.releases import SECOND_RELEASE, WORKING_TREE, Tree, release
from benchmarks.report import Row, compared, in_turns
from clickhouse_sim.testing import ThrowawayCluster

_SCHEMA = ROOT / "examples/schema.sql"
_LOADER = (sys.executable, str(ROOT / "examples/fresh_timestamp_fixed.py"))
_OTHER_TABLES = 60
_OTHER_TABLE = """
CREATE TABLE other_{0} (id UInt64, at DateTime, value_{0} String)
ENGINE = ReplicatedMergeTree PARTITION BY toYYYYMM(at) ORDER BY (id, at);"""
_JOBS = (4, 8)
_TESTS_PER_ROUND = 10  # so that each round has its share of garbage collection
_SECONDS = "{:,.1f} s"


def verification() -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        large = Path(folder, "schema.sql")
        large.write_text(_SCHEMA.read_text() + "".join(map(_OTHER_TABLE.format, range(_OTHER_TABLES))))
        usual, runs = _verify(WORKING_TREE, _SCHEMA)
        what, with_tables = f"chsim verify, {len(runs)} runs", _verify(WORKING_TREE, large)[0]
        rows = [compared(f"{what}, {_OTHER_TABLES} unused tables", with_tables, "none", usual, _SECONDS, False, 1.5)]
        try:
            rows += _against_release(release(SECOND_RELEASE, Path(folder)), what, usual)
        except NotInstalled as problem:
            rows.append(Row(what, _SECONDS.format(usual), str(problem)))
        rounds = in_turns([partial(_tests, large), partial(_tests, _SCHEMA)], 5)
    ours, theirs = (1000 * each / _TESTS_PER_ROUND for each in rounds)
    what = f"a test with a schema of {_OTHER_TABLES + 1} tables"
    return [*rows, compared(what, ours, "one table", theirs, "{:,.0f} ms", False, 1.5)]


def _against_release(tree: Tree, what: str, usual: float) -> list[Row]:
    tree.python("-m", "compileall", "-q", "clickhouse_sim", "replica", "coordinator")
    before, runs = _verify(tree, _SCHEMA)
    faults, beside = ",".join(dict.fromkeys(filter(None, runs))), f"{SECOND_RELEASE}, {len(runs)} runs"
    best, jobs = min((_verify(WORKING_TREE, _SCHEMA, "--faults", faults, "--jobs", str(n))[0], n) for n in _JOBS)
    return [
        compared(what, usual, beside, before, _SECONDS, False, 1),
        compared(
            f"chsim verify, the faults of those {len(runs)} runs, --jobs {jobs}",
            best,
            beside,
            before,
            _SECONDS,
            False,
            0.35,
        ),
    ]


def _verify(tree: Tree, schema: Path, *options: str) -> tuple[float, list[str]]:
    """Return the seconds of the whole command, and the fault of each run."""
    started = time.perf_counter()
    arguments = ("--schema", str(schema), "--key", "events=id", "--format", "json", *options, "--", *_LOADER)
    output = tree.python("-m", "clickhouse_sim", "verify", *arguments)
    return time.perf_counter() - started, [run["fault"] for run in json.loads(output)["runs"]]


def _tests(schema: Path) -> None:
    """Do what the fixture and the first test of the guide do."""
    for _ in range(_TESTS_PER_ROUND):
        with ThrowawayCluster(schema=schema) as cluster:
            cluster.inject("lost-response")
            for _ in range(2):
                with suppress(OSError):
                    urlopen(cluster.url, b"INSERT INTO events (id) VALUES (1), (2)").close()
            cluster.wait_until_synced()
            if cluster.sql("SELECT count() FROM events", "r3") != [(2,)]:
                raise NotMeasured("the test of the fixture has failed")
