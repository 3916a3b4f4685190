"""Statements that change names also arrive late."""

import uuid
from contextlib import suppress

import pytest

from clickhouse_sim.verify.coverage import Verdict
from replica.api.errors import ClickHouseError
from tests.clickhouse_sim.verify.constructed import verified
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = pytest.mark.usefixtures("no_clock_tick")

CLUSTER = "ON CLUSTER default"
SWAPS = ["EXCHANGE TABLES events AND stage {}", "RENAME TABLE events TO old, stage TO events, old TO stage {}"]


def swapping(stage):
    return lambda rows: rows.update({"events": rows[stage], stage: rows.get("events", [])})


def emptying(table):
    return lambda rows: rows.update({table: []})


def verdict(monkeypatch, program, statement, fault="late-request"):
    options = {"faults": (fault,), "statements": (statement,), "tables": ("events",), "restart": True, "delay": 60}
    return verified(monkeypatch, program, **options)[0].verdict


@pytest.mark.parametrize("fault", ["late-request", "proxy-504-late", "slow-request"])
@pytest.mark.parametrize("clause", ["", CLUSTER])
@pytest.mark.parametrize("swap", SWAPS)
def test_a_check_does_not_show_a_swap_that_is_still_running(monkeypatch, swap, clause, fault):
    async def program(session):
        session.times_out = True
        await session.insert("stage", [1])
        while not await session.select("events"):
            with suppress(ClickHouseError):
                return await session.define(swap.format(clause), swapping("stage"))
        return None

    assert verdict(monkeypatch, program, 3, fault) is Verdict.LOST


@pytest.mark.parametrize("sql", ["DROP TABLE IF EXISTS events", "CREATE OR REPLACE TABLE events AS stage"])
@pytest.mark.parametrize(("is_retried", "expected"), [(False, Verdict.LOST), (True, Verdict.EXACTLY_ONCE)])
def test_a_late_statement_removes_the_rows_that_overtook_it(monkeypatch, sql, is_retried, expected):
    async def program(session):
        try:
            await session.define(sql, emptying("events"))
        except ClickHouseError:
            if is_retried:
                raise
        await session.insert("events", [1])

    assert verdict(monkeypatch, program, 1) is expected


@pytest.mark.parametrize(
    ("clause", "has_new_names", "expected"),
    [("", False, Verdict.LOST), (CLUSTER, False, Verdict.EXACTLY_ONCE), ("", True, Verdict.EXACTLY_ONCE)],
)
def test_starting_over_needs_new_names_or_the_order_of_the_ddl_queue(monkeypatch, clause, has_new_names, expected):
    async def program(session):
        stage = f"stage_{uuid.uuid4().hex}" if has_new_names else "stage"
        await session.define(f"CREATE OR REPLACE TABLE {stage} {clause} AS events", emptying(stage))
        while not await session.select(stage):
            await session.insert(stage, [1], uuid.uuid4().hex)
        await session.define(f"EXCHANGE TABLES events AND {stage} {clause}", swapping(stage))

    assert verdict(monkeypatch, program, 5) is expected


CHECKS_THE_UUID = """
def uuid_of(name): return run(f"SELECT uuid FROM system.tables WHERE database = 'default' AND name = '{name}'")
put("stage", 1, 2)
fresh = uuid_of("stage")
try: once(f"EXCHANGE TABLES events AND stage {CLAUSE}", query_id="swap")
except OSError:
    if KILL: run(f"{KILL} WHERE query_id = 'swap' SYNC", kill_throw_if_noop=0)
    if uuid_of("events") != fresh: run(f"EXCHANGE TABLES events AND stage {CLAUSE}")
"""
STILL_RUNNING = ("lost", "still-running")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("clause", "kill", "expected"),
    [
        ("", "", STILL_RUNNING),
        ("", "KILL QUERY", PASSED),
        (CLUSTER, "KILL QUERY", STILL_RUNNING),
        (CLUSTER, f"KILL QUERY {CLUSTER}", PASSED),
    ],
)
def test_a_swap_must_have_ended_before_its_uuid_is_checked(verify, clause, kill, expected):
    program = f"{PIPELINE}CLAUSE, KILL = {clause!r}, {kill!r}{CHECKS_THE_UUID}"
    options = "--faults late-request --statement 3 --routing sticky --tables events"
    result = verify(options, program, STAGING if clause else STAGING.replace("Replicated", ""))
    assert finding(result) == expected
    for failure in failures(result):
        assert "only after statement" in failure["cause"]["explanation"]
        assert "Start over" in failure["cause"]["remedy"]
