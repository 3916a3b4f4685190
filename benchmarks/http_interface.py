"""The same HTTP requests to the model and to ClickHouse, each over one persistent connection."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice

from benchmarks.blocks import Block
from benchmarks.clickhouse_server import HttpConnection
from benchmarks.pair import Pair
from benchmarks.pairs import pairs
from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared, in_turns

_ROUNDS = 3
_SELECT_TARGET = 5
_INSERT = "INSERT INTO default.t FORMAT RowBinary"


def http_interface(inserts: int, *, on_zookeeper: bool) -> list[Row]:
    """Measure the latency of `SELECT 1` and of synchronous inserts, whose targets are the inverse of a rate."""
    with pairs(on_zookeeper=on_zookeeper, durable=False) as running:
        ours, real = running.ours[0], running.real
        empty = [b""] * (10 * inserts * (_ROUNDS + 1))
        rows = [_latency("HTTP SELECT 1", ours, real, "SELECT 1", empty, _SELECT_TARGET)]
        sent = 0
        for size, count, rate in ((1, inserts, 1.0), (100_000, max(1, inserts // 20), 0.7)):
            bodies = [Block(sent + number * size, size).row_binary for number in range(count * (_ROUNDS + 1))]
            rows.append(_latency(f"HTTP insert, {size:,}-row block", ours, real, _INSERT, bodies, round(1 / rate, 2)))
            sent += size * len(bodies)
        for pair in filter(None, (ours, real)):
            if (stored := pair.rows(0)) != sent:
                raise NotMeasured(f"{pair.name} has {stored} of {sent} rows")
        return rows + running.missing()


def _latency(what: str, ours: Pair, real: Pair | None, query: str, bodies: list[bytes], target: float) -> Row:
    count = len(bodies) // (_ROUNDS + 1)

    def one_round(connection: HttpConnection, settings: dict[str, int], left: Iterator[bytes]) -> None:
        for body in islice(left, count):
            connection.query(query, body, settings)

    with ExitStack() as stack:
        works = []
        for pair in filter(None, (ours, real)):
            connection = stack.enter_context(closing(HttpConnection(pair.http_port(0))))
            settings = {"async_insert": 0} if query == _INSERT else {}
            works.append(partial(one_round, connection, settings, iter(bodies)))
        mine, *theirs = (1000 * seconds / count for seconds in in_turns(works, _ROUNDS))
    return compared(what, mine, real.name if real else "", theirs[0] if theirs else None, "{:,.2f} ms", False, target)
