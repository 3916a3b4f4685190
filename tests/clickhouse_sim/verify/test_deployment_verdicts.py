"""Verdicts with --deployment, and for programs that use a Replicated database."""

import json

import pytest

from tests.clickhouse_sim.verify.programs import NATIVE, PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

PLAIN = STAGING.replace("Replicated", "")
STALE = ("lost", "stale-read")
CLIENT = f"""{PIPELINE}
FRESH = dict(select_sequential_consistency=1)
SYNC = "SYSTEM SYNC REPLICA stage LIGHTWEIGHT"
PARTS = "SELECT name FROM system.parts WHERE table = 'stage'"
MOVE = "ALTER TABLE stage MOVE PARTITION tuple() TO TABLE events"
DELETE = "DELETE FROM events WHERE id IN (SELECT id FROM stage {{}})"
CLAUSE = "SETTINGS select_sequential_consistency = 1"
JOIN = "CREATE MATERIALIZED VIEW v ORDER BY id AS SELECT id FROM events JOIN stage USING id"
TOTAL = "SELECT total_rows FROM system.tables WHERE name = 'stage'"
ADD = "ALTER TABLE events ADD COLUMN n Int8"
ROW = 'INSERT INTO events FORMAT JSONEachRow {{"id": 1, "n": 5}}'
REST = 'INSERT INTO events SELECT * FROM stage WHERE id NOT IN (SELECT id FROM events)'
def poll(condition, **settings):
    while run(f'SELECT {{condition}} FROM stage', **settings) == '0': pass
put('stage', 1, 2, insert_quorum=3)
"""
LAG = {
    "copy": ("run(COPY)", STALE),
    "copy after a full rotation": ("put('events', 7); put('events', 8); run(COPY)", STALE),
    "sequential copy": ("run(COPY, **FRESH)", PASSED),
    "sync on another connection": ("run(SYNC); run(COPY)", STALE),
    "sync in the session": ("run(SYNC, session_id='s'); run(COPY, session_id='s')", PASSED),
    "sync on the connection": (f"{NATIVE}client.execute(SYNC); client.execute(COPY)", PASSED),
    "sync on cluster": ("run('SYSTEM SYNC REPLICA ON CLUSTER default stage LIGHTWEIGHT'); run(COPY)", PASSED),
    "parts": ("run(PARTS, **FRESH) and run(COPY, **FRESH)", STALE),
    "parts after sync": ("run(SYNC, session_id='s'); run(PARTS, session_id='s') and run(COPY, **FRESH)", PASSED),
    "two syncs on other connections": ("run(SYNC); run(SYNC); run(COPY)", STALE),
    "poll": ("poll('count()'); run(COPY)", STALE),
    "stale check of a stale copy": (
        "poll('count()'); run(COPY)\n"
        "if run('SELECT count() FROM stage') != run('SELECT count() FROM events', **FRESH): run(REST, **FRESH)",
        STALE,
    ),
    "only the target is stale": ("run(REST, **FRESH); run(REST)", ("duplicated", "stale-read")),
    "poll for any row": ("put('stage', 3); poll('count()', session_id='s'); run(COPY, session_id='s')", STALE),
    "poll for the last row": (
        "put('stage', 3); poll('max(id) = 3', session_id='s'); run(COPY, session_id='s')",
        STALE,
    ),
    "poll after concurrent inserts": (
        "from concurrent.futures import ThreadPoolExecutor\nrun('SYSTEM SYNC REPLICA ON CLUSTER default stage')\n"
        "list(ThreadPoolExecutor().map(lambda key: put('stage', key, async_insert=0), (3, 4, 5)))\n"
        "poll('count() > 3', session_id='s'); run(COPY, session_id='s')",
        STALE,
    ),
    "poll that overtakes a delete": (
        "run('DELETE FROM stage WHERE id = 1'); put('stage', 3)\n"
        "poll('countIf(id > 1) = 2', session_id='s'); run(COPY, session_id='s')",
        ("duplicated", "stale-read"),
    ),
    "poll for the last of many inserts": (
        "for key in range(3, 21): put('stage', key, async_insert=0, session_id='w')\n"
        "poll('max(id) = 20', session_id='s'); run(COPY, session_id='s')",
        STALE,
    ),
    "poll for any row of a view": (
        "run('CREATE MATERIALIZED VIEW v ORDER BY id AS SELECT * FROM stage'); put('stage', 3); put('stage', 4)\n"
        "poll('count() = 4 AND (SELECT count() FROM v)', session_id='s')\n"
        "run(COPY.replace('stage', 'v'), session_id='s')",
        STALE,
    ),
    "poll for all rows": ("put('stage', 3); poll('count() = 3', session_id='s'); run(COPY, session_id='s')", PASSED),
    "pool": (
        "for name in 'abcd': run('SELECT 1', session_id=name)\nrun(SYNC, session_id='a'); run(COPY, session_id='d')",
        STALE,
    ),
    "pool with the writer": (
        "for name in 'abcd': run('SELECT 1', session_id=name)\n"
        "run(SYNC.replace('stage', 'ON CLUSTER default stage'))\n"
        "put('stage', 3, session_id='a'); run(COPY, session_id='d')",
        STALE,
    ),
    "one early sync": (
        "run(SYNC, session_id='b'); put('stage', 3)\nfor name in 'acde': run(SYNC, session_id=name)\n"
        "put('events', *(run('SELECT count() FROM stage', session_id=name) for name in 'abcde'))",
        STALE,
    ),
    "one unsafe batch": (
        "run(COPY, **FRESH); put('stage', 3); run(SYNC); run(SYNC); run(COPY); put('stage', 4); run(COPY, **FRESH)",
        STALE,
    ),
    "setting of another subquery": ("run(COPY.replace('ORDER', f'WHERE (SELECT 1 {CLAUSE}) ORDER'))", STALE),
    "setting of its subquery": ("run(COPY.replace('stage', f'(SELECT * FROM stage {CLAUSE})'))", PASSED),
    "setting of a view": (
        "run(f'CREATE VIEW v AS SELECT * FROM stage {CLAUSE}'); run(COPY.replace('stage', 'v'))",
        PASSED,
    ),
    "joining view": ("run(JOIN); put('events', 1)", STALE),
    "sequential joining view": ("run(JOIN); put('events', 1, **FRESH)", PASSED),
    "total rows": ("int(run(TOTAL)) and run(COPY, **FRESH)", STALE),
    "describe": ("run(ADD); 'Int8' in run('DESCRIBE events') and put('stage', 3)", ("lost", "stale-schema")),
    "move": ("run(MOVE)", STALE),
    "sequential move": ("run(MOVE, **FRESH)", PASSED),
    "truncate": ("run('TRUNCATE stage'); put('stage', 3); run(COPY, **FRESH)", PASSED),
    "finished delete": ("run('DELETE FROM stage WHERE id = 1'); run(COPY, **FRESH)", PASSED),
    "unfinished update": (
        "run('ALTER TABLE stage UPDATE name = 0 WHERE 1'); run(COPY, **FRESH)",
        ("lost", "unfinished-mutation"),
    ),
    "subquery": ("put('events', 1, 3); run(DELETE.format(''), **FRESH)", ("duplicated", "stale-subquery")),
    "sequential subquery": (
        "put('events', 1, 3); run(DELETE.format(CLAUSE))",
        PASSED,
    ),
    "new column": ("run(ADD); run(ROW)", ("lost", "stale-schema")),
    "awaited column": ("run(ADD, alter_sync=2); run(ROW)", PASSED),
    "new database": (
        "run('CREATE DATABASE d'); run('CREATE TABLE d.t ORDER BY id AS SELECT * FROM stage', **FRESH)",
        PASSED,
    ),
}


@pytest.mark.parametrize(("program", "expected"), LAG.values(), ids=LAG)
def test_lag_on_cloud(verify, program, expected):
    assert finding(verify("--deployment cloud --faults lag", CLIENT + program, PLAIN)) == expected


def test_a_poll_can_see_one_of_two_replaced_partitions(verify):
    schema = """
        CREATE TABLE source (id UInt64) ENGINE = MergeTree PARTITION BY id ORDER BY id;
        CREATE TABLE stage AS source; CREATE TABLE events AS source; INSERT INTO source VALUES (1), (2);"""
    program = f"""{PIPELINE}
for key in 1, 2: run(f'ALTER TABLE stage REPLACE PARTITION {{key}} FROM source', session_id='w')
while run('SELECT count() FROM stage', session_id='r') == '0': pass
run(COPY, session_id='r')"""
    assert finding(verify("--deployment cloud --faults lag", program, schema)) == STALE


def test_the_remedy_and_the_repeat_command_are_for_cloud(verify):
    [run] = failures(verify("--deployment cloud --faults lag", CLIENT + "run(COPY)", PLAIN))
    assert run["cause"]["remedy"].startswith("Set select_sequential_consistency = 1")
    assert "--deployment cloud" in run["repeat"]
    assert not run.get("confirm")


def test_a_plain_table_deduplicates_and_outlives_its_server_on_cloud(verify):
    options = "--deployment cloud --faults lost-response,kill-after-commit,lost-disk"
    assert finding(verify(options, f"{PIPELINE}put('events', 1)", PLAIN)) == PASSED


@pytest.mark.parametrize("deployment", ["cloud", "operator"])
def test_ddl_that_does_not_wait_is_stale(verify, deployment):
    options = f"--deployment {deployment} --faults partial-on-cluster --routing round-robin"
    program = f"{PIPELINE}run('CREATE OR REPLACE TABLE stage AS events', distributed_ddl_task_timeout=%d); %s"
    fill = "put('stage', 1)"
    assert finding(verify(options, program % (0, fill), STAGING)) == ("lost", "late-ddl")
    assert finding(verify(options, program % (180, fill), STAGING)) == PASSED


def test_a_repeated_swap_gets_a_remedy_without_on_cluster(verify):
    program = f"{PIPELINE}put('stage', 1); run('EXCHANGE TABLES stage AND events')"
    [run] = failures(verify("--deployment operator --faults lost-response --statement 2", program, STAGING))
    assert run["cause"]["kind"] == "repeated-exchange"
    assert run["cause"]["remedy"].endswith("and drop the table that was swapped out.")


def test_the_operator_does_not_replicate_the_rows_of_a_plain_table(verify):
    program = f"{PIPELINE}put('stage', 1); run(COPY)"
    result = verify("--deployment operator --faults lost-request --statement 2", program, PLAIN)
    assert finding(result) == ("lost", "local-table")


@pytest.mark.parametrize(
    ("options", "schema", "is_advised"), [("", PLAIN, True), ("--replicas 1", PLAIN, False), ("", STAGING, False)]
)
def test_plain_tables_get_advice(verify, options, schema, is_advised):
    result = verify(f"--faults lost-request {options}", f"{PIPELINE}put('events', 1)", schema)
    assert finding(result) == PASSED
    assert any("--deployment cloud" in note for note in json.loads(result.stdout)["notes"]) == is_advised


@pytest.mark.parametrize(
    ("option", "reason"), [("--shards 2", "one shard"), ("--against http://127.0.0.1:1", "model")]
)
def test_options_that_do_not_fit_cloud(verify, option, reason):
    result = verify(f"--deployment cloud {option}", "pass")
    assert result.exit_code == 2
    assert reason in result.output
