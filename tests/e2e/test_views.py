"""Materialized views with `chsim sql`, on real servers: made, shown, listed, dropped, and refused whole."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.chsim import Chsim

pytestmark = pytest.mark.slow

_TABLE = (
    "CREATE TABLE {0} (k UInt64, v String) "
    "ENGINE = ReplicatedMergeTree('/clickhouse/tables/{{shard}}/{0}', '{{replica}}') ORDER BY k"
)
_VIEW = "CREATE MATERIALIZED VIEW mv TO big AS SELECT k * 10 AS k, v FROM t"


@pytest.fixture(scope="module")
def chsim(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chsim]:
    """One replica with the tables t and big."""
    chsim = Chsim(tmp_path_factory.mktemp("views") / "cluster")
    try:
        up = chsim.run("up", "--replicas", "1")
        assert up.returncode == 0, up.stderr
        for table in ("t", "big"):
            chsim.sql(_TABLE.format(table))
        yield chsim
    finally:
        chsim.run("down")


def tables(chsim: Chsim) -> list[str]:
    return [
        row["name"] for row in chsim.sql("SELECT name FROM system.tables WHERE database = 'default' ORDER BY name")
    ]


@pytest.mark.parametrize(
    ("select", "error"),
    [
        ("SELECT k AS other FROM t", "THERE_IS_NO_COLUMN"),
        ("SELECT nothing AS k FROM t", "UNKNOWN_IDENTIFIER"),
        ("SELECT k FROM absent", "UNKNOWN_TABLE"),
        ("SELECT 1 AS k", "must read a table"),
        ("SELECT FROM WHERE", "SYNTAX_ERROR"),
    ],
)
def test_a_bad_select_is_refused_by_name_and_nothing_half_made_remains(chsim: Chsim, select: str, error: str) -> None:
    refused = chsim.run("sql", f"CREATE MATERIALIZED VIEW bad TO big AS {select}")
    assert refused.returncode != 0
    assert error in refused.stderr
    assert "Traceback" not in refused.stderr
    assert "bad" not in tables(chsim)


def test_a_view_is_made_shown_listed_kept_over_a_restart_and_dropped(chsim: Chsim) -> None:
    chsim.sql(_VIEW)
    (listed,) = chsim.sql("SELECT engine, as_select FROM system.tables WHERE name = 'mv'")
    assert listed == {"engine": "MaterializedView", "as_select": "SELECT k * 10 AS k, v FROM default.t"}
    (shown,) = chsim.sql("SHOW CREATE TABLE mv")
    assert shown["statement"].startswith("CREATE MATERIALIZED VIEW default.mv TO default.big")

    killed = chsim.run("kill", "r1")
    assert killed.returncode == 0, killed.stderr
    started = chsim.run("start", "r1")
    assert started.returncode == 0, started.stderr
    for _ in range(2):
        chsim.sql("INSERT INTO t VALUES (1, 'one'), (2, 'two')")

    assert chsim.sql("SHOW CREATE TABLE mv") == [shown]
    assert chsim.sql("SELECT k, v FROM mv ORDER BY k") == [{"k": 10, "v": "one"}, {"k": 20, "v": "two"}]
    chsim.sql("DROP VIEW mv")
    assert tables(chsim) == ["big", "t"]
    assert "UNKNOWN_TABLE" in chsim.run("sql", "DROP VIEW mv").stderr
    assert len(chsim.sql("SELECT k FROM big")) == 2


def test_blocks_go_through_chains_and_aliases_on_all_ways_to_insert(chsim: Chsim) -> None:
    made = [_TABLE.format(each) for each in ("source", "mid", "last", "sums")]
    made += ["CREATE TABLE door ENGINE = Alias(last)", "CREATE MATERIALIZED VIEW a TO mid AS SELECT k, v FROM source"]
    made += ["CREATE MATERIALIZED VIEW b TO door AS SELECT k + 1 AS k, v FROM mid WHERE k > 2"]
    made += ["CREATE MATERIALIZED VIEW c TO sums AS SELECT sum(k) AS k, v FROM source GROUP BY v"]
    chsim.sql("; ".join(made))
    for _ in range(2):
        ways = ["INSERT INTO source SETTINGS async_insert = 1 VALUES (2, 'async')"]
        ways += ["INSERT INTO source SETTINGS insert_quorum = 1 VALUES (3, 'quorum')"]
        ways += ["INSERT INTO source SELECT 4 AS k, 'select' AS v FROM source ORDER BY ALL LIMIT 1"]
        chsim.sql(";".join([*ways, "INSERT INTO source VALUES (1, 'now')"]))

    found = "; ".join(f"SELECT k FROM {each} ORDER BY k" for each in ("source", "mid", "last", "sums"))
    assert [row["k"] for row in chsim.sql(found)] == [1, 2, 3, 4, 1, 2, 3, 4, 3, 4, 5, 1, 2, 3, 4]

    chsim.sql("DROP TABLE last")
    refused = chsim.run("sql", "INSERT INTO source VALUES (9, 'late')")
    assert "Target table default.last of alias default.door, used by view default.b, does not exist" in refused.stderr
    assert len(chsim.sql("SELECT k FROM source")) == 4


def test_a_failure_in_a_view_is_reported_with_its_own_code(chsim: Chsim, tmp_path: Path) -> None:
    chsim.sql("CREATE MATERIALIZED VIEW failing TO big AS SELECT intDiv(1, k) AS k, v FROM t")
    (tmp_path / "zero.csv").write_text("k,v\n0,file\n")
    try:
        for command in (("sql", "INSERT INTO t VALUES (0, 'inline')"), ("insert", "t", str(tmp_path / "zero.csv"))):
            failed = chsim.run(*command, "--format", "jsonl")
            assert (failed.returncode, json.loads(failed.stdout)["status"]) == (1, "not stored")
            assert failed.stderr.rstrip().endswith("(ILLEGAL_DIVISION)")
            assert failed.stderr.count("ILLEGAL_DIVISION") == 1
    finally:
        chsim.sql("DROP VIEW failing; TRUNCATE TABLE t")
