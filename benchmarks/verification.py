"""What the size of the schema and of the input costs in `chsim verify`, and the cost of a schema in a test."""

from __future__ import annotations

import sys
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.request import urlopen

from benchmarks.our_services import ROOT
from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared, in_turns
from benchmarks.verify_times import SECONDS, measure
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


def verification() -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        large = Path(folder, "schema.sql")
        large.write_text(_SCHEMA.read_text() + "".join(map(_OTHER_TABLE.format, range(_OTHER_TABLES))))
        works = [partial(measure, ("--schema", schema, *_README)) for schema in (_SCHEMA, large)]
        usual, with_tables = in_turns(works, 3)
        rounds = in_turns([partial(_tests, large), partial(_tests, _SCHEMA)], 5)
    ours, theirs = (1000 * seconds / _TESTS_PER_ROUND for seconds in rounds)
    what, test = "verify the README's safe loader", f"a test with a schema of {_OTHER_TABLES + 1} tables"
    return [
        Row(what, SECONDS.format(usual)),
        compared(f"{what}, {_OTHER_TABLES} unused tables", with_tables, "none", usual, SECONDS, False, 1.5),
        compared(test, ours, "one table", theirs, "{:,.0f} ms", False, 1.5),
    ]


def many_batches() -> list[Row]:
    loader = ("--schema", _SCHEMA, "--", sys.executable, "-c", _BATCHES)
    few, many = (measure((*loader, count)) for count in ("10", "100"))
    what, beside = "verify 100 batches", "10 batches"
    return [
        compared(f"{what}, runs", many.report["executions"], beside, few.report["executions"], "{:,.0f}", False),
        compared(f"{what}, peak memory", many.megabytes, beside, few.megabytes, "{:,.0f} MB", False),
        compared(what, many.seconds, beside, few.seconds, SECONDS, False),
    ]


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
