"""Asynchronous inserts with `chsim sql` and `chsim insert`, on real servers: batches, answers, and who dies when.

Who waits until it is flushed waits far longer than any test: something else flushes.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

_TABLES = ("split", "full", "batch", "killed", "gone", "stopped")
_CREATE = """
    CREATE TABLE {0} (k UInt64) ENGINE = ReplicatedMergeTree('/clickhouse/tables/{{shard}}/{0}', '{{replica}}')
    PARTITION BY k % 2 ORDER BY k;
"""
_SLOW = {
    "async_insert": 1,
    "async_insert_busy_timeout_min_ms": 3_600_000,
    "async_insert_busy_timeout_ms": 3_600_000,
    "wait_for_async_insert_timeout": 3_600,
}


class Chsim:
    """`chsim` on one cluster; `folder` is for the files that it inserts."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._environment = {"CHSIM_DIR": str(folder / "cluster"), "PYTHONPATH": str(ROOT)}

    def run(self, *arguments: str) -> list[dict[str, Any]]:
        """In this process, which is cheaper."""
        result = CliRunner().invoke(main, list(arguments), env=self._environment)
        assert result.exit_code == 0, result.stderr
        return [json.loads(line) for line in result.stdout.splitlines()]

    def sql(self, text: str, replica: str = "r1") -> list[dict[str, Any]]:
        return self.run("sql", text, "--replica", replica)

    def begin_insert(self, table: str, keys: list[int], **settings: object) -> subprocess.Popen[str]:
        """`chsim insert` of a file with these keys into r1."""
        file = self._folder / f"{table}-{'-'.join(map(str, keys))}.csv"
        file.write_text("k\n" + "".join(f"{key}\n" for key in keys))
        given = [word for name, value in settings.items() for word in ("--setting", f"{name}={value}")]
        pipe = subprocess.PIPE
        return subprocess.Popen(
            [sys.executable, "-m", "clickhouse_sim", "insert", table, str(file), "--replica", "r1", *given],
            env={**os.environ, **self._environment},
            stdin=subprocess.DEVNULL,
            stdout=pipe,
            stderr=pipe,
            text=True,
        )

    def wait_until_queued(self, table: str, count: int) -> None:
        asked = f"SELECT sum(length(entries.query_id)) AS n FROM system.asynchronous_inserts WHERE table = '{table}'"
        while self.sql(asked) != [{"n": count}]:
            time.sleep(0.1)


def ended(process: subprocess.Popen[str]) -> tuple[int, list[dict[str, Any]], str]:
    """Exit code, records, and what was narrated, when it has ended."""
    stdout, stderr = process.communicate(timeout=100)
    return process.returncode, [json.loads(line) for line in stdout.splitlines()], stderr


def stored(process: subprocess.Popen[str]) -> dict[str, Any]:
    """What became of an insert of one block that went well."""
    status, (block,), stderr = ended(process)
    assert status == 0, stderr
    return block


def fate(block: dict[str, Any]) -> tuple[str, int, list[str]]:
    return block["status"], block["rows"], [part["part_name"] for part in block["parts"]]


def insert(table: str, values: str, **settings: object) -> str:
    """The text of an INSERT that nobody waits for."""
    all_settings = {**_SLOW, "wait_for_async_insert": 0, **settings}
    text = ", ".join(
        f"{name} = '{value}'" if isinstance(value, str) else f"{name} = {value}"
        for name, value in all_settings.items()
    )
    return f"INSERT INTO {table} SETTINGS {text} VALUES {values};"


def keys_of(chsim: Chsim, table: str, replica: str = "r1") -> list[int]:
    return [row["k"] for row in chsim.sql(f"SELECT k FROM {table} ORDER BY k", replica)]


@pytest.fixture(scope="module")
def chsim(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chsim]:
    chsim = Chsim(tmp_path_factory.mktemp("async"))
    try:
        chsim.run("up", "--replicas", "2")
        chsim.run("sql", "".join(map(_CREATE.format, _TABLES)))
        yield chsim
    finally:
        chsim.run("down")


def test_each_token_of_a_batch_is_registered_where_its_rows_landed_and_known_there_again(chsim: Chsim) -> None:
    batch = {"'even'": "(2), (4)", "'odd'": "(3)", "'both'": "(6), (7)"}
    # A token in the statement's own text would give it a batch of its own.
    inserts = [
        f"SET insert_deduplication_token = {token}; {insert('split', values)}" for token, values in batch.items()
    ]
    queued = chsim.sql("".join(inserts))
    assert [(block["status"], block["rows"]) for block in queued] == [("queued", 2), ("queued", 1), ("queued", 2)]
    assert keys_of(chsim, "split") == []
    looked = chsim.sql("""
        SELECT table, entries.query_id AS ids FROM system.asynchronous_inserts;
        SYSTEM FLUSH ASYNC INSERT QUEUE split;
        SELECT count() AS left FROM system.asynchronous_inserts;
        SELECT value, count() AS n FROM system.zookeeper
        WHERE path = '/clickhouse/tables/{shard}/split/deduplication_hashes' GROUP BY value ORDER BY value;
        SELECT status, rows, flush_query_id FROM system.asynchronous_insert_log WHERE table = 'split';
    """)
    (waiting, left, even, odd), log = looked[:4], looked[4:]
    assert (waiting["table"], len(waiting["ids"]), left) == ("split", 3, {"left": 0})
    assert (even, odd) == ({"value": "0_0_0_0", "n": 2}, {"value": "1_0_0_0", "n": 2})
    assert [(row["status"], row["rows"]) for row in log] == [("Ok", 2), ("Ok", 1), ("Ok", 2)]
    assert len({row["flush_query_id"] for row in log}) == 1
    assert keys_of(chsim, "split") == [2, 3, 4, 6, 7]
    quick = {"wait_for_async_insert": 1, "async_insert_max_query_number": 1}
    again = chsim.sql(
        "".join(insert("split", "(1), (8)", insert_deduplication_token=token, **quick) for token in ("odd", "both"))
    )
    assert [fate(block) for block in again] == [
        ("stored", 2, ["1_0_0_0", "0_1_1_0"]),
        ("duplicate", 2, ["1_0_0_0", "0_0_0_0"]),
    ], "the token `odd` had no rows in partition 0"


def test_the_number_of_inserts_flushes_and_each_hears_of_its_own_duplicate(chsim: Chsim) -> None:
    assert stored(chsim.begin_insert("batch", [2, 4], async_insert=0))["status"] == "stored"
    settings = {**_SLOW, "async_insert_max_query_number": 3}
    known = chsim.begin_insert("batch", [2, 4], **settings)
    new = chsim.begin_insert("batch", [6], **settings)
    chsim.wait_until_queued("batch", 2)
    refused = chsim.begin_insert("batch", [-1], **settings)  # no UInt64, so it does not count
    status, blocks, stderr = ended(refused)
    assert (status, blocks) == (1, [])
    assert "Row 1 (block 0)" in stderr
    zero = chsim.begin_insert("batch", [8], **{**settings, "async_insert_busy_timeout_ms": 0})
    assert "INVALID_SETTING_VALUE" in ended(zero)[2]
    chsim.wait_until_queued("batch", 2)
    last = chsim.begin_insert("batch", [8, 9], **settings)
    assert fate(stored(known)) == ("duplicate", 2, ["0_0_0_0"])
    assert fate(stored(new)) == ("stored", 1, ["0_1_1_0"])
    assert fate(stored(last)) == ("stored", 2, ["0_1_1_0", "1_0_0_0"])
    assert keys_of(chsim, "batch") == [2, 4, 6, 8, 9]


def test_size_and_time_flush_and_what_is_too_large_does_not_wait(chsim: Chsim) -> None:
    small = {**_SLOW, "async_insert_max_data_size": 40}  # a row has 8 bytes
    assert [block["status"] for block in chsim.sql(insert("full", "(8), (10), (12), (14), (16)", **small))] == [
        "stored"
    ]
    first = chsim.begin_insert("full", [2, 4, 6], **small)
    chsim.wait_until_queued("full", 1)
    second = chsim.begin_insert("full", [18, 20], **small)
    assert fate(stored(first)) == ("stored", 3, ["0_1_1_0"])
    assert fate(stored(second)) == ("stored", 2, ["0_1_1_0"])
    fixed = {"async_insert_use_adaptive_busy_timeout": 0, "async_insert_busy_timeout_ms": 1}
    timed = chsim.sql(
        insert("full", "(1)", **fixed, wait_for_async_insert=1)
        + "INSERT INTO full SETTINGS async_insert = 1 VALUES (3);"
        + "SELECT timeout_milliseconds AS ms FROM system.asynchronous_insert_log WHERE table = 'full'"
    )
    assert [block["status"] for block in timed[:2]] == ["stored", "stored"]
    assert [row["ms"] for row in timed[2:4]] == [0, 0], "both went when they were large enough together"
    assert timed[4] == {"ms": 1}
    assert 0 <= timed[5]["ms"] <= 200, "as adaptive as by default"
    assert keys_of(chsim, "full") == [1, 2, 3, 4, 6, 8, 10, 12, 14, 16, 18, 20]


def test_what_waits_in_a_killed_server_is_not_acknowledged_and_is_sent_again_blindly(chsim: Chsim) -> None:
    waiting = chsim.begin_insert("killed", [2, 3], **_SLOW)
    assert [block["status"] for block in chsim.sql(insert("killed", "(4)"))] == ["queued"]
    chsim.wait_until_queued("killed", 2)
    chsim.run("kill", "r1")
    status, (block,), stderr = ended(waiting)
    assert (status, block["status"]) == (69, "unknown")
    assert "safe to retry the same insert" in stderr
    assert keys_of(chsim, "killed", "r2") == []
    chsim.run("start", "r1")
    for expected in ("stored", "duplicate"):
        again = stored(chsim.begin_insert("killed", [2, 3], **{**_SLOW, "async_insert_max_query_number": 1}))
        assert again["status"] == expected
    assert keys_of(chsim, "killed") == [2, 3], "4 was queued, and nobody had promised more"


def test_rows_of_a_table_that_is_dropped_while_they_wait_are_told_so(chsim: Chsim) -> None:
    waiting = chsim.begin_insert("gone", [2], **_SLOW)
    chsim.wait_until_queued("gone", 1)
    (_, row) = chsim.sql(
        "DROP TABLE gone; SYSTEM FLUSH ASYNC INSERT QUEUE;"
        "SELECT status, exception FROM system.asynchronous_insert_log WHERE table = 'gone'"
    )
    status, blocks, stderr = ended(waiting)
    assert (status, blocks) == (1, [])
    assert "UNKNOWN_TABLE" in stderr
    assert row["status"] == "FlushError"
    assert "UNKNOWN_TABLE" in row["exception"]


def test_a_server_that_stops_flushes_what_waits_and_answers(chsim: Chsim) -> None:
    waiting = chsim.begin_insert("stopped", [2], **_SLOW)
    assert [block["status"] for block in chsim.sql(insert("stopped", "(3)"))] == ["queued"]
    chsim.wait_until_queued("stopped", 2)
    chsim.run("down")
    assert stored(waiting)["status"] == "stored"
    chsim.run("up", "--replicas", "2")
    assert keys_of(chsim, "stopped") == [2, 3]
