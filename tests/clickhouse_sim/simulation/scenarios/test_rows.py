"""A lost or duplicated row shows at the step where it happens, and only then."""

import pytest

from clickhouse_sim.play.runs import run_scenario
from clickhouse_sim.simulation.scenarios import rows
from tests.support.stories import lesson, step_with, texts

TABLE = "table CREATE TABLE e (id UInt8, note String DEFAULT 'x') ENGINE = ReplicatedMergeTree ORDER BY id"
INSERT = "alice asks r1: INSERT INTO e"


def run_lines(*lines, table=TABLE):
    run = run_scenario("\n".join(["Title", "replicas r1 r2", table, *lines]))
    assert run.verdict.failure_text() == ""
    return run


def alarms(run):
    return [text for text in texts(run) if "LOST" in text or "DUPLICATED" in text]


def test_rows_of_many_types_are_recognized():
    values = {
        "id UInt64": "1",
        "day Date": "'2027-01-04'",
        "at DateTime64(3, 'Europe/Berlin')": "'2027-01-04 10:00:00.123'",
        "kind LowCardinality(String)": "'é'",
        "state Enum8('a' = 1)": "'a'",
        "price Decimal(10, 2)": "1.5",
        "ratio Float32": "nan",
        "gone Nullable(String)": "NULL",
        "tags Array(String)": "['x']",
        "labels Map(String, UInt8)": "{'k': 1}",
        "pair Tuple(UInt8, String)": "(1, 'a')",
        "user UUID": "'00000000-0000-4000-8000-000000000001'",
        "address IPv4": "'10.0.0.1'",
        "fallback UInt8 DEFAULT 7": "NULL",
    }
    columns = f"{', '.join(values)}, double UInt64 MATERIALIZED id * 2, loaded DateTime DEFAULT now()"
    table = f"table CREATE TABLE e ({columns}) ENGINE = ReplicatedMergeTree PARTITION BY toYYYYMM(day) ORDER BY id"
    names = ", ".join(column.split()[0] for column in values)
    insert = f"{INSERT} ({names}) SETTINGS deduplicate_insert = 'disable' VALUES ({', '.join(values.values())})"
    run = run_lines(f"{insert} -> stored", "everything is done", f"{insert} -> stored", table=table)
    (alarm,) = alarms(run)
    assert "r1 commits 202701_1_1_0" in alarm
    assert "DUPLICATED: the row (1, 2027-01-04," in alarm


def test_rows_that_come_through_a_distributed_table_get_no_all_clear():
    table = f"table CREATE TABLE d (id UInt8) ENGINE = Distributed(default, default, e)\n{TABLE}"
    run = run_lines("alice asks r1: INSERT INTO d VALUES (1)", "everything is done", table=table)
    assert run.frames[-1].picture.row_check.text.startswith("Rows are not checked")


def test_the_lost_quorum_insert_shows_as_a_lost_row():
    (alarm,) = alarms(lesson("lost-quorum"))
    assert "LOST: the row (1, 'login')" in alarm


def test_a_duplicate_shows_at_its_commit_and_stays():
    run = lesson("window")
    commit = step_with(run, "r1 commits all_3_3_0")
    assert texts(run)[commit].endswith("DUPLICATED: the row (1, 'login'), on r1.")
    flags = [frame.picture.row_check.is_alarm for frame in run.frames]
    assert flags == [number >= commit for number in range(len(flags))]
    assert run.frames[-1].picture.row_check.text.endswith("on r1, r2.")


@pytest.mark.parametrize(
    ("path", "second", "verdict"),
    [
        ("/e/{shard}", 1, "DUPLICATED: the row (1), on r1, r2, r3."),
        ("/e/{shard}", 2, "No lost or duplicated rows in e."),
        ("/e/on_every_shard", 1, "No lost or duplicated rows in e."),
    ],
)
def test_a_retry_in_another_shard_is_a_duplicate(path, second, verdict):
    run = run_scenario(f"""Title
        shard r1 r2
        shard r3
        table CREATE TABLE e (id UInt8) ENGINE = ReplicatedMergeTree('{path}', '{{replica}}') ORDER BY id
        alice asks r1: INSERT INTO e VALUES (1)
        alice asks r3: INSERT INTO e VALUES ({second})
        everything is done""")
    assert (run.verdict.failure_text(), run.frames[-1].picture.row_check.text) == ("", verdict)


def test_a_row_is_lost_with_its_last_disk_and_not_with_its_server():
    run = run_lines("r2 is killed", f"{INSERT} VALUES (1, 'a')", "r1 is killed", "1 s pass", "r1 loses its disk")
    assert alarms(run) == texts(run)[-1:]
    assert "LOST: the row (1, 'a'), acknowledged but on no replica's disk." in texts(run)[-1]


def test_other_rows_with_a_known_token_are_lost_when_they_are_acknowledged():
    insert = f"{INSERT} SETTINGS insert_deduplication_token = 't' VALUES"
    (alarm,) = alarms(run_lines(f"{insert} (1, 'a')", f"{insert} (2, 'b'), (3, 'c')"))
    assert alarm.startswith("r1 answers alice: duplicate")
    assert "LOST: 2 rows, such as (2, 'b')" in alarm


@pytest.mark.parametrize(
    "inserts",
    [
        ["VALUES (1, 'a')", "VALUES (1, 'a')"],
        ["VALUES (1, 'a'), (1, 'a')", "VALUES (1, 'a'), (2, 'b')"],
        ["(id) VALUES (1)", "VALUES (1, 'x'), (2, 'x')"],
        [f"SETTINGS insert_deduplication_token = '{token}' VALUES (1, 'a')" for token in "ab"],
        ["SETTINGS async_insert = 1, wait_for_async_insert = 0 VALUES (1, 'a')"],
    ],
)
def test_correct_inserts_raise_no_alarm(inserts):
    lines = [f"{INSERT} {insert}" for insert in inserts]
    run = run_lines(
        *lines, "5 s pass", "alice asks r1: OPTIMIZE TABLE e FINAL", "r1 is killed", "r1 starts", "600 s pass"
    )
    assert {frame.picture.row_check for frame in run.frames} == {("No lost or duplicated rows in e.", False)}


@pytest.mark.parametrize(
    ("table", "statement", "why"),
    [
        (TABLE, "TRUNCATE TABLE e", "after a statement that may add, change or remove them"),
        (
            TABLE.replace("ReplicatedMerge", "ReplicatedReplacingMerge"),
            "SELECT 1",
            "in a table whose merges change them",
        ),
        (TABLE, "INSERT INTO e (id) SELECT number FROM numbers(6)", "beyond 5 rows"),
    ],
)
def test_the_picture_says_when_rows_are_not_checked(table, statement, why, monkeypatch):
    monkeypatch.setattr(rows, "MOST_ROWS", 5)
    run = run_lines(f"{INSERT} VALUES (1, 'a')", f"alice asks r1: {statement}", "5 s pass", table=table)
    assert run.frames[-1].picture.row_check == (f"Rows are not checked {why}.", False)
    assert alarms(run) == []
