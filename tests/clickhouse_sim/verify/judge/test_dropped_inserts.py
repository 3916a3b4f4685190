"""An insert that is deduplicated without a fault is a loss only if storing it would leave other tables."""

import itertools
from dataclasses import replace

import pytest

from clickhouse_sim.verify.history.tables import Contents
from tests.clickhouse_sim.verify import constructed
from tests.clickhouse_sim.verify.constructed import Session, verified
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, events, failures, finding

pytestmark = pytest.mark.usefixtures("no_clock_tick")

EQUAL, REUSED = ("lost", "equal-batches"), ("lost", "reused-token")
TWICE = [("latest", [10, 20])] * 2
ON_PURPOSE = [("events", [1], "token")] * 2


def inserting(inserts):
    async def program(session):
        for arguments in inserts:
            await session.insert(*arguments)

    return program


def last_run(monkeypatch, program, **options):
    report, _ = verified(monkeypatch, program, faults=("lost-request",), restart=True, **options)
    return max(report.runs, key=lambda run: run.verdict.severity)


def ending(run):
    return run.verdict.value, run.cause and run.cause.kind


@pytest.mark.parametrize(
    ("inserts", "expected"),
    [
        pytest.param(TWICE, PASSED, id="replaced"),
        pytest.param([("events", [10, 20])] * 2, EQUAL, id="appended"),
        pytest.param([("latest", [row]) for row in (10, 11, 10)], EQUAL, id="another-version-between"),
        pytest.param([("latest", [row]) for row in (10, 11, 10, 12)], PASSED, id="replaced-later"),
        pytest.param([("latest", [10], "token"), ("latest", [11], "token")], REUSED, id="newer-version"),
        pytest.param([*TWICE, *ON_PURPOSE], PASSED, id="beside-an-intended-copy"),
        pytest.param([*ON_PURPOSE, ("events", [2]), ("events", [2])], EQUAL, id="with-an-intended-copy"),
        pytest.param([*TWICE, ("events", [1], "token"), ("events", [2], "token")], REUSED, id="beside-a-loss"),
    ],
)
def test_a_dropped_insert_is_judged_by_the_tables(monkeypatch, inserts, expected):
    assert ending(last_run(monkeypatch, inserting(inserts))) == expected


def test_a_loss_shows_the_rows_of_the_table(monkeypatch):
    (found,) = last_run(monkeypatch, inserting([("latest", [row]) for row in (10, 11, 10)])).differences
    assert (found.expected, found.found, found.missing_sample) == (1, 1, ("10",))


@pytest.mark.parametrize(("copied", "expected"), [(sorted, EQUAL), (lambda rows: sorted(set(rows)), PASSED)])
@pytest.mark.parametrize("tables", [(), ("events",)])
def test_a_drop_in_a_staging_table_is_judged_by_the_result(monkeypatch, copied, expected, tables):
    async def program(session):
        await session.truncate("stage")
        await inserting([("stage", [1, 2])] * 2)(session)
        await session.insert("events", copied(await session.select("stage")))
        await session.truncate("stage")

    verdict, _ = ending(last_run(monkeypatch, program, tables=tables))
    assert verdict == expected[0]


def test_equal_tables_prove_nothing_if_the_insert_is_dropped_again(monkeypatch):
    monkeypatch.setattr(Session, "_deduplicates", property(lambda self: True, lambda *_: None), raising=False)
    assert ending(last_run(monkeypatch, inserting([("events", [1])] * 2))) == EQUAL


def test_equal_tables_prove_nothing_about_a_column_that_is_left_out(monkeypatch):
    def with_name(table, ids):
        rows = contents(table, ids)
        named = [
            {"r1": type(part.rows)((*row, "a") for row in part.rows.elements())} for part in (rows, rows.unmerged)
        ]
        return Contents(("id", "name"), named[0], rows.roles, replace(rows, columns=("id", "name"), copies=named[1]))

    async def program(session):
        for _ in range(2):
            await session.insert("latest", [next(clock)], "token")

    contents, clock = constructed._contents, itertools.cycle(range(10, 20))
    monkeypatch.setattr(constructed, "_contents", with_name)
    assert ending(last_run(monkeypatch, program)) == REUSED


@pytest.mark.parametrize(("table", "expected"), [("events", EQUAL), ("latest", ("inconclusive", "not-repeatable"))])
def test_runs_that_cannot_be_compared_show_only_evident_losses(monkeypatch, table, expected):
    numbers = itertools.count()

    async def program(session):
        await inserting([(table, [1]), (table, [1]), ("log", [next(numbers)])])(session)

    assert ending(last_run(monkeypatch, program)) == expected


@pytest.mark.slow
def test_equal_batches_are_lost_only_in_the_view_that_counts_them(verify):
    table, program = events("ReplacingMergeTree"), f"{PIPELINE}for _ in 1, 2: put('events', 1, 2)"
    view = (
        "CREATE MATERIALIZED VIEW counts ENGINE = ReplicatedSummingMergeTree ORDER BY id "
        "AS SELECT id, count() AS copies FROM events GROUP BY id"
    )
    assert finding(verify("--faults lost-response --position 2", program, table)) == PASSED
    result = verify("--faults lost-response --position 2", program, f"{table}; {view}")
    assert finding(result) == EQUAL
    assert [found["table"] for found in failures(result)[0]["differences"]] == ["default.counts"]
