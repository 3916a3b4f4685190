"""Neither ON CLUSTER nor a Replicated database waits for a replica's queue. Only the settings do."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

LAG = "--faults lag --routing round-robin"
SHARDS = f"{LAG} --deployment operator --shards 2 --replicas 2"
STALE_SCHEMA = ("lost", "stale-schema")
CLIENT = f"""{PIPELINE}
ADD = "ALTER TABLE events ON CLUSTER default ADD COLUMN IF NOT EXISTS n Int8"
ROW = 'INSERT INTO events FORMAT JSONEachRow {{"id": 1, "n": 5}}'
VIEW = "CREATE MATERIALIZED VIEW v ON CLUSTER default TO stage AS SELECT id, toString(n) AS name FROM events"
"""


@pytest.mark.parametrize("options", [LAG, "--faults lost-request --statement 2", f"{LAG} --deployment operator"])
def test_an_insert_loses_a_column_that_its_replica_lacks(verify, options):
    result = verify(options, CLIENT + "run(ADD); run(ROW)", STAGING)
    assert finding(result) == STALE_SCHEMA
    assert "alter_sync = 2" in failures(result)[0]["cause"]["remedy"]
    assert finding(verify(options, CLIENT + "run(ADD, alter_sync=2); run(ROW)", STAGING)) == PASSED


@pytest.mark.parametrize(
    ("then", "expected"),
    [
        ("put('events', 1)", PASSED),
        ("run('INSERT INTO events (id, n) VALUES (1, 5)')", PASSED),
        ("run('CREATE TABLE c ON CLUSTER default AS events'); run(ROW.replace('events', 'c'))", STALE_SCHEMA),
    ],
    ids=["unused", "refused and retried", "copied definition"],
)
def test_other_uses_of_the_old_definition(verify, then, expected):
    assert finding(verify(LAG, f"{CLIENT}run(ADD); {then}", STAGING)) == expected


def test_a_refusal_names_the_alter(verify):
    program = f"{CLIENT}run(ADD); once('INSERT INTO events (id, n) VALUES (1, 5)')"
    [run] = failures(verify(f"{LAG} --no-restart", program, STAGING))
    assert "used the columns of default.events" in run["cause"]["explanation"]
    assert "alter_sync = 2" in run["cause"]["remedy"]


def test_every_host_has_the_column_before_the_first_fault(verify):
    program = f"{CLIENT}run(ADD); once(VIEW); put('events', 1)"
    assert finding(verify("--faults lost-request --statement 3", program, STAGING)) == PASSED


@pytest.mark.parametrize(
    ("change", "setting"),
    [
        ("TRUNCATE TABLE stage ON CLUSTER default", "alter_sync"),
        ("OPTIMIZE TABLE stage ON CLUSTER default FINAL DEDUPLICATE", "alter_sync"),
        ("ALTER TABLE stage ON CLUSTER default DROP PARTITION tuple()", "alter_sync"),
        ("ALTER TABLE stage ON CLUSTER default DELETE WHERE 1", "mutations_sync"),
    ],
)
def test_a_change_is_missing_on_other_replicas(verify, change, setting):
    program = f"""{CLIENT}put('events', 7); put('stage', 1, 1); run('SYSTEM SYNC REPLICA ON CLUSTER default stage')
run({change!r}, {setting}=%d); run(COPY)"""
    assert finding(verify(LAG, program % 1, STAGING)) == ("duplicated", "stale-read")
    assert finding(verify(LAG, program % 2, STAGING)) == PASSED


def test_a_comment_neither_ends_lag_nor_is_blamed_for_it(verify):
    comment = "ALTER TABLE stage ON CLUSTER default COMMENT COLUMN name 'a'"
    [run] = failures(verify(LAG, f"{CLIENT}put('stage', 1); run({comment!r}); run(COPY)", STAGING))
    assert "had not yet replicated statement 1" in run["cause"]["explanation"]


def test_a_database_waits_for_other_shards_only_on_request(verify):
    setting = "database_replicated_enforce_synchronous_settings"
    program = f"{CLIENT}run(ADD, alter_sync=2, {setting}=%d); run('SELECT 1'); run(%r); run(ROW)"
    result = verify(SHARDS, program % (0, "SELECT 2"), STAGING)
    assert finding(result) == STALE_SCHEMA
    assert f"{setting} = 1" in failures(result)[0]["cause"]["remedy"]
    assert finding(verify(SHARDS, program % (1, "SELECT 2"), STAGING)) == PASSED
    assert finding(verify(SHARDS, program % (0, "CREATE VIEW later AS SELECT 1"), STAGING)) == PASSED


@pytest.mark.parametrize(
    ("is_enforced", "then", "expected"),
    [
        (0, "SELECT 1", ("duplicated", "stale-read")),
        (1, "SELECT 1", PASSED),
        (0, "CREATE VIEW later AS SELECT 1", PASSED),
    ],
)
def test_a_delete_in_a_database_may_be_unfinished_in_other_shards(verify, is_enforced, then, expected):
    """The statements alternate between the shards."""
    program = f"""{CLIENT}put('events', 7); put('stage', 1)
run('SYSTEM SYNC REPLICA ON CLUSTER default stage'); run('SELECT 2')
run('DELETE FROM stage WHERE 1', database_replicated_enforce_synchronous_settings={is_enforced})
run({then!r}); run('SELECT 3'); run(COPY)"""
    assert finding(verify(SHARDS, program, STAGING)) == expected
