"""Runs and waits are left out only for a program that resends a failed insert unchanged."""

import json

import pytest

from clickhouse_sim.verify.search import baseline
from tests.clickhouse_sim.verify.programs import PASSED, TABLE, failures, finding

pytestmark = pytest.mark.slow

IMPATIENT = "common.urlopen = lambda url, data, timeout: urlopen(url, data, 3)\n"
STAMPED = "def stamped(): return [{'id': 1, 'loaded_at': int(time.time())}]\n"


@pytest.fixture
def made(monkeypatch):
    """The fault of each run, and whether it skipped its wait for the next second."""
    runs, observe = [], baseline.observe

    def recording(backend, options, conditions, *others):
        seen = observe(backend, options, conditions, *others)
        runs.extend((cell.fault.name, bool(seen.history.skipped_waits)) for cell in conditions.schedule[:1])
        return seen

    monkeypatch.setattr(baseline, "observe", recording)
    return runs


def test_one_timeout_decides_all_delays_of_a_resent_insert(verify, made, no_clock_tick):
    result = verify("--delay 60 --jobs 1", IMPATIENT + "retry(EVENTS)")
    alike = {cells["fault"]: cells["alike"] for cells in json.loads(result.stdout)["coverage"]}
    assert finding(result) == PASSED
    assert alike["stalled-request"]
    assert alike["slow-response"] == "lost-response"
    assert [fault for fault, _ in made if fault.startswith(("slow", "stalled"))] == ["slow-request"]


@pytest.mark.parametrize(
    ("after_timeout", "wrong"),
    [
        ("pass", "stalled-request"),
        ("retry(EVENTS[:2], insert_deduplication_token='1'); rest = EVENTS[2:]", "slow-response"),
        (
            "found = sql('SELECT count() FROM events'); retry(EVENTS[:1], insert_deduplication_token='1')\n"
            "  rest = rest[int(found):]",
            "slow-response",
        ),
    ],
    ids=["no retry", "a longer batch", "a read"],
)
def test_any_other_response_to_a_timeout_gets_its_own_runs(verify, no_clock_tick, after_timeout, wrong):
    program = f"""
rest, error = EVENTS[1:], insert(EVENTS[:1], insert_deduplication_token='1')
if error and 'TimeoutError' in error:
  {after_timeout}
elif error: retry(EVENTS[:1], insert_deduplication_token='1')
retry(rest)
"""
    result = verify("--delay 60 --routing sticky", IMPATIENT + program)
    assert (wrong, "lost") in [(run["fault"], run["verdict"]) for run in failures(result)]


def test_a_fixed_token_needs_the_next_second_only_under_a_lost_response(verify, made):
    program = STAMPED + "while insert(stamped(), insert_deduplication_token='1'): pass"
    assert finding(verify("--key events=id --faults proxy-502-after,lost-response", program)) == PASSED
    assert made == [("lost-response", False), ("proxy-502-after", True)]


@pytest.mark.parametrize(
    "program",
    [
        "rows = stamped()\nwhile error := insert(rows): rows = stamped() if '502' in error else rows",
        "token = '1'\nwhile error := insert(stamped(), insert_deduplication_token=token):\n"
        "  token = '2' if '502' in error else token",
    ],
    ids=["no token", "another token"],
)
def test_a_retry_that_is_only_equal_within_a_second_is_found(verify, program):
    schema = TABLE.replace("MergeTree", "ReplacingMergeTree").replace("BY id", "BY (id, loaded_at)")
    result = verify("--key events=id --faults proxy-502-after,lost-response", STAMPED + program, schema)
    assert [(run["fault"], run["verdict"]) for run in failures(result)] == [("proxy-502-after", "duplicated")]


@pytest.mark.parametrize(("on_cluster", "is_one_run"), [("", True), ("ON CLUSTER default", False)])
def test_lag_and_failover_are_not_varied_for_a_table_on_one_server(
    verify, made, no_clock_tick, on_cluster, is_one_run
):
    program = f"""
try: sql("SELECT * FROM events")
except OSError:
    sql("CREATE TABLE events {on_cluster} (id UInt64) ENGINE = ReplicatedMergeTree('/e', '{{replica}}') ORDER BY id")
for batch in BATCHES: retry(batch)
sql("SELECT * FROM events")
"""
    assert finding(verify("--faults lost-response --position 3", program, "")) == PASSED
    assert len(made) == (1 if is_one_run else 3)
    assert finding(verify("--faults late-request --position 3", program, "")) == PASSED
    assert (len(made) == 2) is is_one_run


def test_a_program_on_one_server_that_reads_the_others_meets_all_lag(verify, no_clock_tick):
    program = """
for batch in BATCHES: retry(batch)
if sql("SELECT count() FROM clusterAllReplicas(default, default.events) WHERE id = 1") == "3": retry([{"id": 7}])
"""
    assert finding(verify("--faults lost-response --position 3 --routing sticky", program))[0] == "lost"


@pytest.mark.parametrize("tables", [["t1", "t2", "t1", "t1"], ["t1", "t1"]], ids=["another table", "the last insert"])
def test_patience_at_one_insert_does_not_cover_a_shorter_timeout(verify, no_clock_tick, tables):
    program = f"""
for number, table in enumerate({tables}):
    common.urlopen = lambda url, data, timeout: urlopen(url, data, 2 if number == 1 else 600)
    insert([{{"id": number}}], table)
"""
    schema = "".join(TABLE.replace("events", table) for table in ("t1", "t2"))
    result = verify("--faults stalled-request --delay 2.5 --fail-fast --routing sticky", program, schema)
    assert [(run["position"], run["verdict"]) for run in failures(result)] == [(2, "lost")]


def test_patience_at_the_first_insert_alone_does_not_cover_the_middle(verify, no_clock_tick):
    program = f"retry(BATCHES[0])\n{IMPATIENT}insert(BATCHES[1])\nretry(BATCHES[2])"
    program = "common.urlopen = lambda url, data, timeout: urlopen(url, data, 600)\n" + program
    result = verify("--faults stalled-request --delay 3.5 --routing sticky", program)
    assert [(run["position"], run["verdict"]) for run in failures(result)] == [(2, "lost")]
