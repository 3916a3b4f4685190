"""The same SELECTs over HTTP to one replica, and in chdb in this process."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.clickhouse_server import HttpConnection
from benchmarks.our_pair import OurPair
from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared, in_turns

_ROUNDS = 201
_COLUMNS = "(day Date, k UInt64, v Float64, s String)"
_ROWS = "SELECT toDate('2025-01-01') + number % 365, number, number / 4, toString(number % 1000) FROM numbers"
_SCHEMA = (
    f"CREATE TABLE large {_COLUMNS} ENGINE = MergeTree PARTITION BY toYYYYMM(day) ORDER BY k",
    f"CREATE TABLE small {_COLUMNS} ENGINE = MergeTree ORDER BY k",
    f"INSERT INTO large {_ROWS}(1000000)",
    f"INSERT INTO small {_ROWS}(100)",
    "OPTIMIZE TABLE large FINAL",
)
_SELECTS = (
    ("one partition of 1M rows", "SELECT count(), sum(v), uniqExact(s) FROM large WHERE toYYYYMM(day) = 202503", 2),
    ("one row of a small table", "SELECT * FROM small WHERE k = 42", 3),
    ("system.columns", "SELECT name, type FROM system.columns WHERE database = 'default' AND table = 'small'", 3),
)


def selects() -> list[Row]:
    with (
        TemporaryDirectory(prefix="chsim-bench-") as name,
        OurPair(Path(name, "pair"), None, fsync=False) as pair,
        closing(HttpConnection(pair.http_port(0))) as ours,
        closing(import_module("chdb").connect(str(Path(name, "chdb")))) as chdb,
    ):

        def theirs(sql: str) -> str:
            return str(chdb.query(sql, "TabSeparated").bytes().decode().strip())

        runs: tuple[Callable[[str], str], ...] = (ours.query, theirs)
        for statement in _SCHEMA:
            for run in runs:
                run(statement)
        (first,) = in_turns([partial(_unmirrored, ours)], 3)
        rows = [Row("first SELECT of 1M rows in 12 parts", f"{1000 * first:,.0f} ms")]
        for what, sql, target in _SELECTS:
            if ours.query(sql) != theirs(sql):
                raise NotMeasured(f"the results of {sql} differ")
            mine, other = (1000 * each for each in in_turns([partial(run, sql) for run in runs], _ROUNDS))
            rows.append(compared(f"SELECT of {what}", mine, "chdb", other, "{:,.2f} ms", False, target))
        return rows


def _unmirrored(connection: HttpConnection) -> None:
    for sql in ("DETACH TABLE large", "ATTACH TABLE large", _SELECTS[0][1]):
        connection.query(sql)
