"""The same statements on three replicas of a throwaway cluster, and on a MergeTree in chdb in this process."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from itertools import count
from tempfile import TemporaryDirectory

from benchmarks.report import Row, compared
from clickhouse_sim.testing import ThrowawayCluster

_ROUNDS = 5
_PER_ROUND = 20
_COLUMNS = "(id UInt64, at DateTime, user String, kind LowCardinality(String), amount Float64{more})"
_TABLE = f"{_COLUMNS} ENGINE = {{engine}} PARTITION BY toYYYYMM(at) ORDER BY (toDate(at), cityHash64(user), id)"
_HASHED = _TABLE.replace("toYYYYMM(at)", "cityHash64(user) % 4")
_ROW = "VALUES ({n}, '2025-01-01 10:00:00', 'user {n}', 'click', 1.5)"
_STATEMENTS = (
    ("CREATE", f"CREATE TABLE t{{n}} {_TABLE}", 5),
    ("CREATE of a new definition", f"CREATE TABLE t{{n}} {_TABLE.replace('{more}', ', c{n} UInt8')}", None),
    ("CREATE ON CLUSTER", f"CREATE TABLE t{{n}} {{cluster}} {_TABLE}", None),
    ("one-row INSERT VALUES, computed keys", f"INSERT INTO events {_ROW}", 4),
    ("one-row INSERT VALUES, partitioned by a hash", f"INSERT INTO hashed {_ROW}", None),
)
_OURS = {"engine": "ReplicatedMergeTree", "cluster": "ON CLUSTER default", "more": ""}
_THEIRS = {"engine": "MergeTree", "cluster": "", "more": ""}


def statements() -> list[Row]:
    numbers = count()

    def milliseconds(run: Callable[[str], object], template: str, words: dict[str, str]) -> float:
        texts = [template.format(n=next(numbers), **words) for _ in range(_PER_ROUND)]
        started = time.perf_counter()
        for text in texts:
            run(text)
        return 1000 * (time.perf_counter() - started) / _PER_ROUND

    rows = []
    with (
        TemporaryDirectory(prefix="chsim-bench-") as folder,
        closing(import_module("chdb").connect(folder)) as chdb,
        ThrowawayCluster(3) as cluster,
    ):
        for what, template, target in _STATEMENTS:
            cluster.reset()
            for name, table in (("events", _TABLE), ("hashed", _HASHED)):
                for run, words in ((cluster.sql, _OURS), (chdb.query, _THEIRS)):
                    run(f"CREATE TABLE IF NOT EXISTS {name} {table.format(**words)}")
                    run(f"SYSTEM STOP MERGES {words['cluster']} {name}")
            ours, theirs = [], []
            for _ in range(_ROUNDS + 1):
                ours.append(milliseconds(cluster.sql, template, _OURS))
                cluster.wait_until_synced()  # or replication would slow chdb down
                theirs.append(milliseconds(chdb.query, template, _THEIRS))
            mine, other = statistics.median(ours[1:]), statistics.median(theirs[1:])
            rows.append(compared(f"{what}, 3 replicas", mine, "chdb", other, "{:,.2f} ms", False, target))
    return rows
