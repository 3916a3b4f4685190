"""The same statements on two replicas of the model and on two of ClickHouse 26.11, through each interface."""

from __future__ import annotations

import json
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from clickhouse_driver import Client

from benchmarks.clickhouse_server import HttpConnection
from benchmarks.our_services import OurService
from benchmarks.processes import LOOPBACK, NotMeasured
from benchmarks.reference_server import ReferenceServer
from benchmarks.report import Row, compared
from benchmarks.source_tree import WORKING_TREE
from benchmarks.statement_steps import Step, cost_steps, kind_steps
from clickhouse_sim.testing import ThrowawayCluster

Replicas = Sequence[Callable[[str], object]]
"""For each replica, a function that runs a statement there."""

_NAMES = ("r1", "r2")
_ROUNDS = 3
_databases = (f"round{number}" for number in count())


def costs() -> list[Row]:
    with _interfaces() as interfaces:
        return _measured(list(cost_steps(1_000_000, 500)), *interfaces["HTTP"])


def kinds() -> list[Row]:
    with _interfaces() as interfaces:
        return [
            row
            for name, sides in interfaces.items()
            for rows in (30_000, 300_000)
            for row in _measured(list(kind_steps(rows)), *sides, f", {rows:,} rows, {name}")
        ]


def _measured(steps: Sequence[Step], ours: Replicas, real: Replicas, suffix: str = "") -> list[Row]:
    """Return the medians of alternating rounds. Raises NotMeasured if the model's answers to SELECT differ."""
    seconds: dict[Step, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    for _ in range(_ROUNDS):
        database = next(_databases)
        for mine, theirs in zip(
            list(_round(steps, ours, database)), list(_round(steps, real, database)), strict=True
        ):
            step = mine[0]
            if type(mine[2]) is type(theirs[2]) is str and mine[2] != theirs[2]:
                raise NotMeasured(f"the results of {step.statements[-1]} differ")
            seconds[step][0].append(mine[1])
            seconds[step][1].append(theirs[1])
    rows = []
    for step, sides in seconds.items():
        model, baseline = (1000 * statistics.median(each) for each in sides)
        rows.append(compared(step.what + suffix, model, "ClickHouse", baseline, "{:,.1f} ms", False, step.target))
    return rows


def _round(steps: Sequence[Step], replicas: Replicas, database: str) -> Iterator[tuple[Step, float, object]]:
    """Yield each timed step with its seconds, and its last result if that is of a SELECT."""
    for run in replicas:
        run(f"CREATE DATABASE {database}")
    for step in steps:
        started, result = time.perf_counter(), None
        for statement in step.statements:
            for run in replicas if step.everywhere else replicas[:1]:
                result = run(statement.replace("DB", database))
        if step.what:
            yield step, time.perf_counter() - started, result if step.statements[-1].startswith("SELECT") else None
    for run in replicas:
        run(f"DROP DATABASE {database} SYNC")


def _over_http(port: int, statement: str) -> str:
    """ClickHouse would close a connection that is idle during the model's round."""
    with closing(HttpConnection(port)) as connection:
        return connection.query(statement)


@contextmanager
def _interfaces() -> Iterator[dict[str, tuple[Replicas, Replicas]]]:
    """Yield the model and ClickHouse under each interface. The baseline of the last two is HTTP."""
    with TemporaryDirectory(prefix="chsim-bench-") as name, ExitStack() as stack:
        folder = Path(name)
        coordinator = stack.enter_context(OurService.coordinator(folder / "coordinator")).address()
        real = [ReferenceServer(each, folder / each, coordinator) for each in _NAMES]
        for server in real:
            stack.callback(server.stop)
            server.start()

        def chsim(*arguments: str) -> bytes:
            """Return bytes, which are not compared with the baseline's text: the format differs."""
            return WORKING_TREE.python("-m", "clickhouse_sim", *arguments, "--dir", str(folder / "model")).encode()

        def native(port: int) -> Callable[[str], object]:
            return partial(stack.enter_context(Client(LOOPBACK, port)).execute)

        stack.callback(chsim, "down")
        chsim("up", "--replicas", "2")
        members = [each for each in map(json.loads, chsim("status").splitlines()) if each["http"]]
        ports = {kind: [int(each[kind].rpartition(":")[2]) for each in members] for kind in ("http", "native")}
        fixture = stack.enter_context(ThrowawayCluster(2))
        real_http = [partial(_over_http, each.http_port) for each in real]
        yield {
            "HTTP": ([partial(_over_http, port) for port in ports["http"]], real_http),
            "native": (list(map(native, ports["native"])), [native(each.tcp_port) for each in real]),
            "fixture": ([partial(fixture.sql, replica=each) for each in _NAMES], real_http),
            "chsim sql": ([partial(chsim, "sql", "--replica", each) for each in _NAMES], real_http),
        }
