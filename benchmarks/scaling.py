"""CPU time per part at two sizes. It includes both replicas and the coordinator."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from benchmarks.blocks import Block
from benchmarks.catch_up import insert_single_rows
from benchmarks.our_pair import OurPair
from benchmarks.pair import wait_until_replicated
from benchmarks.report import Row, compared

_FEW, _MANY = 200, 2000
_TARGET = 1.3
_PARTS = (50, 500)
_PARTS_PER_INSERT = 50
_MUTATION = "ALTER TABLE {} UPDATE s = 'y' WHERE k = 1 SETTINGS mutations_sync = 2"
_STATEMENTS = {
    "mutation": _MUTATION,
    "OPTIMIZE FINAL": "OPTIMIZE TABLE {} FINAL SETTINGS alter_sync = 2",
    "TRUNCATE": "TRUNCATE TABLE {} SETTINGS alter_sync = 2",
}


def scaling() -> list[Row]:
    return [*_queue_rows(), *_statement_rows()]


@contextmanager
def _pair() -> Iterator[OurPair]:
    with TemporaryDirectory(prefix="chsim-bench-") as name, OurPair(Path(name, "pair"), None, fsync=False) as pair:
        yield pair


def _statement_rows() -> list[Row]:
    with _pair() as pair:
        _in_many_partitions(pair, "warm_up", _PARTS[0])
        costs = [
            {
                **_in_many_partitions(pair, f"p{parts}", parts),
                "mutation, one partition": _in_one_partition(pair, parts),
            }
            for parts in _PARTS
        ]
    return [
        compared(
            f"CPU per part of {what}, {parts:,} parts",
            ours[what],
            f"{_PARTS[0]} parts",
            base,
            "{:.2f} ms",
            False,
            _TARGET,
        )
        for what, base in costs[0].items()
        for parts, ours in zip(_PARTS[1:], costs[1:], strict=True)
    ]


def _in_many_partitions(pair: OurPair, table: str, parts: int) -> dict[str, float]:
    """Return the milliseconds per part of each statement."""
    engine = f"ReplicatedMergeTree('/bench/{table}', '{{replica}}') PARTITION BY k ORDER BY k"
    for replica in range(2):
        pair.query(replica, f"CREATE TABLE IF NOT EXISTS {table} (k UInt64, s String) ENGINE = {engine}")
    for start in range(0, parts, _PARTS_PER_INSERT):
        pair.query(0, f"INSERT INTO {table} SELECT number, 'x' FROM numbers({start}, {_PARTS_PER_INSERT})")
    pair.query(1, f"SYSTEM SYNC REPLICA {table}")
    return {
        what: _cpu_ms(pair, partial(pair.query, 0, sql.format(table))) / parts for what, sql in _STATEMENTS.items()
    }


def _in_one_partition(pair: OurPair, parts: int) -> float:
    """Return the milliseconds per part of a mutation."""
    insert_single_rows(pair, range(pair.rows(0), parts))
    wait_until_replicated(pair)
    return _cpu_ms(pair, partial(pair.query, 0, _MUTATION.format("t"))) / parts


def _queue_rows() -> list[Row]:
    with _pair() as pair:
        with closing(pair.connect(0)) as connection:
            connection.insert(Block(0, 10_000))  # the first insert loads modules
        wait_until_replicated(pair)
        few, many = _costs(pair, range(_FEW)), _costs(pair, range(_FEW, _FEW + _MANY))
    return [
        compared(f"CPU per {what}, {_MANY:,} queued parts", ours, f"{_FEW} parts", base, "{:.2f} ms", False, _TARGET)
        for what, ours, base in zip(("insert", "fetch"), many, few, strict=True)
    ]


def _costs(pair: OurPair, keys: range) -> tuple[float, float]:
    """Queue a fetch for each key. Return the milliseconds per insert at the end, and per fetch."""

    def fetch() -> None:
        pair.query(1, "SYSTEM START FETCHES t")
        wait_until_replicated(pair)

    pair.query(1, "SYSTEM STOP FETCHES t")
    insert_single_rows(pair, keys[:-_FEW])
    inserts = _cpu_ms(pair, lambda: insert_single_rows(pair, keys[-_FEW:]))
    return inserts / _FEW, _cpu_ms(pair, fetch) / len(keys)


def _cpu_ms(pair: OurPair, work: Callable[[], object]) -> float:
    def used() -> float:
        return float(sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pair.pids.values()))

    before = used()
    work()
    return 1000 * (used() - before)
