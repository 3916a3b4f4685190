"""Migrations and jobs beside another client: each finding, and the remedy that cures it."""

import json
import re
import shlex
import sys
import tomllib

import pytest
from click.testing import CliRunner

from clickhouse_sim import testing
from clickhouse_sim.cli.main import main
from clickhouse_sim.sql.text.script import split_script
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, PIPELINE, PRELUDE, failures, finding
from tests.support.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

CORPUS = ROOT / "tests/data/migrations"
EXPECTED = tomllib.loads((CORPUS / "expected.toml").read_text())
LIVE = "--faults live-insert"


def example(name):
    return (EXAMPLES / "migrations" / f"{name}.sql").read_text()


SCHEMA = example("schema")
EVENTS = "".join(line for line in SCHEMA.splitlines(keepends=True) if "totals" not in line)
TOTALS = "".join(line for line in SCHEMA.splitlines(keepends=True) if "VIEW" not in line)
SYNC = "SYSTEM SYNC REPLICA ON CLUSTER default events;"
VIEW = "CREATE MATERIALIZED VIEW IF NOT EXISTS mv ON CLUSTER default TO totals AS SELECT day, amount FROM events;"
BACKFILL = "INSERT INTO totals SELECT day, sum(amount) FROM events GROUP BY day ORDER BY ALL;"
COLUMNS = "(id UInt64, day Date, amount UInt64)"
NEW = f"events_new ON CLUSTER default {COLUMNS} ENGINE = ReplicatedReplacingMergeTree ORDER BY id;"
COPY = f"{SYNC} INSERT INTO events_new SELECT * FROM events;"
KILL = "KILL QUERY ON CLUSTER default WHERE query_kind = 'Insert' AND query ILIKE '%events%' SYNC;"
LOCAL_KILL = "KILL QUERY WHERE query_kind = 'Insert' SYNC SETTINGS kill_throw_if_noop = 0;"
EXCHANGE = "EXCHANGE TABLES events AND events_new ON CLUSTER default;"
DROP_NEW = "DROP TABLE IF EXISTS events_new ON CLUSTER default SYNC;"


@pytest.fixture
def migrate(tmp_path):
    def migrate(options, migration, schema=SCHEMA):
        (tmp_path / "schema.sql").write_text(schema)
        (tmp_path / "migration.sql").write_text(migration)
        files = ["--schema", str(tmp_path / "schema.sql"), "--migration", str(tmp_path / "migration.sql")]
        return CliRunner().invoke(main, ["verify", "--format", "json", *files, *shlex.split(options)])

    return migrate


def cause(result):
    return failures(result)[0]["cause"]


# --- the live writer ---


def test_a_recreated_view_misses_a_row_and_modify_query_does_not(migrate):
    lost = migrate(f"{LIVE} --statement 1", example("recreate_view"))
    assert finding(lost) == ("lost", "recreated-view")
    assert "MODIFY QUERY" in cause(lost)["remedy"]
    assert [sent["sender"] for sent in failures(lost)[0]["statements"]] == ["", "other client", ""]

    changed = migrate(LIVE, example("modify_query").replace("SELECT day, amount", "SELECT day, 2 * amount AS amount"))
    assert finding(changed) == PASSED
    assert json.loads(changed.stdout)["assumed"][0].endswith("a live writer on default.events")


def test_a_swap_loses_rows_unless_the_writers_pause(migrate):
    lost = migrate(LIVE, example("swap"))
    assert finding(lost) == ("lost", "missed-by-copy")
    assert [(run["statement"], run["moment"]) for run in failures(lost)] == [
        (3, "after"),
        (2, "after"),  # on another replica
        (4, "during"),
    ]
    assert "pause the writers" in cause(lost)["remedy"]

    paused = migrate("--live none --faults lost-response", example("swap"))
    assert finding(paused) == PASSED
    assert json.loads(paused.stdout)["assumed"][0].endswith("no live writer")


@pytest.mark.parametrize(
    ("migration", "expected"),
    [
        (SYNC + BACKFILL + VIEW, ("lost", "backfill-gap")),
        (VIEW + SYNC + BACKFILL, ("duplicated", "backfill-overlap")),
    ],
    ids=["gap", "overlap"],
)
def test_a_backfill_of_sums_is_wrong_in_either_order(migrate, migration, expected):
    result = migrate(f"{LIVE} --statement 2 --fail-fast", migration, TOTALS)
    assert finding(result) == expected
    assert "cut-off" in cause(result)["remedy"]
    assert "Replacing" not in cause(result)["remedy"]  # it would overwrite the sums


@pytest.mark.parametrize("name", ["view_then_backfill", "cut_off"])
def test_a_replacing_target_or_a_cut_off_cures_a_backfill(migrate, name):
    """With the cut-off, some live rows have their effect of before the migration, and others that of after it."""
    assert finding(migrate(f"{LIVE},lost-response", example(name))) == PASSED


def test_a_backfill_must_wait_for_the_rows_of_other_replicas(migrate):
    result = migrate(f"{LIVE} --statement 1", example("view_then_backfill").replace(SYNC, ""))
    assert finding(result) == ("lost", "stale-read")
    assert "SYSTEM SYNC REPLICA" in cause(result)["remedy"]


def test_a_view_must_change_on_every_server(migrate):
    local = example("modify_query").replace(" ON CLUSTER default", "")
    local = local.replace("SELECT day, amount", "SELECT day, toUInt64(1000) AS amount")
    assert finding(migrate(LIVE, local)) == ("lost", "local-ddl")
    assert finding(migrate(f"{LIVE} --replicas 1", local)) == PASSED


def test_a_late_row_defeats_the_deduplication_of_a_repeated_backfill(migrate):
    assert finding(migrate(f"{LIVE} --live events", BACKFILL, TOTALS)) == ("duplicated", "changed-copy")
    staged = f"""
        CREATE OR REPLACE TABLE stage ON CLUSTER default (day Date, amount UInt64)
        ENGINE = ReplicatedSummingMergeTree PARTITION BY toYYYYMM(day) ORDER BY day;
        {BACKFILL.replace("totals", "stage")}
        ALTER TABLE totals REPLACE PARTITION 202401 FROM stage;
    """
    assert finding(migrate(f"{LIVE} --live events", staged, TOTALS)) == PASSED


@pytest.mark.parametrize(("setting", "verdict"), [(1, "exactly once"), (0, "lost")])
def test_only_an_atomic_populate_waits_for_an_insert_in_flight(migrate, setting, verdict):
    migration = f"""
        SET materialized_views_populate_atomically = {setting};
        CREATE MATERIALIZED VIEW mv ENGINE = MergeTree ORDER BY id POPULATE AS SELECT id FROM events;
    """
    assert finding(migrate(f"{LIVE} --replicas 1 --clickhouse-version current", migration, EVENTS))[0] == verdict


def test_a_refused_insert_is_retried(migrate):
    migration = "RENAME TABLE events TO old; RENAME TABLE old TO events; ALTER TABLE events ADD COLUMN note String"
    assert finding(migrate(f"{LIVE} --live events --replicas 1", migration, EVENTS)) == PASSED


def test_rename_disconnects_a_view(migrate):
    rename = "RENAME TABLE events TO events_old, events_new TO events ON CLUSTER default;"
    result = migrate(f"{LIVE} --statement 1", f"CREATE TABLE {NEW} {rename}")
    assert finding(result) == ("lost", "disconnected-view")
    after_exchange = migrate(f"{LIVE} --live events --statement 1", f"CREATE TABLE {NEW} {EXCHANGE}")
    assert finding(after_exchange) == PASSED


def test_a_row_between_an_update_and_the_new_query_has_neither_effect(migrate):
    migration = """
        ALTER TABLE totals UPDATE amount = amount * 100 WHERE 1 SETTINGS mutations_sync = 2;
        ALTER TABLE totals_mv MODIFY QUERY SELECT day, amount * 100 AS amount FROM events;
    """
    assert finding(migrate(f"{LIVE} --replicas 1 --statement 1", migration)) == ("lost", "live-insert")
    query_first = """
        ALTER TABLE totals_mv MODIFY QUERY SELECT day, amount * 100 AS amount FROM events;
        ALTER TABLE totals UPDATE amount = amount * 100 WHERE amount < 100 SETTINGS mutations_sync = 2;
    """
    separate_rows = SCHEMA.replace("ReplicatedSummingMergeTree", "ReplicatedMergeTree")
    missed = migrate(f"{LIVE} --replicas 1 --statement 1", query_first, separate_rows)
    assert finding(missed) == ("wrong rows", "live-insert")
    assert "fail while an older insert is running" in cause(missed)["remedy"]
    killing = query_first.replace("events;", f"events; {LOCAL_KILL}")
    assert finding(migrate(f"{LIVE} --replicas 1 --statement 1", killing, separate_rows)) == (
        "duplicated",
        "live-insert",
    )
    cured = query_first.replace("events;", f"events; SELECT throwIf(count() > 0) {RUNNING};")
    assert finding(migrate(f"{LIVE} --replicas 1", cured, separate_rows)) == PASSED


def test_live_rows_that_reach_no_new_view_are_a_gap_until_a_file_has_others(migrate, tmp_path):
    migration = example("recreate_view").replace("amount > 0", "amount > 100")
    assert finding(migrate(LIVE, migration)) == ("inconclusive", "live-rows")
    (rows := tmp_path / "rows.csv").write_text("amount,id,day\n500,7,2024-01-10\n")
    assert finding(migrate(f"{LIVE} --statement 1 --live events={rows}", migration)) == ("lost", "recreated-view")


def test_a_column_outside_the_key_gets_a_new_value_if_a_view_needs_one(migrate):
    view = "CREATE MATERIALIZED VIEW mv TO kinds AS SELECT day, uniqState(amount) AS n FROM events GROUP BY day;"
    kinds = (
        "CREATE TABLE kinds (day Date, n AggregateFunction(uniq, UInt64)) ENGINE = AggregatingMergeTree ORDER BY day;"
    )
    schema = EVENTS.replace("INSERT INTO", f"{kinds}{view}INSERT INTO")
    result = migrate(f"{LIVE} --replicas 1 --statement 1", f"DROP VIEW mv; {view}", schema)
    assert finding(result) == ("lost", "recreated-view")


def test_a_live_row_is_new_in_a_replacing_target_too(migrate):
    """As an update of an old row, a backfill on a lagging replica would overwrite it."""
    migration = example("view_then_backfill").replace("ORDER BY id", "ORDER BY amount")
    assert finding(migrate(f"{LIVE} --statement 3", migration)) == PASSED


def test_a_new_replacing_table_must_keep_the_different_rows(migrate):
    schema = EVENTS + "INSERT INTO events VALUES (1, '2024-05-05', 7);"
    result = migrate("--live none --faults lag", f"CREATE TABLE {NEW} {COPY} {EXCHANGE}", schema)
    assert finding(result) == ("lost", "merged-rows")


@pytest.mark.parametrize(("function", "expected"), [("sum", ("inconclusive", "merged-rows")), ("max", PASSED)])
def test_a_replacing_target_overwrites_sums_but_keeps_a_maximum(migrate, function, expected):
    select = f"SELECT day, {function}(amount) AS total FROM events GROUP BY day"
    migration = f"""
    CREATE TABLE daily (day Date, total UInt64) ENGINE = ReplacingMergeTree(total) ORDER BY day;
    CREATE MATERIALIZED VIEW daily_mv TO daily AS {select};
    {LOCAL_KILL}
    INSERT INTO daily {select};
    """
    assert finding(migrate("--replicas 1 --faults live-insert", migration, EVENTS)) == expected


def test_an_empty_table_gets_rows_that_show_a_repeated_copy(migrate):
    empty = SCHEMA.partition("INSERT")[0]
    assert finding(migrate(LIVE, example("modify_query"), empty)) == PASSED
    assert finding(migrate(f"{LIVE} --statement 1", example("recreate_view"), empty)) == ("lost", "recreated-view")
    repeated = "INSERT INTO events SETTINGS deduplicate_insert = 'disable' SELECT id + 1, day, amount FROM events"
    assert finding(migrate("--live none --faults lost-response", repeated, empty))[0] == "duplicated"


@pytest.mark.parametrize("column", ["now64(6)", "generateUUIDv4()"])
def test_a_value_that_varies_only_in_live_rows_is_left_out(migrate, column):
    migration = f"CREATE MATERIALIZED VIEW mv ENGINE = MergeTree ORDER BY id AS SELECT id, {column} AS x FROM events"
    assert finding(migrate(f"{LIVE} --replicas 1", migration, EVENTS)) == PASSED


def test_an_assertion_applies_to_the_live_rows_and_expect_does_not(migrate, tmp_path):
    (rows := tmp_path / "rows.csv").write_text("id\n1\n2\n3\n")
    assert finding(migrate(f"{LIVE} --expect events={rows}", example("modify_query"))) == PASSED
    equal = "SELECT (SELECT sum(amount) FROM events) = (SELECT sum(amount) FROM totals)"
    result = migrate(f"{LIVE} --assert '{equal}'", example("modify_query").replace("> 0", "> 10"))
    assert finding(result) == ("wrong rows", "assertion-failed")


def test_a_loader_with_a_staging_table_has_no_live_writer_but_a_script_that_swaps_has(verify):
    steps = [f"CREATE TABLE {NEW}", "INSERT INTO events_new SELECT * FROM events", EXCHANGE]
    own_rows = "INSERT INTO events_new VALUES (9, '2024-01-01', 1)"
    for statements, verdict in (([*steps[:2], own_rows, EXCHANGE], "inconclusive"), (steps, "lost")):
        result = verify(f"{LIVE} --statement 2", PIPELINE + f"for text in {statements!r}: once(text)", EVENTS)
        assert finding(result)[0] == verdict


# --- an insert that stays open ---

LARGE_VIEW, _, LARGE_BACKFILL = example("view_then_backfill").partition(KILL)
RUNNING = "FROM clusterAllReplicas(default, system.processes) WHERE query_kind = 'Insert'"
OPEN_INSERT = ("lost", "live-insert")


def test_an_insert_that_spans_a_new_view_and_its_backfill_misses_both(migrate):
    lost = migrate(f"{LIVE} --statement 2", LARGE_VIEW + LARGE_BACKFILL)
    assert finding(lost) == OPEN_INSERT
    assert failures(lost)[0]["moment"] == "during"
    assert not failures(lost)[0]["confirm"]
    kill = re.search(r"KILL QUERY[^;]*", cause(lost)["remedy"])[0]
    assert finding(migrate(f"{LIVE} --statement 2", f"{LARGE_VIEW} {kill}; {LARGE_BACKFILL}")) == PASSED


@pytest.mark.parametrize(
    "between",
    [
        "SELECT sleep(0.1);",
        f"SELECT count() {RUNNING};",
        KILL.replace(" SYNC", " ASYNC"),
        KILL.replace("events", "orders"),
        LOCAL_KILL,
        SYNC + KILL,
        "ALTER TABLE events ADD COLUMN IF NOT EXISTS note String ALIAS '' SETTINGS alter_sync = 2;",
        f"CREATE OR REPLACE TABLE {NEW} {DROP_NEW}",
    ],
    ids=["sleep", "look", "async kill", "other table", "one server", "kill after sync", "alter", "unrelated drop"],
)
def test_what_does_not_end_the_insert_does_not_cure_it(migrate, between):
    backfill = LARGE_BACKFILL.replace(SYNC, "") if SYNC in between else LARGE_BACKFILL
    assert finding(migrate(f"{LIVE} --statement 2", LARGE_VIEW + between + backfill)) == OPEN_INSERT


def test_a_file_may_fail_while_inserts_run(migrate):
    guard = f"SELECT throwIf(count() > 0) {RUNNING};"
    assert finding(migrate(f"{LIVE} --statement 2", LARGE_VIEW + guard + LARGE_BACKFILL)) == PASSED


def test_the_oldest_release_can_read_the_processes_of_all_servers(migrate):
    migration = f"{example('modify_query')} SELECT throwIf(count() > 0) {RUNNING};"
    assert finding(migrate(f"{LIVE} --statement 1 --clickhouse-version 24.8", migration)) == PASSED


@pytest.mark.parametrize("reaction", ["pass", "sys.exit(1)"], ids=["polls", "exits"])
def test_a_program_may_wait_for_the_running_inserts(verify, reaction):
    before, after = ([each.sql for each in split_script(text)] for text in (LARGE_VIEW, LARGE_BACKFILL))
    program = f"""
for text in {before!r}: once(text)
while once("SELECT count() {RUNNING}") != "0": {reaction}
for text in {after!r}: once(text)
"""
    assert finding(verify(f"{LIVE} --statement 2", PIPELINE + program, SCHEMA)) == PASSED


@pytest.mark.parametrize(("clause", "expected"), [("SYNC", PASSED), ("", OPEN_INSERT)])
def test_only_a_synchronous_drop_of_one_of_its_views_waits_for_the_insert(migrate, clause, expected):
    migration = f"{LARGE_VIEW} DROP VIEW IF EXISTS totals_mv ON CLUSTER default {clause}; {LARGE_BACKFILL}"
    assert finding(migrate(f"{LIVE} --statement 2", migration)) == expected


def test_an_open_insert_keeps_its_table_under_another_name(migrate):
    swap, copy = f"CREATE TABLE {NEW} {EXCHANGE}", "INSERT INTO events SELECT * FROM events_new;"
    catch_up = f"{SYNC.replace('events', 'events_new')} {copy} {DROP_NEW}"
    assert finding(migrate(f"{LIVE} --live events --statement 2", swap + catch_up, EVENTS)) == OPEN_INSERT
    assert finding(migrate(f"{LIVE} --live events --statement 2", swap + KILL + catch_up, EVENTS)) == PASSED


@pytest.mark.parametrize("engine", ["Replicated", ""])
@pytest.mark.parametrize(
    "drops",
    [
        "DROP VIEW totals_mv; DROP TABLE totals",
        f"CREATE OR REPLACE TABLE events {COLUMNS} ENGINE = MergeTree ORDER BY day",
    ],
    ids=["target", "source"],
)
def test_an_insert_may_be_open_while_its_tables_are_dropped(migrate, engine, drops):
    schema = SCHEMA.replace("Replicated", engine)
    assert finding(migrate(f"{LIVE} --live events --replicas 1", drops, schema)) == PASSED


def test_a_view_that_forwards_rows_misses_an_insert_within_the_exchange(migrate):
    forward = "CREATE MATERIALIZED VIEW forward ON CLUSTER default TO events_new AS SELECT * FROM events;"
    migration = f"CREATE TABLE {NEW} {forward} {KILL} {COPY} {EXCHANGE} DROP VIEW forward ON CLUSTER default SYNC;"
    lost = migrate(f"{LIVE} --statement 6", migration, EVENTS)
    assert finding(lost) == ("lost", "disconnected-view")
    assert "pause the writers" in cause(lost)["remedy"]


def test_a_view_misses_an_insert_while_it_is_renamed(migrate):
    result = migrate(f"{LIVE} --replicas 1", "RENAME TABLE totals_mv TO sums_mv")
    assert finding(result) == ("lost", "disconnected-view")


@pytest.mark.parametrize("engine", ["ReplicatedMergeTree ORDER BY id", "Null"])
@pytest.mark.parametrize(
    "changes",
    [
        """
        ALTER TABLE events ADD COLUMN tax UInt64 DEFAULT amount * 2;
        ALTER TABLE totals ADD COLUMN tax UInt64 DEFAULT amount * 2;
        ALTER TABLE totals_mv MODIFY QUERY SELECT day, amount, tax FROM events;
        ALTER TABLE totals MATERIALIZE COLUMN tax SETTINGS mutations_sync = 2;
        """,
        """
        ALTER TABLE events MODIFY COLUMN amount UInt32;
        ALTER TABLE totals MODIFY COLUMN amount Int64;
        OPTIMIZE TABLE totals FINAL;
        """,
    ],
    ids=["new column", "other type"],
)
def test_an_open_insert_survives_changes_of_columns(migrate, engine, changes):
    schema = SCHEMA.replace("ReplicatedMergeTree ORDER BY id", engine)
    assert finding(migrate(f"{LIVE} --live events --replicas 1", changes, schema)) == PASSED


def test_an_insert_through_a_distributed_table_stays_open_on_its_shards(migrate):
    schema = f"""{EVENTS.partition("INSERT")[0]}
    CREATE TABLE all_events AS events ENGINE = Distributed(default, default, events, id);
    INSERT INTO all_events SETTINGS distributed_foreground_insert = 1
    VALUES (1, '2024-01-10', 20), (2, '2024-01-20', 30);
    """
    backfill = "INSERT INTO all_large SETTINGS distributed_foreground_insert = 1 SELECT * FROM all_events;"
    view = f"""{LARGE_VIEW}
    CREATE TABLE all_large ON CLUSTER default AS large_events
    ENGINE = Distributed(default, default, large_events, id);
    """
    options = f"{LIVE} --shards 2 --replicas 1 --live all_events --statement 2"
    assert finding(migrate(options, view + backfill, schema)) == OPEN_INSERT
    assert finding(migrate(options, view + KILL + backfill, schema)) == PASSED


# --- the file, and definitions ---


def test_a_repeated_exchange_is_wrong_although_the_rows_match(migrate):
    schema = EVENTS.replace("ReplicatedMergeTree", "ReplicatedReplacingMergeTree(amount)")
    migration = f"CREATE TABLE IF NOT EXISTS {NEW} {COPY} {EXCHANGE} {DROP_NEW}"
    options = "--live none --faults lost-response --statement 4"
    result = migrate(options, migration, schema)
    assert finding(result) == ("wrong rows", "repeated-exchange")
    assert "default.events has its old definition" in cause(result)["explanation"]
    renewed = migration.replace("TABLE IF NOT EXISTS", "OR REPLACE TABLE")
    assert finding(migrate(options, renewed, schema)) == PASSED
    assert finding(migrate(options, renewed.replace(DROP_NEW, ""), schema)) == PASSED


def test_a_program_that_only_alters_is_judged_by_its_definitions(verify):
    alter = "ALTER TABLE events MODIFY TTL day + INTERVAL 90 YEAR SETTINGS materialize_ttl_after_modify = 0"
    ignoring = f"try: once({alter!r})\nexcept OSError: pass"
    assert finding(verify("--faults lost-request", PIPELINE + ignoring, EVENTS)) == ("wrong rows", "wrong-definition")
    assert finding(verify("--faults lost-request", PIPELINE + f"run({alter!r})", EVENTS)) == PASSED


def test_a_loader_that_only_creates_its_table_does_not_pass(verify):
    program = PIPELINE + f"run({f'CREATE TABLE IF NOT EXISTS {NEW}'!r})"
    assert finding(verify("--faults lost-request", program, "")) == ("inconclusive", "no-rows")


def test_a_restart_that_leaves_the_table_missing_is_a_loss(migrate):
    renames = "RENAME TABLE events TO old ON CLUSTER default; RENAME TABLE events_new TO events ON CLUSTER default"
    migration = f"CREATE TABLE IF NOT EXISTS {NEW} {COPY} {renames}"
    result = migrate("--live none --faults lost-response --statement 4", migration, EVENTS)
    assert finding(result) == ("lost", "missing-table")


def test_a_file_that_cannot_be_applied_again_names_its_statement(migrate):
    result = migrate("--faults lost-response --statement 2", f"{SYNC}\nCREATE TABLE {NEW}", EVENTS)
    assert (finding(result)[0], failures(result)[0]["gap"]) == ("gave up", "restart-failed")
    assert "line 2 (CREATE TABLE events_new" in cause(result)["explanation"]


def test_the_python_api_takes_a_migration():
    folder = EXAMPLES / "migrations"
    report = testing.verify(schema=folder / "schema.sql", migration=folder / "modify_query.sql", faults="live-insert")
    assert (report.passed, report.live_tables) == (True, ["default.events"])


# --- a second copy ---

STAGED = "".join(
    f"CREATE TABLE {name} (id UInt64, day Date) ENGINE = ReplicatedMergeTree PARTITION BY day ORDER BY id;"
    for name in ("events", "stage")
)
LOCKS = "CREATE TABLE locks (name String) ENGINE = KeeperMap('/locks') PRIMARY KEY name;"
RELOAD = """
day = sys.argv[1]
once("TRUNCATE TABLE stage")
for number in (1, 2): once(f"INSERT INTO stage VALUES ({number}, '{day}')")
once(f"ALTER TABLE events REPLACE PARTITION '{day}' FROM stage")
"""
LOCK = "\nSEND(\"INSERT INTO locks VALUES ('job')\", keeper_map_strict_mode=1)"
UNLOCK = "once(\"DELETE FROM locks WHERE name = 'job'\")"


def two_days(tmp_path, program, second_day="2024-03-02"):
    """Return the report of a job for one day, beside its copy for another."""
    (script := tmp_path / "job.py").write_text(PRELUDE + PIPELINE + program)
    (schema := tmp_path / "schema.sql").write_text(STAGED + LOCKS)
    second = second_day and shlex.join([sys.executable, str(script), second_day])
    return testing.verify([sys.executable, script, "2024-03-01"], schema, faults="second-copy", second_copy=second)


def test_two_jobs_empty_a_shared_staging_table(tmp_path):
    report = two_days(tmp_path, RELOAD)
    lost = report.findings()[0][0]
    assert (lost.verdict, lost.name, lost.cause.kind) == ("lost", "second-copy after statement 2", "second-copy")
    assert [sent.sender for sent in lost.statements] == ["copy 1"] * 2 + ["copy 2"] * 4 + ["copy 1"] * 2


def test_a_job_for_the_same_day_is_judged_against_one_copy(tmp_path):
    assert two_days(tmp_path, RELOAD, second_day=None)


def test_a_staging_table_for_each_day_cures_it_and_is_compared(tmp_path):
    create = "CREATE TABLE {stage} ON CLUSTER default AS events"
    own = RELOAD.replace("stage", "{stage}").replace('once("TRUNCATE TABLE {stage}")', f"once(f{create!r})")
    report = two_days(tmp_path, f"stage = 'stage_' + sys.argv[1][-1]{own}")
    assert (report.passed, report.notes) == (True, [])


@pytest.mark.parametrize("send", ["once", "run"], ids=["fails", "waits"])
def test_a_lock_in_a_keeper_map_cures_it(tmp_path, send):
    assert two_days(tmp_path, LOCK.replace("SEND", send) + RELOAD + UNLOCK)


def test_a_restart_must_take_back_its_own_lock(migrate):
    lock = "INSERT INTO locks SETTINGS keeper_map_strict_mode = 1, async_insert = 0 VALUES ('job');"
    unlock, options = "DELETE FROM locks WHERE name = 'job';", "--faults lost-response --statement 2"
    stuck = migrate(options, f"{lock} {example('modify_query')} {unlock}", SCHEMA + LOCKS)
    assert "take back its lock" in cause(stuck)["remedy"]
    assert finding(migrate(options, f"{unlock} {lock} {example('modify_query')} {unlock}", SCHEMA + LOCKS)) == PASSED


def test_statements_are_labelled_while_both_copies_run(tmp_path):
    """The second waits for the lock, and then deletes the first one's day."""
    wipes = "\nif day.endswith('2') and waited: once('TRUNCATE TABLE events')\n"
    waits = "\nwaited = once('SELECT count() FROM locks') == '1'" + LOCK.replace("SEND", "run")
    wrong = two_days(tmp_path, waits + RELOAD + wipes + UNLOCK).findings()[0][0]
    for copy, day in (("copy 1", "2024-03-01"), ("copy 2", "2024-03-02")):
        assert {sent.sender for sent in wrong.statements if day in sent.sql} == {copy}


# --- whole verifications ---


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", EXPECTED)
def test_a_migration_gets_its_expected_verdict(name):
    case = EXPECTED[name]
    files = {"schema": CORPUS / name / "schema.sql", "migration": CORPUS / name / "migration.sql"}
    report = testing.verify(**files, **case["options"], fail_fast=True)
    assert report.verdict.exit_code == testing.Verdict(case["verdict"]).exit_code


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["modify_query", "view_then_backfill", "cut_off", "swap"])
def test_a_safe_example_passes_the_default_plan(migrate, name):
    assert finding(migrate("--live none" if name == "swap" else "", example(name))) == PASSED
