"""A repeated constant query needs no engine, and nothing else gets an earlier result."""

from __future__ import annotations

from dataclasses import replace

import clickhouse_connect
import clickhouse_driver
import pytest

from clickhouse_sim.sql.query.mirror.server_zone import holding_server_zone
from clickhouse_sim.sql.query.results import constant_results
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import CLICKHOUSE, Context
from replica.api.errors import BadArguments, QueryWasCancelled
from replica.definition.sql_engine.connection import ChildConnection
from replica.definition.sql_engine.syntax import parse
from replica.protocol.configured import UserProfile
from tests.support.cli_cluster import CliCluster

CONTEXT = Context(profile=CLICKHOUSE)
SETTING = "SELECT value, changed, readonly, min, max FROM system.settings WHERE name = 'async_insert'"


@pytest.fixture(autouse=True)
def results(monkeypatch):
    monkeypatch.setattr(constant_results, "_RESULTS", {})
    return constant_results._RESULTS


def text(sql, context=CONTEXT, format="TSV"):
    return "".join(each.text for each in QueryResult(sql, context, GivenSource({})).formatted(format))


def of_user(**limits):
    return replace(CONTEXT, profile=replace(CLICKHOUSE, selected=UserProfile(**limits)))


@pytest.mark.parametrize(
    ("sql", "context"),
    [
        (SETTING, replace(CONTEXT, settings={"async_insert": "0"})),
        (SETTING, Context()),
        (SETTING, replace(CONTEXT, profile=replace(CLICKHOUSE, release="24.8"))),
        (SETTING, of_user(constant=("async_insert",))),
        (SETTING, of_user(minimum={"async_insert": "1"})),
        (SETTING, of_user(maximum={"async_insert": "1"})),
        ("SELECT timezone()", replace(CONTEXT, settings={"session_timezone": "Asia/Tokyo"})),
        ("SELECT currentUser()", replace(CONTEXT, user="loader")),
        ("SELECT currentDatabase()", replace(CONTEXT, database="system")),
    ],
)
def test_another_session_has_its_own_result(sql, context, results):
    usual = text(sql)
    assert len(results) == 1
    assert text(sql, context) != usual == text(sql)


def test_another_format_has_its_own_result():
    assert (text("SELECT 1, 2"), text("SELECT 1, 2", format="CSV")) == ("1\t2\n", "1,2\n")


def test_another_server_zone_has_its_own_result():
    assert text("SELECT timezone()") == "UTC\n"
    with holding_server_zone("Asia/Tokyo"):
        assert text("SELECT timezone()") == "Asia/Tokyo\n"


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT now()",
        "SELECT CURRENT_TIMESTAMP",
        "SELECT sleep(0)",
        "SELECT hostName()",
        "SELECT parseDateTimeBestEffort('Jan 5')",
        "SELECT 1 WHERE 1 IN value",
        "SELECT 1 IN (SELECT rand())",
        "SELECT 1 WITH TOTALS",
        "SELECT 1 FROM settings",
        "SELECT * FROM system.tables",
        "SELECT * FROM version()",
        "SELECT * FROM generateRandom('a UInt8') LIMIT 1",
        "SELECT * FROM format(JSONCompactEachRow, 'a String DEFAULT toString(now())', '[null]')",
        "SELECT * FROM format(JSONCompactEachRow, 'a DateTime', '[\"Jan 5\"]')",
        "SELECT * FROM (SELECT 1 SETTINGS additional_result_filter = 'rand() % 2')",
        "EXPLAIN SELECT 1",
    ],
)
def test_queries_that_may_change(sql):
    assert not constant_results.is_constant(parse(sql))


@pytest.mark.parametrize(
    ("sql", "settings", "format"),
    [
        ("SELECT rand()", {}, "TSV"),
        ("SELECT 1", {"timeout_overflow_mode": "break"}, "TSV"),
        ("SELECT 1", {}, "JSON"),  # it has the elapsed time
        ("SELECT * FROM system.settings", {}, "TSV"),
        (f"SELECT '{'x' * constant_results.MAX_CHARACTERS}'", {}, "TSV"),
    ],
    ids=["function", "setting", "format", "large result", "long query"],
)
def test_results_that_are_not_kept(sql, settings, format, results):
    text(sql, replace(CONTEXT, settings=settings), format)
    assert not results


def test_an_unfinished_result_is_not_kept(results):
    outputs = QueryResult(SETTING, CONTEXT, GivenSource({})).formatted("TSV")
    next(outputs)
    outputs.close()
    assert not results


def test_checks_and_cancellation_still_apply():
    def refuse(_tree):
        raise BadArguments("refused")

    text("SELECT 1")
    with pytest.raises(BadArguments):
        text("SELECT 1", replace(CONTEXT, check_select=refuse))
    (cancellation := Cancellation()).cancel()
    with pytest.raises(QueryWasCancelled):
        list(QueryResult("SELECT 1", CONTEXT, GivenSource({}), cancellation).formatted("TSV"))


def test_the_least_recently_used_result_is_evicted(results, monkeypatch):
    monkeypatch.setattr(constant_results, "MAX_RESULTS", 2)
    for number in (1, 2, 1, 3):
        text(f"SELECT {number}")
    assert [outputs[0].text for outputs in results.values()] == ["1\n", "3\n"]


@pytest.mark.real_time
def test_clients_repeat_without_the_engine_and_see_a_changed_table(monkeypatch):
    def described():
        with (
            clickhouse_connect.get_client(dsn=cluster.url) as http,
            clickhouse_driver.Client(cluster.host, port=cluster.native_port) as native,
        ):
            rows = http.query("DESCRIBE t").result_rows
            assert native.execute("DESCRIBE t") == rows
            return [row[:2] for row in rows]

    with CliCluster(1) as cluster:
        cluster.sql("CREATE TABLE t (a UInt8) ENGINE = MergeTree ORDER BY a")
        assert described() == [("a", "UInt8")]
        with monkeypatch.context() as patch:
            patch.delattr(ChildConnection, "_begin")
            assert described() == [("a", "UInt8")]
        cluster.sql("ALTER TABLE t ADD COLUMN b String")
        assert described() == [("a", "UInt8"), ("b", "String")]
        cluster.reset()
        cluster.sql("CREATE TABLE t (a Date) ENGINE = MergeTree ORDER BY a")
        assert described() == [("a", "Date")]
