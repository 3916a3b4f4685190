"""Which statements faults hit, how long replicas lag, and what a program's own error means."""

import json
import shlex

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from tests.clickhouse_sim.verify.programs import NATIVE, PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

STALE = ("lost", "stale-read")
STAGED = "put('stage', 1, 2); put('stage', 3, 4)\n"
QUORUM = "for n in 1, 3: put('stage', n, n + 1, insert_quorum={}, insert_quorum_parallel=0)\n"
POLLS = "for _ in range({}):\n  if run('SELECT count() FROM stage') == '4': break\nrun(COPY)"
DELETES = "put('stage', 1, 2); run('ALTER TABLE stage DELETE WHERE id = 2')\n"
AT_THE_COPY = "--faults lost-request --position 3"
AT_THE_SECOND = "--faults lost-response --position 2"
WAITS = {
    "sticky routing": (f"{AT_THE_SECOND} --routing sticky", STAGED + "run(COPY)", PASSED),
    "no error, no failover": ("--faults lag", STAGED + "run(COPY)", PASSED),
    "round robin": ("--faults lag --routing round-robin", STAGED + "run(COPY)", STALE),
    "a sleep is no wait": (AT_THE_SECOND, STAGED + "time.sleep(0.3); run(COPY)", STALE),
    "another table is synced": (AT_THE_SECOND, STAGED + "run('SYSTEM SYNC REPLICA events'); run(COPY)", STALE),
    "a quorum of two": (AT_THE_COPY, QUORUM.format(2) + "run(COPY)", STALE),
    "a quorum of all": (AT_THE_COPY, QUORUM.format(3) + "run(COPY)", PASSED),
    "sequential consistency": (AT_THE_COPY, QUORUM.format(2) + "run(COPY, select_sequential_consistency=1)", PASSED),
    "polling": (AT_THE_SECOND, STAGED + POLLS.format(99), PASSED),
    "too few polls": (AT_THE_SECOND, STAGED + POLLS.format(5), STALE),
    "a refused write is no progress": (
        "--faults lost-request --statement 2 --outage-seconds 600 --clickhouse-version current",
        "put('stage', 1); attempts(lambda: once('ALTER TABLE events REPLACE PARTITION tuple() FROM stage'), 15)",
        PASSED,
    ),
    "polling for a mutation": (
        "--faults lag",
        DELETES + "while run('SELECT count() FROM system.mutations WHERE NOT is_done') != '0': pass\nrun(COPY)",
        PASSED,
    ),
    "a health check is no poll": (
        "--faults lost-request --statement 3",
        "for n in 1, 2, 3: run('SELECT is_readonly FROM system.replicas'); put('stage', n)\nrun(COPY)",
        STALE,
    ),
    "partitions from system.parts": (
        "--faults lost-request --statement 2",
        "put('stage', 1)\nif run(\"SELECT name FROM system.parts WHERE table = 'stage'\"): run(COPY)",
        STALE,
    ),
    "an unused view on one server": (
        AT_THE_SECOND,
        "run('CREATE VIEW v AS SELECT 1')\n" + STAGED + "run(COPY)",
        STALE,
    ),
    "a needed view on one server": (
        AT_THE_SECOND,
        "run('CREATE VIEW v AS SELECT * FROM stage')\n" + STAGED + "run(COPY.replace('stage', 'v'))",
        PASSED,
    ),
    "OPTIMIZE merges local parts": (
        "--faults lost-response --position 1",
        "put('events', 1, deduplicate_insert='disable'); run('OPTIMIZE TABLE events FINAL DEDUPLICATE')",
        ("duplicated", "stale-read"),
    ),
    "OPTIMIZE waits for a part between two others": (
        "--faults lag --routing round-robin",
        "for n in 1, 2, 3, 1: put('events', n, deduplicate_insert='disable')\n"
        "run('SELECT 1'); run('SELECT 1'); run('OPTIMIZE TABLE events FINAL DEDUPLICATE')",
        PASSED,
    ),
    "polling for another table's mutation": (
        "--faults lost-request --statement 3",
        "put('events', 9); put('stage', 1); run('ALTER TABLE events DELETE WHERE id = 9')\n"
        "while run('SELECT count() FROM system.mutations WHERE NOT is_done') != '0': pass\nrun(COPY)",
        STALE,
    ),
    "a view on one server under round robin": (
        "--faults lag --routing round-robin",
        "run('CREATE MATERIALIZED VIEW v TO events AS SELECT * FROM stage'); put('stage', 1)",
        ("lost", "local-view"),
    ),
    "lag hides a duplicate": (
        "--faults lost-response",
        "attempts(lambda: once(values('events', [int(once('SELECT count() FROM events'))])))",
        ("duplicated", "rebuilt-batch"),
    ),
    "older writes are missing too": (
        AT_THE_COPY,
        STAGED + "run(COPY.replace('ORDER', 'WHERE id < 3 ORDER'))",
        STALE,
    ),
}


def report(result):
    return json.loads(result.stdout)


@pytest.mark.parametrize(("options", "program", "expected"), WAITS.values(), ids=WAITS)
def test_replicas_lag_until_the_program_waits(verify, options, program, expected):
    assert finding(verify(options, PIPELINE + program, STAGING)) == expected


OTHER_WAITS = {
    "a partition command": ("run('ALTER TABLE stage DROP PARTITION 0')", STALE),
    "a new column": ("run('ALTER TABLE stage ADD COLUMN IF NOT EXISTS x UInt8', alter_sync=2)", STALE),
    "a merge": ("run('OPTIMIZE TABLE stage PARTITION 0 FINAL', alter_sync=2)", STALE),
    "a later quorum": ("put('stage', 4, insert_quorum=3)", STALE),
    "a mutation of another partition": ("run('DELETE FROM stage IN PARTITION 0 WHERE id = 9')", STALE),
    "a mutation of the table": ("run('DELETE FROM stage WHERE id = 9')", PASSED),
}


@pytest.mark.parametrize(("wait", "expected"), OTHER_WAITS.values(), ids=OTHER_WAITS)
def test_a_wait_executes_only_the_entries_that_it_needs(verify, wait, expected):
    program = f"put('stage', 2, insert_quorum=3); put('stage', 1); run('SELECT 1'); {wait}\n"
    program += "run(COPY.replace('* FROM stage', 'id, name FROM stage WHERE id = 1')); put('events', 9)"
    schema = STAGING.replace("ORDER", "PARTITION BY id % 2 ORDER")
    result = verify("--faults lost-request --statement 3", PIPELINE + program, schema)
    assert finding(result) == expected


@pytest.mark.parametrize(
    ("removal", "wait"),
    [
        ("'TRUNCATE stage'", "put('stage', 2, insert_quorum=3)"),
        ("'DELETE FROM stage WHERE 1', lightweight_deletes_sync=1", "run('SYSTEM SYNC REPLICA stage LIGHTWEIGHT')"),
    ],
)
def test_a_wait_does_not_execute_an_earlier_removal(verify, removal, wait):
    program = f"put('events', 9); put('stage', 1, insert_quorum=3); run({removal}); {wait}; run(COPY)"
    fault = "--position 4" if "quorum" in wait else "--statement 4"
    assert finding(verify(f"--faults lost-request {fault}", PIPELINE + program, STAGING)) == (
        "duplicated",
        "stale-read",
    )


def test_a_statement_that_a_stale_replica_refuses_gets_the_remedy_for_lag(verify):
    program = "put('stage', 1); once('ALTER TABLE events REPLACE PARTITION tuple() FROM stage')"
    (run,) = failures(
        verify("--schedule lost-response@insert:1 --clickhouse-version current", PIPELINE + program, STAGING)
    )
    assert (run["verdict"], "SYSTEM SYNC REPLICA" in run["cause"]["remedy"]) == ("gave up", True)


@pytest.mark.parametrize("fault", ["kill-before-async-flush", "kill-before-commit"])
def test_a_fault_also_hits_a_flush_after_the_program_has_exited(verify, fault):
    settings = (
        "wait_for_async_insert=0, async_insert_use_adaptive_busy_timeout=0, async_insert_busy_timeout_ms=600000"
    )
    result = verify(f"--faults {fault}", PIPELINE + f"put('events', 1, async_insert=1, {settings})", STAGING)
    assert finding(result) == ("lost", "unconfirmed-insert")


def test_creating_a_table_that_exists_does_not_hide_the_cause(verify):
    program = "once('CREATE TABLE IF NOT EXISTS events ON CLUSTER default AS stage')\n"
    program += "once(values('events', [1]), insert_deduplication_token=uuid.uuid4())"
    result = verify("--faults lost-response --position 1 --restart", PIPELINE + program, STAGING)
    assert finding(result) == ("duplicated", "changed-token")


@pytest.mark.parametrize("earlier", ["", "lost-request@statement:1,"])
def test_a_detach_is_stale_if_any_replica_lacks_the_parts(verify, earlier):
    program = """
run("SELECT 1"); put("events", 1); run("ALTER TABLE events DETACH PARTITION tuple()")
attempts(lambda: (once("SYSTEM SYNC REPLICA events"), once("ALTER TABLE events ATTACH PARTITION tuple()")))
"""
    result = verify(f"--schedule {earlier}lost-request@statement:4", PIPELINE + program, STAGING)
    assert finding(result) == ("lost", "stale-detach")


@pytest.mark.parametrize("step", ["COPY", "'EXCHANGE TABLES stage AND events ON CLUSTER default'"])
def test_duplicates_are_traced_to_the_staging_table(verify, step):
    program = "attempts(lambda: once(values('stage', [1]), insert_deduplication_token=uuid.uuid4()))\n"
    program += f"run({step}); run('TRUNCATE stage')"
    result = verify("--faults lost-response --position 1 --routing sticky", PIPELINE + program, STAGING)
    assert finding(result) == ("duplicated", "changed-token")


def test_a_view_that_joins_a_stale_table_loses_rows(verify):
    schema = STAGING + STAGING.split(";")[0].replace("events", "joined")
    schema += ";CREATE MATERIALIZED VIEW v TO joined AS SELECT id, stage.name AS name FROM events JOIN stage USING id"
    result = verify(
        AT_THE_SECOND.replace("response", "request"), PIPELINE + "put('stage', 1); put('events', 1)", schema
    )
    assert finding(result) == STALE


def test_a_program_that_only_changes_existing_rows_is_verified(verify):
    program = PIPELINE + "run('ALTER TABLE events UPDATE name = concat(name, name) WHERE 1')"
    result = verify("--faults lost-response", program, STAGING + "INSERT INTO events VALUES (1, 'a')")
    assert finding(result) == ("duplicated", "repeated-mutation")


def test_a_program_that_survives_no_failure_does_not_pass(verify):
    program = PIPELINE + "once('ALTER TABLE events DELETE WHERE id = 1')"
    result = verify(
        "--faults lag,lost-request --no-restart", program, STAGING + "INSERT INTO events VALUES (1, 'a'), (2, 'b')"
    )
    assert finding(result) == ("gave up", "gave-up")


def test_a_watermark_skips_the_partitions_that_a_failed_insert_did_not_reach(verify):
    program = """
def load():
    once("SYSTEM SYNC REPLICA events")
    watermark = int(once("SELECT max(id) FROM events"))
    if watermark < 3: once(values("events", range(watermark + 1, 4)))
attempts(load)
"""
    schema = STAGING.replace("ORDER", "PARTITION BY id % 2 ORDER")
    assert finding(verify("--faults kill-after-commit", PIPELINE + program, schema)) == ("lost", "skipped-insert")


def test_a_job_that_starts_over_fills_the_table_that_it_has_swapped_out(verify):
    swap = "'EXCHANGE TABLES stage AND events ON CLUSTER default'"
    program = f"attempts(lambda: [once(each) for each in (values('stage', [1]), {swap}, 'TRUNCATE stage')])"
    schema = STAGING + "INSERT INTO events VALUES (7, 'old')"
    result = verify("--faults lost-request --statement 3", PIPELINE + program, schema)
    assert finding(result) == ("duplicated", "repeated-exchange")


def test_a_mutation_of_a_non_replicated_table_is_held_too(verify):
    result = verify("--faults lag", PIPELINE + DELETES + "run(COPY)", STAGING.replace("Replicated", ""))
    assert finding(result) == ("duplicated", "unfinished-mutation")


def test_a_crash_leaves_only_the_last_write_behind_and_the_report_shows_the_statements(verify):
    program = PIPELINE + STAGED + "run(COPY); run('TRUNCATE TABLE stage')"
    (run,) = failures(verify("--faults kill-after-commit --position 2", program, STAGING))
    assert run["differences"][0]["missing_sample"] == ["3\tn3", "4\tn4"]
    assert [(s["replica"], s["sql"][:15], s["outcome"], s["fault"], s["stale"]) for s in run["statements"]] == [
        ("r1", "INSERT INTO sta", "OK, 2 rows", "", []),
        ("r1", "INSERT INTO sta", "a closed connection", "kill-after-commit", []),
        ("r2", "INSERT INTO sta", "OK, deduplicated", "", []),
        ("r2", "INSERT INTO eve", "OK, 2 rows", "", ["default.stage"]),
        ("r2", "TRUNCATE TABLE ", "OK", "", []),
    ]


def test_statements_of_a_native_client_are_fault_points(verify):
    program = """
def run(text):
    while True:
        try: return client.execute(text)
        except (errors.Error, EOFError, OSError): pass
run("INSERT INTO stage SELECT 1, 'a'"); run("EXCHANGE TABLES stage AND events ON CLUSTER default")
"""
    result = verify("--faults lost-response --statement 2", NATIVE + program, STAGING)
    assert finding(result) == ("lost", "repeated-exchange")


@pytest.mark.parametrize(("version", "token"), [("current", ""), ("25.8", "input")])
def test_rows_that_are_deleted_and_then_deduplicated_are_lost_without_a_fault(verify, version, token):
    program = f"""
for _ in "ab": run("DELETE FROM events WHERE id < 10"); put("events", 1, 2, 3, insert_deduplication_token={token!r})
put("events", 11)
"""
    result = verify(f"--clickhouse-version {version}", PIPELINE + program, STAGING)
    (run,) = failures(result)
    assert (finding(result), run["fault"]) == (("lost", "deleted-before-retry"), "")
    assert [(each["expected"], each["found"]) for each in run["differences"]] == [(4, 1)]


def test_a_deliberate_repetition_after_an_unrelated_delete_is_no_loss(verify):
    program = "for _ in 'ab': run('DELETE FROM events WHERE id = 9'); put('events', 1, insert_deduplication_token=1)"
    assert finding(verify("--faults lag", PIPELINE + program, STAGING)) == PASSED


def test_a_leftover_scratch_table_is_a_note(verify):
    program = """
def load():
    scratch = "tmp_" + uuid.uuid4().hex
    once(f"CREATE TABLE {scratch} ON CLUSTER default AS events ENGINE = ReplicatedMergeTree ORDER BY id")
    once(values(scratch, (1, 2)))
    once(f"ALTER TABLE events REPLACE PARTITION tuple() FROM {scratch}")
    once(f"DROP TABLE {scratch} ON CLUSTER default")
attempts(load)
"""
    result = verify("--faults lost-response", PIPELINE + program, STAGING)
    assert finding(result) == PASSED
    assert [run["statement"] for run in report(result)["runs"][2:]] == [2, 1, 3, 4]
    assert [note.split()[0] for note in report(result)["notes"]] == ["Scratch"]


def test_no_restart_accepts_an_exit_unless_the_user_asks_for_that_run(verify):
    program = PIPELINE + "once('SELECT 1'); put('events', 1)"
    result = verify("--faults lost-request --no-restart", program, STAGING)
    unjudged = [(run["fault"], run["statement"]) for run in report(result)["unjudged"]]
    assert (finding(result), unjudged) == (PASSED, [("lost-request", 1)])
    assert "1 cell (no-restart)" in report(result)["untested"]
    again = CliRunner().invoke(main, shlex.split(report(result)["unjudged"][0]["repeat"])[1:])
    assert (again.exit_code, "--restart" in again.stdout) == (3, True)


@pytest.mark.parametrize(("options", "attempts"), [("--outage-attempts 4", 4), ("--outage-seconds 0.1", 1)])
def test_an_outage_ends_after_its_attempts_or_seconds(verify, options, attempts):
    program = "n = 0\nwhile insert([{'id': 1}]): n += 1; time.sleep(0.11)\nn and retry([{'id': 1, 'name': str(n)}])"
    (run,) = failures(verify(f"--faults outage {options}", program, STAGING))
    assert run["differences"][0]["extra_sample"] == [f"1\t{attempts}"]


def test_exploring_finds_what_needs_two_faults_and_repeats_it_with_only_those(verify):
    program = """
tokens = iter(["a", "a"])
attempts(lambda: once(values("events", [1]), insert_deduplication_token=next(tokens, uuid.uuid4())))
put("events", 2)
"""
    result = verify("--faults lost-response --explore 6", PIPELINE + program, STAGING)
    first = failures(result)[0]
    assert finding(result) == ("duplicated", "changed-token")
    assert all(run["schedule"] for run in failures(result))
    assert first["schedule"] == "lost-response@insert:1,lost-response@insert:1"
    again = CliRunner().invoke(main, ["verify", "--format", "json", *shlex.split(first["repeat"])[2:]])
    assert [run["schedule"] for run in report(again)["runs"][2:]] == [first["schedule"]]
    assert finding(again) == finding(result)


def test_a_refused_statement_is_named_with_its_error(verify):
    program = "try: once('TRUNCATE TABLE absent')\nexcept OSError: put('events', 1)"
    (refused,) = report(verify("--faults lag", PIPELINE + program, STAGING))["refused"]
    assert (refused["number"], refused["sql"], refused["outcome"]) == (1, "TRUNCATE TABLE absent", "UNKNOWN_TABLE")
    assert "default.absent" in refused["error"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--statement 2", "makes 1 statement"),
        ("--schedule lost-request@insert:2", "makes 1 insert"),
        ("--schedule lost-request", "FAULT@insert:N"),
        ("--schedule lag@insert:1", "FAULT@insert:N"),
        ("--schedule outag@insert:1", "Did you mean 'outage'"),
    ],
)
def test_usage_errors(verify, options, message):
    result = verify(options, PIPELINE + "put('events', 1)", STAGING)
    assert (result.exit_code, message in result.stderr) == (2, True)


@pytest.mark.parametrize(("quorum", "expected"), [(0, ("duplicated", "stale-read")), (3, PASSED)])
def test_a_token_does_not_protect_a_select_that_reads_other_parts(verify, quorum, expected):
    program = f"{PIPELINE}for n in 1, 2: put('stage', n, insert_quorum={quorum})\n"
    program += "run('INSERT INTO events SELECT * FROM stage', insert_deduplication_token='copy')"
    assert finding(verify("--faults lost-response --position 3", program, STAGING)) == expected


@pytest.mark.parametrize(
    ("reload", "table_settings", "expected"),
    [
        ("async_insert=1", "", ("lost", "deleted-before-retry")),
        ("async_insert=1", "SETTINGS use_async_block_ids_cache = 0", ("lost", "deleted-before-retry")),
        ("async_insert=0", "", PASSED),
        ("async_insert=1, insert_deduplication_token='second'", "", PASSED),
    ],
)
def test_a_reload_after_a_retry_meets_the_stale_cache_of_ids(verify, reload, table_settings, expected):
    program = f"""{PIPELINE}put('events', 1, async_insert=1)
run('TRUNCATE TABLE events', alter_sync=2); put('events', 1, {reload})"""
    schema = f"CREATE TABLE events (id UInt64, name String) ENGINE = ReplicatedMergeTree ORDER BY id {table_settings}"
    options = "--faults lost-response --position 1 --routing round-robin --replicas 2 --clickhouse-version current"
    assert finding(verify(options, program, schema)) == expected


@pytest.mark.parametrize("fault", ["outage", "read-only-outage"])
def test_an_outage_also_fails_a_copy_that_finds_no_rows(verify, fault):
    program = f"""{PIPELINE}put('stage', 1)
try: once(COPY)
except OSError:
    try: once(COPY.replace('ORDER', 'WHERE id = 0 ORDER'))
    except OSError: run(COPY)"""
    assert finding(verify(f"--faults {fault} --position 2 --replicas 1", program, STAGING)) == PASSED


def test_a_copy_that_is_retried_after_a_merge_of_its_source_is_stored_again(verify):
    program = f"""{PIPELINE}put('stage', 1); put('stage', 2)
try: once(COPY)
except OSError: run('OPTIMIZE TABLE stage FINAL'); run(COPY)"""
    result = verify("--faults lost-response --position 3 --replicas 1", program, STAGING)
    assert finding(result) == ("duplicated", "rebuilt-batch")
    assert "as it does if it reads other parts" in result.stdout
