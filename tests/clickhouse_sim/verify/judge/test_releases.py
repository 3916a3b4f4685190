"""Without a stated release, a pass holds for every release since 24.8."""

import json

import pytest

from clickhouse_sim.verify.backends.model.backend import ModelBackend
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, events, failures, finding

pytestmark = pytest.mark.slow

GAP = ("inconclusive", "unstated-release")
LOST_RESPONSE = "--faults lost-response --position 1"
EVENTS = events("MergeTree")
STAGING = f"{EVENTS}; {EVENTS.replace('events', 'stage')}"
VIEW = f"""{EVENTS};
CREATE TABLE totals (k UInt8, n UInt64) ENGINE = ReplicatedSummingMergeTree ORDER BY k;
CREATE MATERIALIZED VIEW totals_mv TO totals AS SELECT 1 AS k, count() AS n FROM events"""
DEDUPLICATES_VIEWS = "deduplicate_blocks_in_dependent_materialized_views=1"


def loader(settings=""):
    """Return a program that retries one batch, and leaves async_insert to the server."""
    return PIPELINE.replace('"async_insert": 0, ', "") + f"put('events', 1, 2, {settings})"


@pytest.fixture
def releases(monkeypatch):
    """The earlier releases of the runs. Runs in forks are not seen, so use it with --jobs 1."""
    used, reset = [], ModelBackend.reset

    def recorded(self, conditions, *rest):
        if conditions.servers.release:
            used.append(conditions.servers.release)
        return reset(self, conditions, *rest)

    monkeypatch.setattr(ModelBackend, "reset", recorded)
    return used


def test_a_plain_retry_into_a_counting_view_needs_its_release(verify):
    result = verify(LOST_RESPONSE, loader(), VIEW)
    assert finding(result) == GAP
    (run,) = failures(result)
    assert "default.totals" in run["cause"]["explanation"]
    assert "--clickhouse-version" in run["cause"]["remedy"]


@pytest.mark.parametrize(
    ("version", "shown", "verdict"),
    [
        ("25.3.2.39", "25.3", "duplicated"),
        ("26.1", "26.1", "duplicated"),
        ("v26.3-lts", "26.3", "exactly once"),
        ("26.8", "26.8", "exactly once"),
        ("current", "26.11", "exactly once"),
        ("27.3", "26.11", "exactly once"),
    ],
)
def test_a_stated_release_decides(verify, releases, version, shown, verdict):
    report = json.loads(verify(f"{LOST_RESPONSE} --jobs 1 --clickhouse-version {version}", loader(), VIEW).stdout)
    assert (report["verdict"], report["clickhouse_version"], releases) == (verdict, shown, [])
    assert all("--clickhouse-version" in run["repeat"] for run in report["runs"])


def test_an_accepted_gap_limits_the_assumption(verify):
    result = verify(f"{LOST_RESPONSE} --accept unstated-release", loader(), VIEW)
    assert finding(result) == PASSED
    assert json.loads(result.stdout)["assumed"][0].startswith("ClickHouse 26.11 defaults")


def test_a_program_that_is_right_on_all_passes_after_one_more_run(verify, releases):
    result = verify("--faults lost-response,kill-after-commit --jobs 1", loader(DEDUPLICATES_VIEWS), VIEW)
    assert finding(result) == PASSED
    assert json.loads(result.stdout)["assumed"][0].startswith("ClickHouse 24.8 to 26.11 defaults")
    assert 1 <= len(releases) <= 2  # a whole retry, and one that completes its insert


@pytest.mark.parametrize("settings", ["", "insert_deduplication_token='a'", "async_insert=0"])
def test_a_plain_loader_gets_no_further_run(verify, releases, settings):
    result = verify("--faults lost-response,kill-after-commit --jobs 1", loader(settings), EVENTS)
    assert (finding(result), releases) == (PASSED, [])


DAYS = (
    "CREATE TABLE events (id UInt64, name String) ENGINE = ReplicatedSummingMergeTree PARTITION BY name ORDER BY name"
)
FILL = "CREATE TABLE IF NOT EXISTS copy ENGINE = MergeTree ORDER BY id AS SELECT * FROM events"
ROWS = "INSERT INTO {} VALUES (1, 'a'), (2, 'b')"
RELOAD = "run('DELETE FROM events WHERE 1'); run('INSERT INTO events SELECT * FROM stage')"
REPLACE = """
put('stage', 1, 2)
def publish():
    try: once("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")
    except OSError as error:
        if b"has no parts" not in getattr(error, "read", bytes)(): raise
    once("TRUNCATE stage")
attempts(publish)
"""
MARKED_ERROR = """
def checked():
    if "__exception__" in once(values('events', [1]), send_progress_in_http_headers=1): raise OSError
attempts(checked)
"""
POPULATE = "CREATE MATERIALIZED VIEW copy ENGINE = MergeTree ORDER BY id POPULATE AS SELECT * FROM events"
CASES = {
    "async": (LOST_RESPONSE, loader("async_insert=1"), EVENTS),
    "async with a token": (LOST_RESPONSE, loader("async_insert=1, insert_deduplication_token='a'"), EVENTS),
    "ignored setting": (LOST_RESPONSE, loader("insert_deduplicate=0"), EVENTS),
    "async in views": (LOST_RESPONSE, loader(f"async_insert=1, {DEDUPLICATES_VIEWS}"), VIEW),
    "default time": (LOST_RESPONSE, loader(), events("MergeTree", "name String, at DateTime DEFAULT now()")),
    "default date": (LOST_RESPONSE, loader(), events("MergeTree", "name String, day Date DEFAULT today()")),
    "hidden uuid": (
        LOST_RESPONSE,
        loader(),
        events("MergeTree", "name String, u UUID MATERIALIZED generateUUIDv4()"),
    ),
    "equal parts": (
        LOST_RESPONSE,
        PIPELINE + f"""run("{ROWS.format("events")}"); run("INSERT INTO events VALUES (2, 'b'), (3, 'c')")""",
        DAYS,
    ),
    "reload": (
        "--faults lost-request --live none --replicas 1",
        PIPELINE + RELOAD,
        f"{STAGING}; {ROWS.format('stage')}; {ROWS.format('events')}",
    ),
    "failed create": (
        "--faults too-many-parts --live none --replicas 1",
        PIPELINE + f"run({FILL!r})",
        f"{EVENTS}; {ROWS.format('events')}",
    ),
    "populate": (
        "--faults live-insert --replicas 1",
        PIPELINE + f"run({POPULATE!r})",
        f"{EVENTS}; {ROWS.format('events')}",
    ),
    "empty source": ("--faults lost-response --statement 3 --replicas 1", PIPELINE + REPLACE, STAGING),
    "late error": ("--faults error-under-200", PIPELINE + MARKED_ERROR, EVENTS),
}


@pytest.mark.parametrize("name", CASES)
def test_a_program_that_relies_on_a_recent_default_gets_the_gap(verify, name):
    options, program, schema = CASES[name]
    assert finding(verify(options, program, schema)) == GAP


@pytest.mark.parametrize(
    ("settings", "schema"),
    [
        ("async_insert=1, async_insert_deduplicate=1", EVENTS),
        ("insert_deduplication_token='a'", events("MergeTree", "name String, at DateTime DEFAULT now()")),
        ("async_insert=1", events("ReplacingMergeTree")),
    ],
)
def test_a_neighbour_that_is_right_on_all_passes(verify, settings, schema):
    assert finding(verify(LOST_RESPONSE, loader(settings), schema)) == PASSED


@pytest.mark.parametrize(
    "create",
    [
        "CREATE TABLE IF NOT EXISTS other (id UInt64) ENGINE = ReplicatedMergeTree('/o', '{replica}') ORDER BY id",
        "CREATE TABLE IF NOT EXISTS other (id UInt64) ENGINE = MergeTree ORDER BY id SETTINGS index_granularity = 9",
        "ALTER TABLE events ON CLUSTER default MODIFY SETTING replicated_deduplication_window = 1000",
    ],
)
def test_the_old_defaults_of_a_table_are_no_other_definition(verify, releases, create):
    program = f"{loader(DEDUPLICATES_VIEWS)}; run({create!r})"
    assert finding(verify(f"{LOST_RESPONSE} --jobs 1 --live none", program, VIEW)) == PASSED
    assert releases


def test_wrong_rows_need_no_question_about_the_release(verify):
    program = loader() + "; attempts(lambda: once(values('events', [3]), insert_deduplication_token=uuid.uuid4()))"
    result = verify("--faults lost-response --position 1 --position 2 --jobs 1", program, VIEW)
    assert [run["verdict"] for run in failures(result)] == ["duplicated"]
