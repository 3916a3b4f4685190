"""A doubt about a program is a gap that prevents a pass, and similar safe programs have none."""

import json

import pytest

from clickhouse_sim.verify.coverage import GAPS, Cells, Verdict
from clickhouse_sim.verify.report import Report, Split
from clickhouse_sim.verify.reports.merging import merged, parse_part
from clickhouse_sim.verify.reports.text_report import report_lines
from clickhouse_sim.verify.search.remarks import ASSUMPTIONS
from tests.clickhouse_sim.verify.programs import PIPELINE, STAGING, failures
from tests.support.paths import ROOT


def passing(**fields):
    return Report("load", "26.11", 0, coverage=[Cells("lost-request", Verdict.EXACTLY_ONCE)], **fields)


@pytest.mark.parametrize("stored", [{}, {"warnings": []}], ids=["current", "0.8.0"])
def test_a_report_has_no_warnings_and_an_empty_stored_list_changes_nothing(stored):
    record = passing(split=Split(1, 1, "digest", False)).record() | stored
    whole = merged({"1.json": parse_part("1.json", json.dumps(record).encode())})
    assert whole.passed
    assert "warnings" not in whole.record()


def test_a_stored_pass_with_a_warning_opens_but_does_not_merge_into_a_pass():
    parts = {}
    for part, warnings in enumerate(([], ["A row is there twice."]), 1):
        record = passing(split=Split(part, 2, "digest", False)).record() | {"warnings": warnings}
        parts[f"{part}.json"] = parse_part(f"{part}.json", json.dumps(record).encode())
    whole = merged(parts)
    lines = list(report_lines(whole))
    assert "  Cause:  A row is there twice." in lines
    assert lines[-1] == "NOT VERIFIED: 1 open (earlier-warning), 2 right."


def test_the_guide_explains_every_gap():
    page = (ROOT / "docs/guides/verify.md").read_text()
    assert [gap for gap in GAPS if f"| `{gap}` |" not in page] == []


NARROW = "--faults lost-request --position 1"
OVERLAP = "put('events', 1, 2); put('events', 2, 3)"
VIEW = STAGING + "CREATE MATERIALIZED VIEW v TO stage AS SELECT {} FROM events;"
EXPIRING = "CREATE TABLE old (id UInt8, name String, day Date) ENGINE = MergeTree ORDER BY id TTL day + 1;"
KEEPER_MAP = STAGING + "CREATE TABLE m (id UInt8, name String) ENGINE = KeeperMap('/m') PRIMARY KEY id"
STREAM = (
    STAGING
    + "CREATE TABLE radio (id UInt64) ENGINE = Kafka; CREATE MATERIALIZED VIEW v TO stage AS FROM radio SELECT id"
)
GROUPS = "put('stage', 1, 2); run('INSERT INTO events SELECT 1, toString({}) FROM stage')"
IGNORES = "put('events', 1)\ntry: once('{}')\nexcept OSError: pass"
CASES = {
    "pages that overlap": (STAGING, OVERLAP, "equal-rows"),
    "overlap before a swap": (
        STAGING,
        f"{OVERLAP}; run('EXCHANGE TABLES events AND stage ON CLUSTER default')",
        "equal-rows",
    ),
    "overlap in a Replacing table": (STAGING.replace("MergeTree", "ReplacingMergeTree"), OVERLAP, ""),
    "a view and an insert": (VIEW.format("*"), "put('events', 1); put('stage', 1)", "equal-rows"),
    "a view of some columns": (VIEW.format("1 AS id"), "put('events', 1, 2)", ""),
    "rows whose TTL is held back": (STAGING + EXPIRING, "put('events', 1); put('old', 1)", ""),
    "a removed marker": (STAGING, "put('stage', 1); put('events', 1); run('TRUNCATE stage')", ""),
    "data in a KeeperMap": (KEEPER_MAP, "put('events', 1); put('m', 1)", "uncompared-rows"),
    "progress in a KeeperMap": (KEEPER_MAP, "run('SELECT * FROM m'); put('events', 1); put('m', 1)", ""),
    "another writer": (STREAM, "put('stage', 1)", "other-writer"),
    "a writer of another table": (STREAM, "put('events', 1)", ""),
    "any row": (STAGING, GROUPS.format("any(name)"), "order-dependent"),
    "the last row": (STAGING, GROUPS.format("argMax(name, id)"), ""),
    "a sorted array": (STAGING, GROUPS.format("arraySort(groupArray(id))"), ""),
    "an ignored unsupported change": (STAGING, IGNORES.format("ALTER TABLE events FREEZE"), "unsupported-statement"),
    "an ignored probe": (STAGING, IGNORES.format("DROP TABLE absent"), ""),
}


@pytest.mark.slow
@pytest.mark.usefixtures("no_clock_tick")
@pytest.mark.parametrize(("schema", "program", "gap"), CASES.values(), ids=CASES)
def test_a_doubt_is_a_gap(verify, schema, program, gap):
    result = verify(NARROW, PIPELINE + program, schema)
    assert [run["gap"] for run in failures(result)] == ([gap] if gap else [])
    assert result.exit_code == (3 if gap else 0)
    assert json.loads(result.stdout)["assumed"][2:] == list(ASSUMPTIONS)


@pytest.mark.slow
@pytest.mark.usefixtures("no_clock_tick")
@pytest.mark.parametrize(
    ("option", "status"),
    [("--expect events={}", 0), ("--accept equal-rows", 0), ("--assert SELECT(min(id)=1)FROM`events`", 3)],
)
def test_equal_rows_pass_only_if_they_are_expected_or_accepted(verify, tmp_path, option, status):
    (tmp_path / "rows.csv").write_text("id\n1\n2\n2\n3\n")
    result = verify(f"{NARROW} {option.format(tmp_path / 'rows.csv')}", PIPELINE + OVERLAP, STAGING)
    assert result.exit_code == status


@pytest.mark.slow
def test_more_input_that_is_never_read_is_a_gap(verify):
    program = "if not os.path.exists(done := os.environ['CHSIM_STATE_DIR'] + '/done'): retry(EVENTS); open(done, 'w')"
    result = verify(f"{NARROW} --more-input true", program)
    assert (result.exit_code, [run["gap"] for run in failures(result)]) == (3, ["unread-input"])
