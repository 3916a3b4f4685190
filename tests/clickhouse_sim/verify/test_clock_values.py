"""A note names the values that a retry could compute again after a minute, hour or day has ended."""

import json
from datetime import UTC, datetime, timedelta, timezone

import pytest

from clickhouse_sim.verify.oracle.clock_values import Clock
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, events, finding

COARSE = {
    "date": lambda now: f"{now:%Y-%m-%d}",
    "yesterday": lambda now: f"{now - timedelta(days=1):%Y-%m-%d}",
    "day first": lambda now: f"{now:%d.%m.%Y}",
    "minute": lambda now: f"{now:%Y-%m-%d %H:%M}:00.000",
    "hour in a path": lambda now: f"logs/{now:%Y/%m/%d/%H}/a.json",
    "minute in a token": lambda now: f"load-{now:%Y%m%d%H%M}-7",
    "JSON": lambda now: f'{{"day": "{now:%Y-%m-%d}", "at": "2001-02-03 04:05:06"}}',
    "Unix hour": lambda now: str(int(now.timestamp()) // 3600 * 3600),
    "Unix minute in ms": lambda now: str(int(now.timestamp()) // 60 * 60_000),
    "days since 1970": lambda now: f"7:{int(now.timestamp()) // 86400}",
}


@pytest.mark.parametrize("value", COARSE.values(), ids=COARSE)
@pytest.mark.parametrize("zone", [-12, 0, 5.75, 14])
def test_current_values_are_recognized_at_any_time_of_day(value, zone):
    midnight = datetime(2031, 1, 1, tzinfo=UTC).timestamp()
    for start in (midnight + minutes * 60 - 0.5 for minutes in range(0, 1440, 15)):
        clock = Clock(start, start + 1)
        for moment in (start, start + 1):
            assert clock.is_coarse([value(datetime.fromtimestamp(moment, timezone(timedelta(hours=zone))))])


@pytest.mark.parametrize(
    ("values", "is_current"),
    [
        ([], False),
        (["0", ""], False),
        (["2031-01-05", "2030-01-01"], False),
        ([str(number) for number in range(20_000, 30_000)], False),
        (["2031-01-01 12:00:00", "2031-01-01 12:00:01", "2031-01-01 12:00:02"], True),
        (["2031-01-01T12:00:00.25"], True),
        (["1925035207"], True),
        (["1925035200.5"], True),
    ],
)
def test_other_dates_ids_and_precise_times_are_not_coarse(values, is_current):
    noon = datetime(2031, 1, 1, 12, tzinfo=UTC).timestamp()
    clock = Clock(noon, noon + 9)
    assert (clock.is_coarse(values), clock.is_current(values)) == (False, is_current)


TODAY = "today = time.strftime('%Y-%m-%d'); ROWS = [each | {'day': today} for each in EVENTS]\n"
DAY = events("MergeTree", "name String, day Date")
DEFAULT = events("MergeTree", "name String, day Date MATERIALIZED today()")
NOW = events("MergeTree", "name String, at DateTime DEFAULT now()") + " PARTITION BY toYYYYMM(at)"
TOKEN = "insert_deduplication_token"
CASES = {
    "column": (DAY, "retry(ROWS)", "current", ["`day` of default.events", "another block id"]),
    "column with a token": (DAY, f"retry(ROWS, {TOKEN}='a')", "current", []),
    "token": (DAY, f"retry(EVENTS, {TOKEN}=today + ':1')", "current", [f"The {TOKEN} for default.events"]),
    "partition": (DAY + " PARTITION BY day", f"retry(ROWS, {TOKEN}='a')", "current", ["`day`", "another partition"]),
    "hashed default": (DEFAULT, "retry(EVENTS)", "24.8", ["`day`", "another block id"]),
    "default that is not hashed": (DEFAULT, "retry(EVENTS)", "current", []),
}


@pytest.mark.slow
@pytest.mark.parametrize(("schema", "program", "version", "words"), CASES.values(), ids=CASES)
def test_a_value_from_the_clock_is_noted_and_passes(verify, schema, program, version, words):
    # With the key and a fault before the commit, the verdict is the same if midnight passes meanwhile.
    result = verify(f"--key events=id --faults lost-request --clickhouse-version {version}", TODAY + program, schema)
    assert finding(result) == PASSED
    notes = json.loads(result.stdout)["notes"]
    assert len(notes) == bool(words)
    assert all(each in notes[0] for each in words)
    assert any("same minute" in phrase for phrase in json.loads(result.stdout)["assumed"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rest", "expected"),
    [
        (") VALUES (1)", ("inconclusive", "clock-partition")),
        (") SELECT id FROM (SELECT 1 AS id, 2 AS at)", ("inconclusive", "clock-partition")),
        (", at) VALUES (1, NULL)", ("inconclusive", "clock-partition")),
        (', at) FORMAT JSONEachRow {{"id": 1}}', ("inconclusive", "clock-partition")),
        (", at) VALUES (1, {at} - 3 * 86400)", PASSED),
    ],
)
def test_a_partition_that_the_server_computes_from_the_clock_is_a_gap(verify, rest, expected):
    program = f"{PIPELINE}at = int(time.time()); run(f'INSERT INTO events (id{rest}', {TOKEN}='a')"
    assert finding(verify("--key events=id --faults lost-request", program, NOW)) == expected


@pytest.mark.slow
def test_the_partition_of_a_table_that_is_not_compared_does_not_matter(verify):
    program = f"{PIPELINE}for table in 'events', 'log': run(f'INSERT INTO {{table}} (id) VALUES (1)')"
    schema = f"{DAY}; {NOW.replace('events', 'log')}"
    assert finding(verify("--tables events --faults lost-request", program, schema)) == PASSED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rows", "expected"),
    [("(id) VALUES (1)", ("inconclusive", "clock-partition")), ("(id, at) VALUES (1, '2020-01-01')", PASSED)],
)
@pytest.mark.parametrize("tables", ["", "--tables events"])
def test_the_partition_of_a_staging_table_matters(verify, tables, rows, expected):
    program = f"""{PIPELINE}
run("INSERT INTO stage {rows}")
run("INSERT INTO events (id) SELECT id FROM stage")
run("TRUNCATE TABLE stage")
"""
    schema = f"{DAY}; {NOW.replace('events', 'stage')}"
    assert finding(verify(f"--faults lost-request --position 1 --replicas 1 {tables}", program, schema)) == expected
