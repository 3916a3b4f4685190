"""A value that a retry could compute again in a later minute, hour or day is a gap, if the result relies on it."""

import os
import time
from datetime import UTC, datetime, timedelta, timezone

import pytest

from clickhouse_sim.verify.judge.gaps.clock_values import Clock
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.inputs import input_texts
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, events, failures, finding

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


NOON = datetime(2031, 1, 1, 12, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("token", "expected"),
    [
        ("load-2031-01", True),
        ("2031-W01/7", True),
        ("12:00-7", True),
        (f"{int(NOON) // 300}-7", True),
        (f"{int(NOON) + 10}-7", True),
        (f"{int(NOON) + 7}-7", False),
        ("2031-01-20", False),
        ("2030-11", False),
        ("events-0-1200", False),
    ],
)
def test_an_id_may_name_any_current_period(token, expected):
    clock = Clock(NOON, NOON + 9)
    assert clock.names_period([token]) == expected
    assert clock.times_in([token]) or not expected


def test_only_the_same_time_in_another_notation_is_equal():
    times_in = Clock(NOON, NOON + 9).times_in
    assert times_in(["load-20310101"]) == times_in(["01.01.2031"]) == times_in(["2031-01-01 00:00:00.000"])
    assert times_in(["203101011200-7"]) == times_in([f'{{"at": {int(NOON)}.0}}'])
    assert not times_in(["load-20310101"]) & times_in(["2031-01-01 11:59:07"])


def test_the_input_is_what_the_commands_name_without_comments_and_output(tmp_path, monkeypatch):
    files = {
        "load.py": '"""Docstring."""\n# comment\nimport helper\nopen("load.log")',
        "helper.py": 'glob("data/*.csv")',
        "data/first.csv": "row",
        "fill.sh": "pushed",
        "unnamed.csv": "unnamed",
        "load.log": "logged",
    }
    folder = tmp_path / "folder"
    (folder / "data").mkdir(parents=True)
    for name, text in files.items():
        (folder / name).write_text(text)
        os.utime(folder / name, (0, 200 if name == "load.log" else 0))
    monkeypatch.setattr(os, "environ", {"DAY": "2031-01-01"})
    options = Options(("python", str(folder / "load.py"), "argument"), setup="sh fill.sh", workdir=folder)
    found = " ".join(input_texts(options, started=100))
    assert all(word in found for word in ("argument", "first.csv", "row", "pushed", "2031-01-01"))
    assert not any(word in found for word in ("Docstring", "comment", "unnamed", "logged", "folder"))


TODAY = "today = time.strftime('%Y-%m-%d'); ROWS = [each | {'day': today} for each in EVENTS]\n"
DAY = events("MergeTree", "name String, day Date")
DEFAULT = events("MergeTree", "name String, day Date MATERIALIZED today()")
NOW = events("MergeTree", "name String, at DateTime DEFAULT now()") + " PARTITION BY toYYYYMM(at)"
STAMPED = events("MergeTree", "at DateTime") + " PARTITION BY toYYYYMM(at)"
TOKEN = "insert_deduplication_token"
STAMP = "def stamped(): return [{'id': 1, 'at': int(time.time())}]\n"
LOOKS_UP = f"""{PIPELINE}while insert(EVENTS, {TOKEN}='a', query_id=ID): run("SHOW PROCESSLIST")"""
LOG = "open(os.environ['CHSIM_STATE_DIR'] + '/log', 'a').write(f'loading {today}')\n"
CASES = {
    "token that is logged first": (DAY, f"{LOG}retry(EVENTS, {TOKEN}=today)", "clock-value"),
    "minute in a token": (DAY, f"retry(EVENTS, {TOKEN}=time.strftime('%Y%m%d%H%M-0'))", "clock-value"),
    "column": (DAY, "retry(ROWS)", "clock-value"),
    "column with a token": (DAY, f"retry(ROWS, {TOKEN}='a')", ""),
    "column of a replaced row": (DAY.replace("MergeTree", "ReplacingMergeTree"), "retry(ROWS)", ""),
    "partition": (DAY + " PARTITION BY day", f"retry(ROWS, {TOKEN}='a')", "clock-partition"),
    "time that a retry keeps": (STAMPED, f"{STAMP}retry(stamped(), {TOKEN}='a')", ""),
    "time that a retry renews": (STAMPED, f"{STAMP}while insert(stamped(), {TOKEN}='a'): pass", "clock-partition"),
    "query id that is used": (DAY, f"ID = 'load-' + today\n{LOOKS_UP}", "clock-value"),
    "query id as a label": (DAY, "retry(EVENTS, query_id='load-' + today)", ""),
    "default that is not hashed": (DEFAULT, "retry(EVENTS)", ""),
}
ONE_RETRY = "--key events=id --faults lost-response --position 1"


def gaps(result):
    found = [run["gap"] for run in failures(result)]
    assert result.exit_code == (3 if found else 0)
    return found


@pytest.mark.slow
@pytest.mark.parametrize(("schema", "program", "gap"), CASES.values(), ids=CASES)
def test_a_value_from_the_clock_is_a_gap_if_the_rows_rely_on_it(verify, schema, program, gap):
    assert gaps(verify(f"{ONE_RETRY} --clickhouse-version current", TODAY + program, schema)) == (
        [gap] if gap else []
    )


@pytest.mark.slow
def test_an_earlier_release_hashes_a_default_from_the_clock(verify):
    options = f"{ONE_RETRY} --clickhouse-version 24.8"
    assert gaps(verify(options, "retry(EVENTS)", DEFAULT)) == ["clock-value"]
    assert gaps(verify(ONE_RETRY, "retry(EVENTS)", DEFAULT)) == ["unstated-release"]
    assert gaps(verify(f"{options} --accept clock-value", "retry(EVENTS)", DEFAULT)) == []


@pytest.mark.slow
def test_todays_date_in_the_input_is_no_gap(verify, tmp_path):
    (tmp_path / "day.txt").write_text(time.strftime("%Y-%m-%d"))
    program = (
        f"day = open('{tmp_path}/day.txt').read(); retry([{{'id': 1, 'day': day}}], {TOKEN}=day.replace('-', ''))"
    )
    assert gaps(verify(ONE_RETRY, program, DAY + " PARTITION BY day")) == []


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
