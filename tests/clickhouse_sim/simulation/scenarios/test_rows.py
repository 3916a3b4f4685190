"""A lost or duplicated row shows at the step where it happens, and only then."""

import random

import pytest

from clickhouse_sim.play.runs import run_scenario
from clickhouse_sim.simulation.reports.verdict import Ending
from clickhouse_sim.simulation.scenarios import rows
from tests.support.stories import lesson, step_with, texts

TABLE = "table CREATE TABLE e (id UInt8, note String DEFAULT 'x') ENGINE = ReplicatedMergeTree ORDER BY id"
INSERT = "alice asks r1: INSERT INTO e"


def run_lines(*lines, table=TABLE):
    run = run_scenario("\n".join(["Title", "replicas r1 r2", table, *lines]))
    assert run.verdict.ending is (Ending.WRONG_ROWS if alarms(run) else Ending.HELD), run.verdict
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


OTHER = "CREATE TABLE o ON CLUSTER default (id UInt8) ENGINE = ReplicatedMergeTree ORDER BY id"
ALONE = "r2 is cut off from r1"
WIPE = "r1 loses its disk"


def asked(*statements):
    return [f"alice asks r1: {statement}" for statement in statements]


@pytest.mark.parametrize(
    ("before", "insert", "lost"),
    [
        ([OTHER], "INSERT INTO o VALUES (7)", "the row (7) of o"),
        (
            [OTHER, "CREATE TABLE o AS e ENGINE = Distributed(default, default, e)"],
            "INSERT INTO o VALUES (7)",
            "the row (7) of o",
        ),
        ([OTHER, "TRUNCATE TABLE e"], "INSERT INTO o VALUES (7)", "the row (7) of o"),
        ([OTHER, "DROP TABLE o ON CLUSTER default SYNC", OTHER], "INSERT INTO o VALUES (7)", "the row (7) of o"),
        (["INSERT INTO e VALUES (1, 'a')"], "INSERT INTO e SELECT * FROM e", "the row (1, 'a') of e"),
        (
            ["INSERT INTO e VALUES (1, 'a'), (2, 'b')", "OPTIMIZE TABLE e FINAL"],
            "INSERT INTO e VALUES (1, 'a')",
            "the row (1, 'a')",
        ),
        (["INSERT INTO e VALUES (1, 'x')"], "INSERT INTO e (id) VALUES (1), (1)", "2 rows of e"),
        (
            ["CREATE TABLE d AS e ENGINE = Distributed(default, default, e)"],
            "INSERT INTO d (id) VALUES (3)",
            "the row (3) of e",
        ),
        (
            [
                OTHER,
                "CREATE TABLE n (id UInt8) ENGINE = Null",
                "CREATE MATERIALIZED VIEW v TO o AS SELECT id + 1 AS id FROM n",
            ],
            "INSERT INTO n VALUES (3)",
            "the row (4) of o",
        ),
    ],
)
def test_only_the_rows_on_a_lost_disk_are_lost(before, insert, lost):
    run = run_lines(*asked(*before), "everything is done", ALONE, *asked(insert), "5 s pass", WIPE)
    assert alarms(run) == texts(run)[-1:]
    assert f"LOST: {lost}" in texts(run)[-1]


def test_a_retry_after_the_loss_ends_the_alarm_but_not_the_verdict():
    insert = f"{INSERT} SETTINGS deduplicate_insert = 'disable' VALUES (1, 'a') -> stored"
    run = run_lines(ALONE, insert, WIPE, "r1 starts", "r2 reaches r1 again", "everything is done", insert)
    assert (len(alarms(run)), run.frames[-1].picture.row_check.is_alarm) == (1, False)


@pytest.mark.parametrize("value", ["toString(now())", "toString(now64(6, 'UTC'))", "toString(generateUUIDv4())"])
@pytest.mark.parametrize(
    ("fault", "token", "answer", "verdict"),
    [
        (["r1 gets the fault lost-response"], "", "stored", "DUPLICATED: the row (1) of e"),
        (["r1 gets the fault lost-response"], "t", "duplicate", "No lost"),
        ([], "t", "duplicate", "No lost"),
        ([], "", "stored", "No lost"),
    ],
)
def test_a_statement_that_makes_new_values_is_a_retry_only_without_an_answer(value, fault, token, answer, verdict):
    insert = f"{INSERT} SETTINGS insert_deduplication_token = '{token}' VALUES (1, {value})"
    run = run_lines(*fault, insert, "2 s pass", f"{insert} -> {answer}")
    assert run.frames[-1].picture.row_check.text.startswith(verdict)


def test_sql_reads_the_simulated_clock_but_a_definition_keeps_its_call():
    run = run_lines(
        "100 s pass",
        "alice asks r1: CREATE TABLE today (at DateTime DEFAULT now()) ENGINE = Memory",
        "alice asks r1: SELECT default_expression FROM system.columns WHERE table = 'today' -> rows ('now()')",
        "alice asks r1: INSERT INTO today (at) VALUES (now() - 60), (now()); SET session_timezone = 'UTC'",
        "alice asks r1: SELECT now(), NOW() n, now('Asia/Tokyo') t, today(), min(at) m, 'now()' s FROM today",
    )
    columns, (_, [row]) = run.frames[-1].picture.result
    assert columns == ("now()", "n", "t", "today()", "m", "s")
    day = "2026-01-01"
    assert row == (f"{day} 00:01:40", f"{day} 00:01:40", f"{day} 09:01:40", day, f"{day} 00:00:40", "now()")


def test_queued_rows_are_lost_with_their_queue():
    insert = f"{INSERT} SETTINGS async_insert = 1, wait_for_async_insert = 0 VALUES (1, 'a') -> queued"
    run = run_lines(insert, "r1 is killed")
    assert run.frames[-2].picture.row_check.text == "Acknowledged, but only queued so far: the row (1, 'a') of e."
    assert alarms(run) == texts(run)[-1:]


def test_replicas_of_one_table_may_have_different_names():
    create = "CREATE TABLE {0} (id UInt8) ENGINE = ReplicatedMergeTree('/x', '{0}') ORDER BY id"
    run = run_lines(
        *asked(create.format("a")),
        f"alice asks r2: {create.format('b')}",
        *asked("INSERT INTO a VALUES (1)"),
        "alice asks r2: INSERT INTO b VALUES (1), (2)",
        "5 s pass",
        WIPE,
    )
    assert (alarms(run), run.row_findings) == ([], [])


def test_a_lost_part_is_an_alarm_where_rows_are_not_checked():
    lines = ALONE, f"{INSERT} VALUES (1, 'a')", WIPE, "r1 starts", "r2 reaches r1 again", "everything is done"
    (alarm,) = alarms(run_lines(*lines, table=TABLE.replace("ReplicatedMerge", "ReplicatedReplacingMerge")))
    assert "LOST: 1 part of e" in alarm


@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", range(60))
def test_the_alarms_agree_with_the_rows_that_a_query_finds(seed):
    """Each insert has its own token and adds 1 to `sum(id)`, with rows that are often equal."""
    rng, lines = random.Random(seed), []
    forms = ["(id) {} VALUES (1)", "{} VALUES (1, 'x')", "{} VALUES (1, 'a'), (0, 'b')", "(id) {} SELECT 1"]
    count = rng.randint(2, 6)
    for number in range(count):
        form = rng.choice(forms).format(f"SETTINGS insert_deduplication_token = '{number}'")
        insert = f"alice asks {rng.choice(['r1', 'r2'])}: INSERT INTO e {form}"
        lines += [f"{insert} -> stored", *rng.choices([insert, "1 s pass", "alice asks r2: OPTIMIZE TABLE e"], k=2)]
    lines.insert(rng.randrange(len(lines) + 1), "fetches of r2 take 1000 s")
    lines = [line.replace("OPTIMIZE TABLE e", "OPTIMIZE TABLE e SETTINGS alter_sync = 0") for line in lines]
    ending = WIPE, "r1 starts", "fetches of r2 take 0 s", "everything is done", "bob asks r2: SELECT sum(id) FROM e"
    run = run_lines(*lines, *ending)
    picture = run.frames[-1].picture
    assert picture.row_check.text.startswith("No lost" if picture.result.rows.rows == ((str(count),),) else "LOST")
    assert "DUPLICATED" not in "".join(alarms(run))


def test_the_lost_quorum_insert_shows_as_a_lost_row():
    (alarm,) = alarms(lesson("lost-quorum"))
    assert "LOST: the row (1, 'login')" in alarm


def test_a_duplicate_shows_at_its_commit_and_stays():
    run = lesson("window")
    commit = step_with(run, "r1 commits all_3_3_0")
    assert texts(run)[commit].endswith("DUPLICATED: the row (1, 'login') of events, on r1.")
    flags = [frame.picture.row_check.is_alarm for frame in run.frames]
    assert flags == [number >= commit for number in range(len(flags))]
    assert run.frames[-1].picture.row_check.text.endswith("on r1, r2.")


@pytest.mark.parametrize(
    ("path", "second", "verdict"),
    [
        ("/e/{shard}", 1, "DUPLICATED: the row (1) of e, on r1, r2, r3."),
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
    assert (run.verdict.property, run.frames[-1].picture.row_check.text) == ("", verdict)


def test_a_row_is_lost_with_its_last_disk_and_not_with_its_server():
    run = run_lines("r2 is killed", f"{INSERT} VALUES (1, 'a')", "r1 is killed", "1 s pass", "r1 loses its disk")
    assert alarms(run) == texts(run)[-1:]
    assert "LOST: the row (1, 'a') of e, acknowledged but on no replica's disk." in texts(run)[-1]


def test_other_rows_with_a_known_token_are_lost_when_they_are_acknowledged():
    insert = f"{INSERT} SETTINGS insert_deduplication_token = 't' VALUES"
    (alarm,) = alarms(run_lines(f"{insert} (1, 'a')", f"{insert} (2, 'b'), (3, 'c')"))
    assert alarm.startswith("r1 answers alice: duplicate")
    assert "LOST: 2 rows of e, such as (2, 'b')" in alarm


@pytest.mark.parametrize(
    "inserts",
    [
        ["VALUES (1, 'a')", "VALUES (1, 'a')"],
        ["VALUES (1, 'a'), (1, 'a')", "VALUES (1, 'a'), (2, 'b')"],
        ["(id) VALUES (1)", "VALUES (1, 'x'), (2, 'x')"],
        ["(id) VALUES (1)", "(note) VALUES ('y')", "(note, id) VALUES ('x', 1)"],
        ["VALUES (1, 'a')", "SELECT * FROM e", "SELECT * FROM e", "SELECT 1, 'a'"],
        [f"SETTINGS insert_deduplication_token = '{token}' VALUES (1, 'a')" for token in "ab"],
        ["SETTINGS async_insert = 1, wait_for_async_insert = 0 VALUES (1, 'a')"],
    ],
)
def test_correct_inserts_raise_no_alarm(inserts):
    lines = [f"{INSERT} {insert}" for insert in inserts]
    run = run_lines(
        *lines, "5 s pass", "alice asks r1: OPTIMIZE TABLE e FINAL", "r1 is killed", "r1 starts", "600 s pass"
    )
    assert not any(frame.picture.row_check.is_alarm for frame in run.frames)
    assert run.frames[-1].picture.row_check.text == "No lost or duplicated rows in e."


@pytest.mark.parametrize(
    ("table", "statement", "why"),
    [
        (TABLE, "TRUNCATE TABLE e", "a statement may have added, changed or removed some"),
        (
            TABLE.replace("ReplicatedMerge", "ReplicatedReplacingMerge"),
            "SELECT 1",
            "its merges change them",
        ),
        (TABLE, "INSERT INTO e (id) SELECT number FROM numbers(6)", "it has more than 5"),
    ],
)
def test_the_picture_says_when_rows_are_not_checked(table, statement, why, monkeypatch):
    monkeypatch.setattr(rows, "MOST_ROWS", 5)
    run = run_lines(f"{INSERT} VALUES (1, 'a')", f"alice asks r1: {statement}", "5 s pass", table=table)
    assert run.frames[-1].picture.row_check == (f"The rows of e are not checked, because {why}.", False)
    assert alarms(run) == []
