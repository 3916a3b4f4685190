"""Dead letters and error logs are not duplicates, and they hide no lost or duplicated rows."""

import json

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, TABLE, finding

pytestmark = pytest.mark.slow

SCHEMA = TABLE + "CREATE TABLE side (id UInt64, name String, note String) ENGINE = ReplicatedMergeTree ORDER BY id"
SIDE = """
import json
def side(rows): sql("INSERT INTO side FORMAT JSONEachRow " + json.dumps(rows))
"""
DEAD_LETTERS = "for batch in BATCHES: insert(batch) and side(batch)"
AS_JSON = "for batch in BATCHES: insert(batch) and side([{'note': json.dumps(batch)}])"
LOGS = "for batch in BATCHES:\n  while error := insert(batch{}): side([{{'note': error}}])"
GAVE_UP = ("gave up", "dead-letter")
CASES = {
    "as JSON": (AS_JSON, GAVE_UP),
    "beside rejected rows": ("side([{'note': 'unreadable'}])\n" + DEAD_LETTERS, GAVE_UP),
    "with the following batches": ("insert(BATCHES[0]) and (side(EVENTS), sys.exit()); retry(EVENTS[2:])", GAVE_UP),
    "without the following batches": (
        "insert(BATCHES[0]) and (side(BATCHES[0]), sys.exit()); retry(EVENTS[2:])",
        ("lost", "ignored-error"),
    ),
    "although retried": (
        "for batch in BATCHES: insert(batch) and (side(batch), retry(batch))",
        ("inconclusive", "dead-letter"),
    ),
    "log and retry": (LOGS.format(""), PASSED),
    "log and go on": (
        "for batch in BATCHES: insert(batch) and side([{'note': 'failed'}])",
        ("lost", "ignored-error"),
    ),
    "log and duplicate": (LOGS.format(", insert_deduplication_token=uuid.uuid4()"), ("duplicated", "changed-token")),
    "log in a used table": ("side([{'note': 'started'}])\n" + LOGS.format(""), ("inconclusive", "added-rows")),
}


def run(verify, program):
    position = 2 if program.startswith("side") else 1
    return verify(f"--faults lost-request,lost-response --position {position}", SIDE + program, SCHEMA)


@pytest.mark.parametrize(("program", "expected"), CASES.values(), ids=CASES)
def test_verdict(verify, program, expected):
    assert finding(run(verify, program)) == expected


def test_the_report_says_where_the_rows_are(verify):
    result = run(verify, DEAD_LETTERS)
    assert finding(result) == GAVE_UP
    not_stored, stored = json.loads(result.stdout)["runs"][2:]
    counts = [(each["table"], each["lost"], each["duplicated"], each["added"]) for each in not_stored["differences"]]
    assert counts == [("default.events", 2, 0, 0), ("default.side", 0, 0, 2)]
    assert ["both places" in each["cause"]["explanation"] for each in (not_stored, stored)] == [False, True]


def test_a_batch_with_the_same_load_time_is_not_a_retry(verify):
    program = "now = int(time.time())\nfor each in EVENTS: each.update(name='x', loaded_at=now)\n" + DEAD_LETTERS
    result = verify("--faults lost-request --position 1 --key events=id", SIDE + program, SCHEMA)
    assert finding(result) == GAVE_UP


def test_a_note_names_the_error_log(verify):
    notes = json.loads(run(verify, LOGS.format("")).stdout)["notes"]
    assert [each.split()[0] for each in notes] == ["default.side"]
