"""Insert through one of two replicas, and compare with ClickHouse on the same kind of coordinator.

The rate is acknowledged blocks divided by the time from the first request to the last response. Coordinator requests
are the packets received until shortly after the other replica has all rows, minus idle traffic.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass

from benchmarks.blocks import Block
from benchmarks.clickhouse_pair import InsertConnection
from benchmarks.pair import Connection, Pair
from benchmarks.pairs import Pairs, pairs
from benchmarks.processes import NotMeasured, wait_until
from benchmarks.report import Row, compared

_ROUNDS = 3
_IDLE_SECONDS = 2.0
_SETTLE_SECONDS = 0.3
_MAX_REQUESTS = 12
_EVEN_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Load:
    """`clients` clients, each inserting `blocks` blocks of `rows` rows one after the other."""

    rows: int
    clients: int
    blocks: int
    target: float | None = None  # our rate over ClickHouse's, both over HTTP and without fsync
    format: str = "RowBinary"  # over HTTP

    @property
    def title(self) -> str:
        rows = f"{self.rows // 1000}k-row" if self.rows >= 1000 else f"{self.rows}-row"
        clients = "clients" if self.clients > 1 else "client"
        return f"insert {rows} blocks, {self.clients} {clients}"

    def total_rows(self) -> int:
        return self.rows * self.clients * self.blocks


@dataclass(frozen=True, slots=True)
class Figures:
    """Blocks a second, and coordinator requests a block."""

    rate: float
    requests: float


@dataclass(frozen=True, slots=True)
class Route:
    """A pair and the way to it: HTTP, or Flight, which only ours has."""

    pair: Pair
    over_http: bool = True

    def connect(self, format: str) -> Connection:
        return InsertConnection(self.pair.http_port(0), format) if self.over_http else self.pair.connect(0)

    def carries(self, load: Load) -> bool:
        return self.over_http or load.format == "RowBinary"


def insert(one_row_blocks: int, *, on_zookeeper: bool) -> list[Row]:
    """`one_row_blocks` is the length of a round of one client; four clients insert twice as many together."""
    loads = (
        Load(1, 1, one_row_blocks, 1.0),
        Load(1, 4, max(1, one_row_blocks // 2)),
        Load(100_000, 1, 16, 0.7),
        Load(100_000, 1, 8, 0.9, "TabSeparated"),
    )
    with pairs(on_zookeeper=on_zookeeper) as running:
        equal, durable = running.ours
        ours = [Route(equal), Route(equal, over_http=False), Route(durable)]
        figures = _measure([*ours, Route(running.real)] if running.real else ours, loads)
        return [*(row for load in loads for row in _rows_of(load, ours, running, figures)), *running.missing()]


def _measure(routes: Sequence[Route], loads: Sequence[Load]) -> dict[tuple[Route, Load], Figures]:
    """Return the medians over the rounds, after a warm-up. Within a round the routes take turns."""
    keys = _Keys()
    for route in routes:
        for load in (Load(100_000, 1, 1), Load(100_000, 1, 1, format="TabSeparated"), Load(1, 1, 30)):
            _run(route, load, keys, idle_rate=0.0)
    idle = _idle_rates([route.pair for route in routes])
    found: dict[tuple[Route, Load], list[Figures]] = defaultdict(list)
    for _ in range(_ROUNDS):
        for load in loads:
            for route in routes:
                if route.carries(load):
                    found[route, load].append(_run(route, load, keys, idle[route.pair.name]))
    return {
        which: Figures(statistics.median(f.rate for f in runs), statistics.median(f.requests for f in runs))
        for which, runs in found.items()
    }


def _idle_rates(all_pairs: Sequence[Pair]) -> dict[str, float]:
    """Packets a second that each pair's service receives while nothing is inserted."""
    before = [pair.requests() for pair in all_pairs]
    time.sleep(_IDLE_SECONDS)
    return {
        pair.name: (pair.requests() - count) / _IDLE_SECONDS for pair, count in zip(all_pairs, before, strict=True)
    }


class _Keys:
    """Blocks with keys that no block had before."""

    def __init__(self) -> None:
        self._next = 0

    def blocks(self, count: int, rows: int) -> Iterator[Block]:
        for _ in range(count):
            yield Block(self._next, rows)
            self._next += rows


def _run(route: Route, load: Load, keys: _Keys, idle_rate: float) -> Figures:
    pair = route.pair
    rows_before, requests_before, began = pair.rows(0), pair.requests(), time.monotonic()
    with ExitStack() as stack:
        work: list[tuple[Connection, list[Block]]] = []
        for _ in range(load.clients):
            connection = stack.enter_context(closing(route.connect(load.format)))
            blocks = list(keys.blocks(load.blocks, load.rows))
            for block in blocks:
                connection.prepare(block)
            work.append((connection, blocks))
        seconds = seconds_of_inserts(work)
    expected = rows_before + load.total_rows()
    wait_until(lambda: pair.rows(1) == expected, f"{pair.name}: the other replica has all rows", _EVEN_SECONDS)
    time.sleep(_SETTLE_SECONDS)
    requests = pair.requests() - requests_before - idle_rate * (time.monotonic() - began)
    count = load.clients * load.blocks
    return Figures(count / seconds, requests / count)


def seconds_of_inserts(work: Sequence[tuple[Connection, Sequence[Block]]]) -> float:
    """Have each connection insert its blocks, all connections at once. Raises what one of them raised."""
    ready = threading.Barrier(len(work) + 1)
    problems: list[Exception] = []

    def client(connection: Connection, blocks: Sequence[Block]) -> None:
        ready.wait()
        try:
            for block in blocks:
                connection.insert(block)
        except Exception as problem:
            problems.append(problem)

    threads = [threading.Thread(target=client, args=each, daemon=True) for each in work]
    for thread in threads:
        thread.start()
    ready.wait()
    started = time.perf_counter()
    for thread in threads:
        thread.join()
    seconds = time.perf_counter() - started
    if problems:
        raise NotMeasured(f"an insert failed: {problems[0]}") from problems[0]
    return seconds


def _rows_of(
    load: Load, ours: Sequence[Route], running: Pairs, figures: dict[tuple[Route, Load], Figures]
) -> Iterator[Row]:
    real = None if running.real is None else figures[Route(running.real), load]
    baseline = "" if running.real is None else running.real.name
    for route in ours:
        if not route.carries(load):
            continue
        title = f"{load.title}, {load.format if route.over_http else 'Flight'}, on {route.pair.name}"
        target = load.target if route is ours[0] else None
        yield compared(
            title, figures[route, load].rate, baseline, real.rate if real else None, "{:,.1f} /s", True, target
        )
    title, requests = f"{load.title}: coordinator requests per block", figures[ours[0], load].requests
    yield compared(title, requests, baseline, real.requests if real else None, "{:,.1f}", False)
    if (load.rows, load.clients) == (1, 1):
        yield compared(title, requests, "at most", _MAX_REQUESTS, "{:,.1f}", False, 1.0)
