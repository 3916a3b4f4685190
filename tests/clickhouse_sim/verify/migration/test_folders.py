"""Whole verifications of a folder: each runner's recovery, the small plan, and the report for a reviewer."""

import json
import re
import shlex
import shutil
import tomllib

import pytest
import yaml
from click.testing import CliRunner

from clickhouse_sim import testing
from clickhouse_sim.cli.main import main
from tests.clickhouse_sim.verify.migration.test_files import FOLDERS, RUNNERS
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, failures, finding
from tests.support.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

TABLE = "CREATE TABLE {} (id UInt64, amount UInt64) ENGINE = MergeTree ORDER BY id;"
EVENTS = TABLE.format("events")
DOUBLE = "ALTER TABLE events UPDATE amount = amount * 2 WHERE 1 SETTINGS mutations_sync = 1;"
ADD = "ALTER TABLE events ADD COLUMN note String;"
DROP = "ALTER TABLE events DROP COLUMN IF EXISTS note;"
JARGON = re.compile(r"\b(program|cells?|sources?)\b", re.IGNORECASE)


def invoke(folder, options=""):
    return CliRunner().invoke(main, ["verify", "--migration", str(folder), *shlex.split(options)])


@pytest.fixture
def migrate(tmp_path):
    def migrate(options, *files):
        for number, text in enumerate(files, start=1):
            (tmp_path / f"{number}_m.sql").write_text(text)
        return invoke(tmp_path, f"--format json {options}")

    return migrate


@pytest.mark.parametrize("runner", RUNNERS)
def test_only_a_runner_that_repeats_the_file_needs_if_not_exists(runner):
    result = invoke(FOLDERS / runner, "--var DATABASE=shop --macro zone=a")
    lines = result.stdout.splitlines()
    assert re.match(rf"{runner}.*History: 2 files\. New: \w+_shop", lines[0])
    assert re.fullmatch(r"  (shop\.)?events  \d+ rows, as before", lines[1])
    assert not JARGON.search(result.output.replace(str(FOLDERS), ""))
    if runner in ("goose", "dbmate", "plain"):
        assert (result.exit_code, lines[-1]) == (3, "NOT VERIFIED")
        assert re.search(r"_shop\.sql:[12]: NOT CHECKED \(restart-failed\)", result.stdout)
    else:
        assert (result.exit_code, len(lines)) == (0, 3)


@pytest.mark.parametrize(
    ("runner", "between", "is_repeated"),
    [
        ("goose", "", True),
        ("golang-migrate", "", True),
        ("atlas", "", False),
        ("liquibase", "", True),
        ("liquibase", "\n--changeset team:next\n", False),
    ],
)
def test_each_runner_goes_back_as_far_as_the_real_one(migrate, runner, between, is_repeated):
    result = migrate(f"--runner {runner} --faults lost-request --statement 2", EVENTS, DOUBLE + between + DROP)
    assert (result.exit_code == 1) == is_repeated


def test_a_finished_file_is_never_repeated(migrate):
    assert finding(migrate("--latest 2 --faults lost-response --statement 2", EVENTS, DOUBLE, DROP)) == PASSED


def test_golang_migrate_also_continues_at_the_failed_statement(migrate):
    """Repeated from its start, this file is right."""
    reload = "TRUNCATE TABLE copies; INSERT INTO copies SELECT * FROM events;"
    options, history = "--replicas 1 --faults lost-response --statement 2", EVENTS + TABLE.format("copies")
    assert finding(migrate(f"{options} --runner goose", history, reload)) == PASSED
    assert finding(migrate(f"{options} --runner golang-migrate", history, reload))[0] == "duplicated"


def test_a_repetition_that_destroys_rows_before_it_fails_is_a_loss(migrate):
    rebuild = f"""
        DROP TABLE IF EXISTS new; {TABLE.format("new")} INSERT INTO new SELECT * FROM events;
        DROP TABLE events; RENAME TABLE new TO events;
    """
    options = "--runner golang-migrate --replicas 1 --live none --faults lost-request --statement 5"
    assert finding(migrate(options, EVENTS, rebuild))[0] == "lost"


def test_a_continued_file_has_its_settings(migrate):
    new = "SET allow_suspicious_low_cardinality_types = 1; ALTER TABLE events ADD COLUMN n LowCardinality(UInt8);"
    assert finding(migrate("--runner atlas", EVENTS, new)) == PASSED


def test_a_view_may_be_dropped_in_one_file_and_created_in_the_next(migrate):
    view = "CREATE MATERIALIZED VIEW mv TO copies AS SELECT * FROM events;"
    files = (EVENTS + TABLE.format("copies") + view, "-- The old one.\nDROP VIEW mv;", view)
    result = migrate("--latest 2 --fail-fast", *files)
    assert finding(result) == ("lost", "recreated-view")
    assert failures(result)[0]["location"].endswith("2_m.sql:2")


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("id = 70", "amount = 80", ("lost", "recreated-view")),
        ("id = 70", "1", ("lost", "recreated-view")),
        ("amount = 80", "amount = 90", ("inconclusive", "live-rows")),
        ("cityHash64(id) = 1", "amount = 80", ("inconclusive", "live-rows")),
    ],
)
def test_only_a_row_that_passes_the_old_and_the_new_view_shows_a_loss(migrate, old, new, expected):
    tables = EVENTS.replace("ORDER BY id", "ORDER BY tuple()") + TABLE.format("copies").replace("BY id", "BY tuple()")
    view = "CREATE MATERIALIZED VIEW mv TO copies AS SELECT * FROM events WHERE "
    assert finding(migrate("--fail-fast", tables + view + old, f"DROP VIEW IF EXISTS mv; {view}{new}")) == expected


COPIES = f"{EVENTS} {TABLE.format('copies')} CREATE MATERIALIZED VIEW mv TO copies AS SELECT id, amount FROM events;"
RENAME = "ALTER TABLE copies RENAME COLUMN IF EXISTS amount TO gross;"
FOLLOW = "ALTER TABLE mv MODIFY QUERY SELECT id, amount AS gross FROM events;"
SWAP = f"""{TABLE.format("new").replace("amount", "gross")} INSERT INTO new SELECT * FROM copies;
EXCHANGE TABLES new AND copies;"""


@pytest.mark.parametrize(
    ("new", "options", "expected"),
    [
        (RENAME, "--live none", ("wrong rows", "unfilled-column")),
        (SWAP, "--live none", ("wrong rows", "unfilled-column")),
        (RENAME + FOLLOW, "", ("wrong rows", "live-insert")),
        (RENAME + FOLLOW, "--live none", PASSED),
        (
            "ALTER TABLE events ADD COLUMN note String; ALTER TABLE copies ADD COLUMN note String",
            "--runner atlas",
            PASSED,
        ),
    ],
)
def test_a_view_must_follow_a_renamed_column_of_its_target(migrate, new, options, expected):
    assert finding(migrate(f"--fail-fast {options}", COPIES, new)) == expected


@pytest.mark.parametrize(
    ("new", "line"),
    [
        ("DROP VIEW IF EXISTS mv", r"copies +3 rows, as before; it no longer gets the new rows of default\.events"),
        ("DROP VIEW IF EXISTS mv; RENAME TABLE IF EXISTS copies TO archive", r"copies +renamed to archive"),
    ],
)
def test_the_report_shows_a_dropped_view_and_a_new_name(migrate, tmp_path, new, line):
    migrate("--faults lag", COPIES, new)
    assert re.search(line, invoke(tmp_path).stdout)


@pytest.mark.parametrize(
    ("new", "text"),
    [
        ("ALTER TABLE events DELETE WHERE 1", "the migration itself removes rows of events. No other row is lost"),
        ("TRUNCATE TABLE copies", "the migration itself removes rows of copies. No other"),
        ("DROP VIEW mv; DROP TABLE events", "the migration itself removes rows of events; stops feeding copies "),
        (
            "ALTER TABLE mv MODIFY QUERY SELECT id FROM events; ALTER TABLE copies DROP COLUMN amount",
            "the migration itself drops the values of copies.amount.",
        ),
        (ADD, "no row is lost"),
    ],
)
def test_a_pass_names_what_the_files_remove(tmp_path, new, text):
    for number, sql in enumerate((COPIES, new)):
        (tmp_path / f"{number}.up.sql").write_text(sql)
    assert invoke(tmp_path, "--replicas 1 --live none").stdout.splitlines()[-1].startswith(f"PASSED: {text}")


@pytest.mark.parametrize(
    ("old", "between", "new"),
    [
        ("/{shard}/events", "", "/{shard}/events"),
        ("/{database}/{table}", "", "/default/events"),
        ("/shops", "", "/{table}"),
        ("/{table}_v1/{shard}", "", "/events_v1/{shard}"),
        ("/t/{database}.{table}", "", "/t/default.events"),
        ("/t/shops_v1/{shard}", "", "/t/{table}_v1/{shard}/"),
        ("/{table}", "RENAME TABLE events TO other ON CLUSTER main", "/events"),
    ],
)
def test_a_new_table_cannot_take_the_path_of_another(migrate, old, between, new):
    table = (
        "CREATE TABLE {} ON CLUSTER main (id UInt8) ENGINE = ReplicatedMergeTree('{}', '{{replica}}') ORDER BY id;"
    )
    result = migrate("--runner atlas", table.format("events", old) + between, table.format("shops", new))
    assert "REPLICA_ALREADY_EXISTS" in failures(result)[0]["cause"]["explanation"]


MODIFY = "ALTER TABLE mv MODIFY QUERY SELECT id, {} FROM events"
UNFILLED = ("wrong rows", "unfilled-column")


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("amount", MODIFY.format("amount AS amnt"), UNFILLED),
        ("amount", MODIFY.format("amount, amount / 10 AS fee"), UNFILLED),
        ("amount", ADD + MODIFY.format("amount, note"), UNFILLED),
        ("amount", f"ALTER TABLE copies ADD COLUMN fee UInt64; {MODIFY.format('amount, 1 AS fee')}", PASSED),
        ("amount", MODIFY.format("id * 2 AS twice, twice + 1 AS amount"), PASSED),
        ("amount, 1 AS stale", MODIFY.format("amount + 1 AS amount, 1 AS stale"), PASSED),
    ],
)
def test_a_changed_view_gives_no_new_column_that_its_target_lacks(migrate, old, new, expected):
    history = COPIES.replace("amount FROM", f"{old} FROM")
    assert finding(migrate("--runner atlas --fail-fast", history, new)) == expected


def test_a_remedy_names_the_cluster_of_the_history(migrate):
    history = EVENTS.replace("events", "events ON CLUSTER main").replace("= ", "= Replicated")
    result = migrate("", history, "CREATE VIEW IF NOT EXISTS recent AS SELECT * FROM events")
    assert "ON CLUSTER main" in failures(result)[0]["cause"]["remedy"]


def test_two_new_views_into_one_table_may_begin_one_after_the_other(migrate):
    view = "CREATE MATERIALIZED VIEW IF NOT EXISTS v{0} TO copies AS SELECT id, {0} AS amount FROM events;"
    assert finding(migrate("", EVENTS + TABLE.format("copies"), view.format(1) + view.format(2))) == PASSED


def test_a_copy_on_one_assumed_server_needs_the_deployment(migrate):
    files = (
        EVENTS,
        f"{TABLE.format('copies').replace('TABLE', 'OR REPLACE TABLE')} INSERT INTO copies FROM events SELECT *",
    )
    assert finding(migrate("", *files)) == ("inconclusive", "unstated-deployment")
    assert finding(migrate("--replicas 1", *files)) == PASSED


@pytest.mark.parametrize(
    "new", ["ALTER TABLE events UPDATE amount = amount + 1 WHERE", "INSERT INTO events SELECT * FROM events WHERE"]
)
def test_a_statement_that_finds_no_row_is_not_verified(migrate, new):
    result = migrate("--replicas 1 --fail-fast", EVENTS, f"{new} cityHash64(id) = 1")
    assert finding(result) == ("inconclusive", "no-rows")


@pytest.mark.parametrize("new_type", ["UInt64", "UUID", "DateTime"])
def test_a_string_may_become_another_type(migrate, new_type):
    new = f"ALTER TABLE events MODIFY COLUMN note {new_type}"
    assert finding(migrate("--live events", EVENTS + ADD, new)) == PASSED


def test_an_assertion_reads_the_runners_database(migrate):
    options = "--database shop --assert 'SELECT count() = {} FROM events'"
    assert [migrate(options.format(rows), EVENTS, DROP).exit_code for rows in (3, 4)] == [0, 1]


def test_a_gap_without_faults_is_printed_at_once_and_ends_fail_fast(migrate, tmp_path):
    report = json.loads(migrate("--fail-fast", f"{EVENTS} ALTER TABLE events DROP COLUMN absent", DROP).stdout)
    assert (report["exit_code"], report["executions"]) == (3, 2)
    assert "1_m.sql:1: NOT CHECKED (history-failed)" in invoke(tmp_path).stderr


def test_a_refused_statement_is_named_by_its_line(migrate, tmp_path):
    migrate("", EVENTS, f"{DROP}\nALTER TABLE events ADD COLUMN x Strnig")
    result = invoke(tmp_path)
    assert result.exit_code == 3
    assert re.search(r"2_m\.sql:2: .*Strnig", result.stdout)
    assert not JARGON.search(result.stdout)


def test_the_workflow_makes_one_annotation_of_a_finding(monkeypatch, tmp_path):
    workflow = yaml.safe_load((EXAMPLES / "github-actions-migrations.yml").read_text())
    script = next(step["run"] for step in workflow["jobs"]["verify"]["steps"] if "matcher" in step.get("run", ""))
    pattern = json.loads(script[script.index("{") : script.rindex("}") + 1])["problemMatcher"][0]["pattern"][0]
    shutil.copytree(EXAMPLES / "migrations/folder", tmp_path / "db")
    monkeypatch.chdir(tmp_path)
    result = invoke("db")
    [found] = filter(None, (re.search(pattern["regexp"], line) for line in result.output.splitlines()))
    assert (found[pattern["file"]], found[pattern["line"]]) == ("db/0003_no_refunds.up.sql", "1")
    assert found[pattern["message"]].startswith("LOST: ")
    assert not JARGON.search(result.output)


def all_migrations():
    corpus, examples = ROOT / "tests/data/migrations", EXAMPLES / "migrations"
    for name, case in tomllib.loads((corpus / "expected.toml").read_text()).items():
        files = {"schema": corpus / name / "schema.sql", "migration": corpus / name / "migration.sql"}
        yield pytest.param(files | case["options"], id=name)
    for path in sorted(set(examples.glob("*.sql")) - {examples / "schema.sql"}):
        yield pytest.param({"schema": examples / "schema.sql", "migration": path}, id=path.stem)
    yield pytest.param(
        {"schema": examples / "schema.sql", "migration": examples / "swap.sql", "live": "none"}, id="paused"
    )
    for folder in (examples / "folder", *(FOLDERS / runner for runner in RUNNERS)):
        yield pytest.param({"migration": folder, "var": {"DATABASE": "shop"}, "macro": {"zone": "a"}}, id=folder.name)


@pytest.mark.exhaustive
@pytest.mark.timeout(1800)  # the full plan of a backfill takes minutes, and three run at a time
@pytest.mark.parametrize("options", list(all_migrations()))
def test_the_small_plan_gives_the_verdict_of_the_full_one(options):
    small, full = (testing.verify(**options, fail_fast=True, exhaustive=is_full) for is_full in (False, True))
    assert small.verdict.exit_code == full.verdict.exit_code
