"""The time until `chsim verify` has a finding and a verdict, its memory, and the cost of a schema in a test."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.request import urlopen

import psutil

from benchmarks.our_services import ROOT
from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.releases import RELEASE_0_3, WORKING_TREE, Tree, release
from benchmarks.report import Row, compared, in_turns
from benchmarks.verify_counts import report_of
from clickhouse_sim.testing import ThrowawayCluster

_SCHEMA = ROOT / "examples/schema.sql"
_README = ("--key", "events=id", "--", sys.executable, ROOT / "examples/fresh_timestamp_fixed.py")
_BATCHES = """
import os, sys, urllib.request
url = os.environ["CLICKHOUSE_URL"] + "/?async_insert=0"
for number in range(int(sys.argv[1])):
    insert = f"INSERT INTO events VALUES ({number}, 'event', '2025-01-01 10:00:00')"
    while True:
        try:
            urllib.request.urlopen(url, insert.encode()).close()
            break
        except OSError:
            pass
"""
_OTHER_TABLES = 60
_OTHER_TABLE = """
CREATE TABLE other_{0} (id UInt64, at DateTime, value_{0} String)
ENGINE = ReplicatedMergeTree PARTITION BY toYYYYMM(at) ORDER BY (id, at);"""
_TESTS_PER_ROUND = 10  # so that each round has its share of garbage collection
_SAMPLE_SECONDS = 0.2
_SECONDS = "{:,.1f} s"


@dataclass(frozen=True, slots=True)
class _Measured:
    seconds: float
    seconds_to_finding: float
    megabytes: float  # the peak of verify and its child processes
    conclusion: str

    @property
    def runs(self) -> int:
        return int(re.findall(r"(\d+) runs", self.conclusion)[0])


def verification() -> list[Row]:
    with tempfile.TemporaryDirectory() as folder, _earlier_release() as earlier:
        large = Path(folder, "schema.sql")
        large.write_text(_SCHEMA.read_text() + "".join(map(_OTHER_TABLE.format, range(_OTHER_TABLES))))
        cases = ((WORKING_TREE, _SCHEMA), (earlier, _SCHEMA), (WORKING_TREE, large))
        works = [partial(_verify, tree, "--schema", schema, *_README) for tree, schema in cases]
        usual, before, with_tables = in_turns(works, 3)
        rounds = in_turns([partial(_tests, large), partial(_tests, _SCHEMA)], 5)
    ours, theirs = (1000 * seconds / _TESTS_PER_ROUND for seconds in rounds)
    what, test = "verify the README's safe loader", f"a test with a schema of {_OTHER_TABLES + 1} tables"
    return [
        compared(what, usual, "0.3.0", before, _SECONDS, False, 0.7),
        compared(f"{what}, {_OTHER_TABLES} unused tables", with_tables, "none", usual, _SECONDS, False, 1.5),
        compared(test, ours, "one table", theirs, "{:,.0f} ms", False, 1.5),
    ]


def dlt_replace() -> list[Row]:
    """With default options, verify ends five minutes after its start. A large budget completes the plan."""
    install = [str(ROOT / "scripts/verify-writers"), "--install-only", "dlt-replace"]
    installed = subprocess.run(install, stdout=subprocess.PIPE, text=True)
    if installed.returncode:
        raise NotMeasured(installed.stdout.strip())
    prefix = installed.stdout.strip().split(maxsplit=1)[1]
    config = ("--config", ROOT / "examples/writers/dlt-replace/chsim.toml")
    verify = partial(_verify, exit_code=1, path=f"{prefix}/bin{os.pathsep}")
    with _earlier_release() as earlier:
        before = verify(earlier, *config).seconds
    usual, started = verify(WORKING_TREE, *config), time.perf_counter()
    complete = report_of([*map(str, config), "--budget", "24h"], ROOT, Path(prefix, "bin"), exit_code=1)
    seconds = time.perf_counter() - started
    return [
        compared("verify dlt, first finding", usual.seconds_to_finding, "0.3.0", before, _SECONDS, False, 0.05),
        compared(
            f"verify dlt, default options ({usual.conclusion})", usual.seconds, "0.3.0", before, _SECONDS, False
        ),
        compared("verify dlt, all cells", seconds, "0.3.0", before, _SECONDS, False, 0.5),
        compared("verify dlt, all cells, starts", complete["starts"], "0.4.0, about", 1200, "{:,.0f}", False, 0.417),
    ]


def many_batches() -> list[Row]:
    loader = ("--schema", _SCHEMA, "--", sys.executable, "-c", _BATCHES)
    few, many = (_verify(WORKING_TREE, *loader, count) for count in ("20", "1000"))
    what, beside = "verify 1,000 batches", "20 batches"
    return [
        compared(f"{what}, runs", many.runs, beside, few.runs, "{:,.0f}", False, 1),
        compared(f"{what}, peak memory", many.megabytes, beside, few.megabytes, "{:,.0f} MB", False, 1.5),
        compared(what, many.seconds, beside, few.seconds, _SECONDS, False),
    ]


@contextmanager
def _earlier_release() -> Iterator[Tree]:
    with tempfile.TemporaryDirectory() as folder:
        try:
            tree = release(RELEASE_0_3, Path(folder))
        except NotInstalled as problem:
            raise NotMeasured(str(problem)) from None
        tree.python("-m", "compileall", "-q", "clickhouse_sim", "replica", "coordinator")
        yield tree


def _verify(tree: Tree, *arguments: str | Path, exit_code: int = 0, path: str = "") -> _Measured:
    """Measure the whole command. `path` precedes the PATH of its program. Raises NotMeasured."""
    command = [sys.executable, "-m", "clickhouse_sim", "verify", *map(str, arguments)]
    environment = tree.environment() | {"PATH": path + os.environ["PATH"]}
    started = time.perf_counter()
    with (
        ThreadPoolExecutor(1) as pool,
        subprocess.Popen(
            command, cwd=tree.root, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process,
    ):
        peak = pool.submit(_peak_bytes, psutil.Process(process.pid))
        try:
            lines = [(line.strip(), time.perf_counter() - started) for line in process.stdout or ()]
            process.wait()
        finally:
            process.terminate()
        seconds = time.perf_counter() - started
    if process.returncode != exit_code:
        raise NotMeasured(f"verify exited with {process.returncode}: {' '.join(line for line, _ in lines[-3:])}")
    found = next((at for line, at in lines if line.startswith("Found after")), seconds)
    return _Measured(seconds, found, peak.result() / 1e6, lines[-1][0])


def _peak_bytes(process: psutil.Process) -> int:
    """A child that has not yet executed its program shares the memory of its parent."""
    peak = 0
    while process.is_running():
        with suppress(psutil.Error):
            children = [child for child in process.children(recursive=True) if child.cmdline() != process.cmdline()]
            peak = max(peak, sum(member.memory_info().rss for member in (process, *children)))
        time.sleep(_SAMPLE_SECONDS)
    return peak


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
