"""When `--until-idle` and `--until` stop a daemon, on a virtual clock."""

import time
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pyarrow as pa
import pytest

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.model.backend import ModelBackend
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program import daemon
from clickhouse_sim.verify.program.feed import Feed
from replica.api.commands import InsertOptions

FAULT = {"error": "a closed connection", "fault": "lost-response"}


def other(started, sql, ended=None, **fields):
    return Statement(0, "r1", sql, sql, started=started, ended=ended or started, **fields)


def write(started, ended=None, *, rows=(1,), token="", table="t", **fields):
    attempt = Attempt(0, "r1", table, InsertOptions(insert_deduplication_token=token), pa.table({"id": list(rows)}))
    return other(started, "INSERT", ended, kind=Kind.INSERT, attempts=[attempt], **fields)


def read(at, **fields):
    return other(at, "SELECT", kind=Kind.READ, **fields)


def failed(at, **fields):
    return write(at, **FAULT, **fields)


def stop_condition(options, backend, statements, lingers=False):
    """For a daemon whose input is complete from the start."""
    feed = Feed(options, Conditions(), History(), SimpleNamespace(driver=None))
    return daemon.stop_condition(options, backend, statements, feed, lingers=lingers)


@pytest.fixture
def stops_at(monkeypatch):
    """Return the first whole second at which the daemon is stopped, and the times of the catch-ups."""

    def stops_at(history, *, true_from=None, restart=None, lingers=False, **options):
        clock, statements, catch_ups = SimpleNamespace(now=0), [], []
        monkeypatch.setattr(daemon, "time", SimpleNamespace(monotonic=lambda: clock.now))
        backend = SimpleNamespace(
            holds=lambda _: clock.now >= true_from, catch_up=lambda: catch_ups.append(clock.now)
        )
        if true_from is not None:
            options["until"] = "SELECT 1"
        should_stop = stop_condition(Options(("daemon",), **options), backend, statements, lingers=lingers)
        for clock.now in range(60):
            statements[:] = [
                each if each.ended <= clock.now else replace(each, ended=None, error="")
                for each in history
                if each.started <= clock.now
            ]
            if should_stop(restart if restart and clock.now >= restart else 0):
                return clock.now, catch_ups
        return None, catch_ups

    return stops_at


IDLE = {
    "slow start": ([read(1), write(20)], 22),
    "no write": ([read(1)], None),
    "polling reads": ([write(1), *map(read, range(2, 50))], 3),
    "slow write": ([write(1, 30), write(2)], 32),
    "backoff": ([failed(1), read(2)], 11),
    "retry": ([failed(1), write(8)], 10),
    "failed read": ([write(1), read(2, error="error")], 12),
    "a refused probe is not repeated": ([other(1, "CREATE", error="error"), write(2)], 4),
    "the next batch is no retry": ([failed(1), write(2, rows=(2,))], 11),
    "an error log is no retry": ([failed(1), write(2, table="errors")], 11),
    "DDL at a restart is no retry": ([failed(1), other(2, "CREATE"), write(8)], 10),
    "other polls are no retry": ([write(1), other(2, "MAX", kind=Kind.READ, **FAULT), *map(read, range(3, 50))], 12),
    "a refusal after a fault": ([failed(1), write(2), other(3, "ALTER", error="error"), write(4)], 13),
    "a retry with the same token": ([failed(1, token="a"), write(2, rows=(2,), token="a")], 4),
    "a retry row by row": ([failed(1, rows=(1, 2)), write(2, rows=(1,)), write(3, rows=(2,))], 5),
    "a retry with the next batch": ([failed(1), write(2, rows=(1, 2))], 4),
    "a retry of only some rows": ([failed(1, rows=(1, 1, 2)), write(2, rows=(1,)), write(3, rows=(2,))], 11),
    "another thread's earlier write": ([write(1, 3), failed(2)], 12),
    "growing backoff": ([*map(failed, (1, 2, 4, 8, 16)), write(32)], 34),
}


@pytest.mark.parametrize(("history", "expected"), IDLE.values(), ids=IDLE)
def test_idle(stops_at, history, expected):
    assert stops_at(history, until_idle=2) == (expected, [])


AT_TIMEOUT = {
    "a growing backoff": ([failed(1), failed(9)], 29),
    "a pause": ([write(1), read(9)], 14),
    "later statements do not extend it": ([write(1), write(11), failed(12)], 14),
    "no write": ([read(1)], float("-inf")),
}


@pytest.mark.parametrize(("history", "expected"), AT_TIMEOUT.values(), ids=AT_TIMEOUT)
def test_waits_that_began_before_the_timeout_outlast_it(history, expected):
    assert stop_condition(Options(("daemon",), until_idle=2), None, history).extended(10) == expected


LINGERING = {
    "quiet": ([write(1)], 13),
    "heartbeats": ([write(at) for at in range(1, 60, 5)], 13),
    "slow progress": ([write(at, usual_number=at) for at in (1, 9, 17)], 29),
    "another fault": ([write(1), failed(8), write(9)], 21),
}


@pytest.mark.parametrize(("history", "expected"), LINGERING.values(), ids=LINGERING)
def test_lingering(stops_at, monkeypatch, history, expected):
    monkeypatch.setattr(daemon, "_LINGER_SECONDS", 10)
    assert stops_at(history, until_idle=2, lingers=True)[0] == expected


UNTIL = {
    "true at once": ([write(0.5)], 1, (1, [])),
    "a short pause is awaited": ([write(1)], 1, (2, [])),
    "writes never pause": ([write(at) for at in range(1, 60)], 1, (3, [])),
    "a lost response is retried first": ([failed(1), write(6)], 1, (7, [])),
    "a queued retry is awaited": ([failed(1), write(2, rows=(2,)), write(6)], 1, (7, [])),
    "a slow response is awaited": ([write(1, 6)], 1, (6, [])),
    "writes always overlap": ([write(at, at + 2) for at in range(1, 60)], 5, (16, [])),
    "one catch-up for each quiet period": ([write(1), write(5)], 9, (9, [2, 6])),
    "no catch-up during a backoff": ([failed(1), write(6)], 9, (9, [7])),
}


@pytest.mark.parametrize(("history", "true_from", "expected"), UNTIL.values(), ids=UNTIL)
def test_until(stops_at, history, true_from, expected):
    assert stops_at(history, true_from=true_from) == expected


@pytest.mark.parametrize(("true_from", "expected"), [(2, 2), (50, 6)])
def test_the_first_of_both_conditions_stops_it(stops_at, true_from, expected):
    assert stops_at([write(1)], true_from=true_from, until_idle=5)[0] == expected


@pytest.mark.parametrize(("options", "expected"), [({"until_idle": 2}, 19), ({"true_from": 7}, 18)])
def test_a_restarted_daemon_gets_time_to_start(stops_at, options, expected):
    assert stops_at([write(5), write(6), other(7, "CREATE")], restart=7, **options)[0] == expected


def test_a_false_query_is_repeated_less_often_until_the_next_write(monkeypatch):
    clock, statements, queries = SimpleNamespace(now=0.0), [write(0.01)], []
    monkeypatch.setattr(daemon, "time", SimpleNamespace(monotonic=lambda: clock.now))
    backend = SimpleNamespace(holds=lambda _: queries.append(clock.now) or len(statements) > 1, catch_up=lambda: None)
    should_stop = stop_condition(Options(("daemon",), until="SELECT 1"), backend, statements)
    for tick in range(1, 450):
        clock.now = tick / 10
        assert not should_stop(0)
    assert 20 < len(queries) < 30
    statements.append(write(clock.now))
    clock.now += 0.25
    assert should_stop(0)


def test_a_true_query_is_repeated_less_often_but_again_after_a_write(monkeypatch):
    clock, statements, queries = SimpleNamespace(now=0.0), [write(0.01)], []
    monkeypatch.setattr(daemon, "time", SimpleNamespace(monotonic=lambda: clock.now))
    backend = SimpleNamespace(holds=lambda _: queries.append(clock.now) or len(statements) == 1)
    should_stop = stop_condition(Options(("daemon",), until="SELECT 1", linger=45), backend, statements)
    for tick in range(1, 450):
        clock.now = tick / 10
        assert not should_stop(0)
    assert 20 < len(queries) < 30
    statements.append(write(clock.now))
    clock.now += 0.25
    assert (should_stop(0), queries[-1]) == (False, clock.now)


def test_a_write_that_fails_during_the_query_is_retried_first():
    statements = [write(time.monotonic() - 1)]

    def holds(sql):
        statements.append(failed(time.monotonic()))
        return True

    should_stop = stop_condition(Options(("daemon",), until="SELECT 1"), SimpleNamespace(holds=holds), statements)
    assert (should_stop(0), len(statements)) == (False, 2)


def test_an_ordinary_program_has_no_condition():
    assert stop_condition(Options(("load",)), None, []) is None


def holds(query, folder):
    with closing(ModelBackend(Options(("daemon",), replicas=2, until=query), "", Authority(folder))) as backend:
        backend._cluster.sql(
            "CREATE TABLE t (id UInt8) ENGINE = MergeTree ORDER BY id; INSERT INTO t VALUES (1)", "r2"
        )
        return backend.holds(query)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT count() = 1 FROM t", True),
        ("SELECT count() = 2 FROM t", False),
        ("SELECT 1 FROM t WHERE id = 2", False),
        ("SELECT NULL", False),
        ("SELECT 1 FROM later.t", False),
    ],
)
def test_a_query_holds_if_it_is_true_on_any_replica(query, expected, tmp_path):
    assert holds(query, tmp_path) is expected


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELEC 1", "SYNTAX_ERROR"),
        ("SELECT idd FROM t", "UNKNOWN_IDENTIFIER"),
        ("TRUNCATE TABLE t", "one SELECT"),
        ("SELECT 'false'", "must return a condition"),
    ],
)
def test_an_invalid_query_is_a_usage_error(query, message, tmp_path):
    with pytest.raises(BadOptions, match=message):
        holds(query, tmp_path)
