"""The faults within a commit: a replica that stays down, two commits, an uncertain part, and a late log entry."""

import json

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

PARTITIONED = STAGING.replace("ORDER BY id", "PARTITION BY id ORDER BY id")
WITH_VIEW = STAGING + "CREATE MATERIALIZED VIEW v TO stage AS SELECT * FROM events"
FAILED_QUORUM = ("lost", "failed-quorum")
MERGED_PART = ("inconclusive", "merged-quorum-part")
SEQUENTIAL = "insert_quorum_parallel=0"
TWICE = """
def confirmed(text, **settings):
    try: once(text, **settings)
    except OSError: attempts(lambda: [once(text, **settings) for _ in range(2)])
"""
STARTS_OVER = """
def load():
    once("CREATE TABLE IF NOT EXISTS events (id UInt64) ENGINE = Log")
    once("TRUNCATE stage")
    for n in 1, 2: once(values("events", [n]), insert_quorum=2)
attempts(load)
"""


def cells(result, fault):
    rows = [row for row in json.loads(result.stdout)["coverage"] if row["fault"] == fault]
    return sum(len(row["inserts"]) + len(row["statements"]) for row in rows)


@pytest.mark.parametrize(
    ("options", "program", "expected"),
    [
        ("--replicas 2", "put('events', 1, insert_quorum=2)", FAILED_QUORUM),
        ("", "put('events', 1, insert_quorum='auto', insert_deduplication_token='1')", FAILED_QUORUM),
        ("--position 2", STARTS_OVER, FAILED_QUORUM),
        ("", "try: once(values('events', [1]), insert_quorum=2)\nexcept OSError: put('events', 1)", FAILED_QUORUM),
        ("--restart", "once(values('events', [1]), insert_quorum=2)", FAILED_QUORUM),
        # The id of an asynchronous insert outlives its quorum.
        ("", TWICE + "confirmed(values('events', [1]), insert_quorum=2, async_insert=1)", FAILED_QUORUM),
        ("--routing sticky", "put('events', 1, insert_quorum=2)", MERGED_PART),
        ("", TWICE + "confirmed(values('events', [1]), insert_quorum=2)", MERGED_PART),
        ("--replicas 2", f"for n in 1, 2, 3: put('events', n, insert_quorum=2, {SEQUENTIAL})", PASSED),
        ("", f"for n in 1, 2, 3: put('events', n, insert_quorum=3, {SEQUENTIAL})", PASSED),
        ("", "attempts(lambda: (once('TRUNCATE events'), once(values('events', [1]), insert_quorum=2)))", PASSED),
    ],
    ids=["two", "token", "job", "weaker", "restart", "async", "sticky", "twice", "sequential", "all", "truncate"],
)
def test_a_retry_that_waits_for_a_failing_quorum_loses_its_rows(verify, options, program, expected):
    assert finding(verify(f"--faults kill-before-quorum {options}", PIPELINE + program, STAGING)) == expected


def test_an_engine_that_replaces_copies_survives_a_parallel_quorum(verify):
    program = PIPELINE + TWICE + "confirmed(values('events', [1]), insert_quorum=2)"
    schema = STAGING.replace("MergeTree", "ReplacingMergeTree")
    assert finding(verify("--faults kill-before-quorum", program, schema)) == PASSED


@pytest.mark.parametrize("schema", [PARTITIONED, WITH_VIEW], ids=["partitions", "view"])
def test_the_quorum_of_each_part_can_fail(verify, schema):
    insert = "put('events', 1, 2, insert_quorum=2, {})"
    result = verify("--schedule kill-before-quorum@insert:1+1", PIPELINE + insert.format(""), schema)
    assert finding(result) == FAILED_QUORUM
    result = verify("--faults kill-before-quorum", PIPELINE + insert.format(SEQUENTIAL), schema)
    assert (finding(result), cells(result, "kill-before-quorum")) == (PASSED, 2)


def test_only_a_quorum_insert_gets_the_errors_of_a_quorum(verify):
    program = """
put("stage", 1)
try: once(values("events", [1]), insert_quorum=2)
except OSError as error: b"Code: 244" in error.read() or put("events", 1)
"""
    result = verify("--faults unexpected-keeper-error,too-few-live-replicas", PIPELINE + program, STAGING)
    assert finding(result) == ("lost", "ignored-error")
    assert [(run["fault"], run["position"]) for run in failures(result)] == [("unexpected-keeper-error", 2)]
    assert cells(result, "too-few-live-replicas") == 1


@pytest.mark.parametrize("fault", ["kill-between-commits", "unfinished-between-commits"])
def test_a_move_can_end_with_its_rows_in_both_tables(verify, fault):
    program = "put('stage', 1); run('SYSTEM SYNC REPLICA ON CLUSTER default stage')\n"
    program += "run('ALTER TABLE stage MOVE PARTITION tuple() TO TABLE events')"
    assert finding(verify(f"--faults {fault}", PIPELINE + program, STAGING)) == ("duplicated", "half-moved")


def test_each_command_of_an_alter_has_its_own_commit(verify):
    checks_only_the_first = """
put("events", 1, 2, 3)
def drop():
    once("SYSTEM SYNC REPLICA events")
    if once("SELECT count() FROM events WHERE id = {}") == "1":
        once("ALTER TABLE events DROP PARTITION 1, DROP PARTITION 2")
attempts(drop)
"""
    options = "--faults keeper-error-between-commits"
    assert verify(options, PIPELINE + checks_only_the_first.format(1), PARTITIONED).exit_code == 1
    assert finding(verify(options, PIPELINE + checks_only_the_first.format(2), PARTITIONED)) == PASSED


@pytest.mark.parametrize("fault", ["session-lost-before-commit", "timeout-exceeded-in-commit", "cancelled-in-commit"])
def test_a_plain_retry_is_right_once_the_uncertain_part_is_gone(verify, fault):
    program = "put('events', 1, 2); run('SELECT count() FROM events')"
    assert finding(verify(f"--faults {fault} --routing sticky", PIPELINE + program, PARTITIONED)) == PASSED


def test_the_part_of_a_view_can_be_uncertain(verify):
    program = "put('events', 1); run('SYSTEM SYNC REPLICA ON CLUSTER default stage')\n"
    program += "run('ALTER TABLE copy REPLACE PARTITION tuple() FROM stage')"
    result = verify(
        "--faults timeout-exceeded-in-commit", PIPELINE + program, f"{WITH_VIEW}; CREATE TABLE copy AS stage"
    )
    assert finding(result) == ("duplicated", "uncertain-part")


def test_an_uncertain_part_is_not_blamed_for_an_ignored_error(verify):
    program = "put('events', 1)\ntry: once(values('events', [2]))\nexcept OSError: pass\nrun('SELECT * FROM events')"
    result = verify("--faults cancelled-in-commit --position 2 --routing sticky", PIPELINE + program, STAGING)
    assert finding(result) == ("lost", "ignored-error")


def test_a_poll_of_the_queue_does_not_wait_for_the_check_of_a_part(verify):
    program = """
put("stage", 1)
for _ in range(3): run("SELECT sum(queue_size) FROM system.replicas")
run("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")
"""
    options = "--faults session-lost-before-commit"
    assert finding(verify(options, PIPELINE + program, STAGING)) == ("duplicated", "uncertain-part")
    assert finding(verify(options, PIPELINE + program.replace("queue_size", "parts_to_check"), STAGING)) == PASSED


def test_a_late_entry_does_not_overtake_a_later_write(verify):
    program = "put('events', 1); run('TRUNCATE events'); put('events', 2)"
    assert finding(verify("--faults keeper-error-late", PIPELINE + program, STAGING)) == PASSED


@pytest.mark.parametrize("routing", ["failover", "sticky"])
def test_a_check_after_error_999_can_miss_the_effect(verify, routing):
    program = """
put("events", 1)
def update():
    once("SYSTEM SYNC REPLICA events")
    if once("SELECT count() FROM system.mutations") == "0":
        once("ALTER TABLE events UPDATE name = name || '!' WHERE 1", mutations_sync=2)
attempts(update)
"""
    result = verify(f"--faults keeper-error-late --routing {routing}", PIPELINE + program, STAGING)
    assert finding(result) == ("duplicated", "still-running")


@pytest.mark.parametrize(
    ("alter_sync", "wait", "expected"),
    [(0, "", ("inconclusive", "safer-model")), (0, "run('SYSTEM SYNC REPLICA events')", PASSED), (1, "", PASSED)],
)
def test_the_source_of_a_failed_attach_is_needed_until_its_entry_has_run(verify, alter_sync, wait, expected):
    program = f"""
put("stage", 1); run("SYSTEM SYNC REPLICA ON CLUSTER default stage")
run("ALTER TABLE events ATTACH PARTITION tuple() FROM stage", alter_sync={alter_sync})
{wait}
run("TRUNCATE stage")
"""
    assert finding(verify("--faults keeper-error-after", PIPELINE + program, STAGING)) == expected
