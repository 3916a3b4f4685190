"""Loaders that lose rows, duplicate rows and are safe, on real servers."""

import json
import shlex
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from click.testing import CliRunner

from clickhouse_sim import testing
from clickhouse_sim.cli.main import main
from clickhouse_sim.verify.judge.clean_runs import judge_rows
from clickhouse_sim.verify.reading.connection import Server
from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS, PLAIN, Deployment, started
from tests.clickhouse_sim.verify.programs import PASSED, PRELUDE, STAGING, events, failures, finding
from tests.support.chsim import Chsim

pytestmark = pytest.mark.slow

HTTP = CLIENTS["http"]
TABLE = events("MergeTree")
SAFE = "put('events', 1, 2); put('events', 3, 4)"
IGNORING = "try: put('events', 1, 2, send=once)\nexcept Exception: pass"
COPY = "'INSERT INTO events SELECT * FROM stage ORDER BY id'"
BUFFER = f"{TABLE}; CREATE TABLE buffer AS events ENGINE = Buffer(default, events, 1, 99, 99, 99, 99, 9999, 9999)"
UNWATCHED = "--unwatched --accept unwatched"  # so that the program can reach a server past the proxy
each_protocol = pytest.mark.parametrize("client", CLIENTS.values(), ids=list(CLIENTS))


@each_protocol
def test_an_ignored_error_loses_rows(verify, servers, client):
    result = verify(f"{servers.one} --faults too-many-parts", client + IGNORING, TABLE)
    assert finding(result) == ("lost", "ignored-error")
    assert failures(result)[0]["statements"][0]["outcome"] == "TOO_MANY_PARTS"


@each_protocol
def test_a_changed_retry_duplicates_rows(verify, real, client):
    program = "try: put('events', 1, 2, send=once)\nexcept Exception: put('events', 2, 1, 3)\nelse: put('events', 3)"
    result = verify(f"{real.both} --schedule lost-response@insert:1", client + program, TABLE)
    assert finding(result) == ("duplicated", "rebuilt-batch")
    assert [each["replica"] for each in failures(result)[0]["statements"]] == ["r1", "r2"]


@each_protocol
def test_an_unchanged_retry_passes(verify, servers, client):
    schedule = "memory-limit@insert:1,session-lost-after-commit@insert:1,late-request@insert:2"
    assert finding(verify(f"{servers.both} --schedule {schedule}", client + SAFE, TABLE)) == PASSED


@pytest.mark.real
@each_protocol
@pytest.mark.parametrize("deployment", ["one", "both"])
def test_a_safe_loader_passes_the_whole_plan(verify, servers, client, deployment):
    program = f"{client}{SAFE}; run('SELECT id FROM events')"
    assert finding(verify(f"{getattr(servers, deployment)} --delay 0.3 --restart", program, TABLE)) == PASSED


@pytest.mark.real
@each_protocol
def test_chsim_up_serves_as_the_server(verify, client, tmp_path):
    chsim = Chsim(tmp_path / "cluster")
    try:
        chsim.run("up", "--replicas", "2")
        with Deployment([member["http"] for member in chsim.records("status") if member["http"]]) as cluster:
            assert finding(verify(f"{cluster.both} --faults lost-response", client + SAFE, TABLE)) == PASSED
            assert finding(verify(f"{cluster.both} --faults lost-request", client + IGNORING, TABLE))[0] == "lost"
    finally:
        chsim.run("down")


@pytest.mark.parametrize(("sync", "expected"), [("", ("lost", "stale-read")), ("SYSTEM SYNC REPLICA stage", PASSED)])
def test_a_copy_after_a_failover_needs_a_sync(verify, real, sync, expected):
    program = f"{HTTP}put('stage', 1); put('stage', 2); run({sync or 'SELECT 1'!r}); run({COPY})"
    assert finding(verify(f"{real.both} --schedule lost-request@statement:3", program, STAGING)) == expected


@pytest.mark.parametrize(("table", "expected"), [("events", ("lost", "stale-read")), ("stage", PASSED)])
def test_a_poll_waits_only_for_its_table(verify, real, table, expected):
    program = f"""
put('stage', 1)
os.environ["CLICKHOUSE_URL"] = os.environ["CLICKHOUSE_URLS"].split(",")[1]
for _ in 1, 2: run("SELECT queue_size FROM system.replicas WHERE table = '{table}'")
run({COPY})
"""
    assert finding(verify(f"{real.both} --faults lag", HTTP + program, STAGING)) == expected


@pytest.mark.parametrize(("between", "addresses"), [("SELECT 1", 2), ("SYSTEM SYNC REPLICA stage", 0)])
def test_only_lag_that_servers_can_repeat_has_a_command(verify, between, addresses):
    program = f"put('stage', 1, 2); run('ALTER TABLE stage DELETE WHERE id = 1'); run({between!r}); run({COPY})"
    (run,) = failures(verify("--faults lag", HTTP + program, STAGING))
    assert run["confirm"].count("--against") == addresses


UNMET_QUORUM = """
try: once("INSERT INTO events (id) VALUES (1)", insert_quorum=2)
except OSError:
    if run('SELECT count() FROM events') == ['0']:
        run("INSERT INTO events (id) VALUES (1)", deduplicate_insert='disable')
"""
SLOW_COPY = f"""
put('stage', 1, 2)
try: once({COPY})
except OSError: run('TRUNCATE stage'); put('events', 1, 2, deduplicate_insert='disable')
run('TRUNCATE stage')
"""
TWO_PARTITIONS = """
try: once("INSERT INTO events (id) VALUES (1), (2)")
except OSError: pass
"""


@pytest.mark.parametrize(
    ("options", "program", "verdict"),
    [
        ("--faults quorum-timeout", UNMET_QUORUM, "duplicated"),
        ("--faults proxy-504-late --statement 2", SLOW_COPY, "duplicated"),
        ("--faults overtaken-request --statement 2", SLOW_COPY, "duplicated"),
        ("--faults session-lost-after-commit", TWO_PARTITIONS, "lost"),
    ],
)
def test_a_fault_between_the_steps_of_an_insert_cannot_be_confirmed(verify, options, program, verdict):
    schema = STAGING.replace("ORDER BY id", "PARTITION BY id ORDER BY id")
    runs = failures(verify(f"{options} --replicas 2", HTTP + program, schema))
    assert {(run["verdict"], run["confirm"]) for run in runs} == {(verdict, "")}


def test_a_quorum_that_is_always_reached_is_a_gap(verify, reference):
    result = verify(f"{reference.both} --faults quorum-timeout", HTTP + UNMET_QUORUM, STAGING)
    assert finding(result) == ("inconclusive", "needs-model")
    assert "Insert 1 can fail before it has its quorum" in result.stdout


def test_an_insert_into_two_partitions_is_a_gap_unless_other_faults_are_selected(verify, reference):
    schema, program = STAGING.replace("ORDER BY id", "PARTITION BY id ORDER BY id"), HTTP + "put('events', 1, 2)"
    result = verify(f"{reference.both} --faults session-lost-after-commit", program, schema)
    assert finding(result) == ("inconclusive", "needs-model")
    assert finding(verify(f"{reference.both} --faults lost-request", program, schema)) == PASSED


def test_a_copy_that_relies_on_its_token_is_a_gap(verify, reference):
    program = f"{HTTP}put('stage', 1); put('stage', 2); run({COPY}, insert_deduplication_token='load')"
    result = verify(f"{reference.both} --routing sticky --statement 1 --delay 0.1", program, STAGING)
    assert finding(result) == ("inconclusive", "needs-model")
    assert "Insert 3 copies a table" in result.stdout


@pytest.mark.parametrize(("sync", "expected"), [(0, ("duplicated", "unfinished-mutation")), (1, PASSED)])
def test_a_mutation_lags_on_one_server(verify, current, sync, expected):
    program = f"put('stage', 1, 2); run('ALTER TABLE stage DELETE WHERE id = 1', mutations_sync={sync}); run({COPY})"
    schema = STAGING.replace("Replicated", "")
    assert finding(verify(f"{current.one} --faults lag", HTTP + program, schema)) == expected


@each_protocol
def test_a_late_request_is_executed_after_the_check(verify, real, client):
    program = IGNORING.replace("pass", "run('SELECT id FROM events') or put('events', 1, 2)")
    result = verify(f"{real.one} --faults late-request", client + program, PLAIN)
    assert finding(result) == ("duplicated", "still-running")


def test_a_late_rename_is_executed_after_its_retry_and_cleaned_up(verify, servers):
    """The retry and the DROP release the name `old`, which the late request then takes again."""
    program = """
put('events', 1)
try: once('RENAME TABLE events TO old')
except Exception: run('RENAME TABLE events TO old, stage TO events'); run('DROP TABLE old')
else: run('RENAME TABLE stage TO events'); run('DROP TABLE old')
"""
    schema = PLAIN + PLAIN.replace("events", "stage") + "INSERT INTO stage VALUES (2, 'n2')"
    result = verify(f"{servers.one} --faults late-request --statement 2 --restart", HTTP + program, schema)
    assert finding(result) == ("lost", "still-running")


def test_a_late_drop_spares_a_table_that_another_client_has_created_meanwhile(verify, current):
    program = f"""
put('events', 1); run('CREATE TABLE t (x UInt8) ENGINE = Memory')
try: once('DROP TABLE t')
except Exception:
    run('DROP TABLE IF EXISTS t')
    urlopen({current.urls[0].partition("?")[0]!r}, b'CREATE TABLE own.t (x UInt8) ENGINE = Memory')
"""
    options = f"{current.one} {UNWATCHED} --database own --faults late-request --statement 3"
    result = verify(options, HTTP + program, PLAIN)
    left = current.sql("SELECT name FROM system.tables WHERE database = 'own'")
    current.sql("DROP DATABASE IF EXISTS own")
    assert left == ["t"]
    assert finding(result) == ("inconclusive", "refused-statement")


def test_killing_a_late_request_makes_the_check_safe(verify, real):
    program = """
try: put('events', 1, 2, send=once, query_id='load')
except Exception:
    run("KILL QUERY WHERE query_id = 'load' SYNC")
    run('SELECT id FROM events') or put('events', 1, 2)
"""
    assert finding(verify(f"{real.one} --database own --faults late-request", HTTP + program, PLAIN)) == PASSED


@pytest.mark.parametrize(
    ("protocol", "rows"),
    [("http", "urlopen(os.environ['CLICKHOUSE_URL'], QUERY.encode())"), ("native", "client.execute_iter(QUERY)")],
)
def test_a_result_breaks_off(verify, real, protocol, rows):
    program = f"""
QUERY, count = 'SELECT number FROM numbers(4)', 0
try:
    for row in {rows}: count += 1
except Exception: pass
put('events', *range(count))
"""
    result = verify(f"{real.one} --faults lost-result", CLIENTS[protocol] + program, PLAIN)
    assert finding(result) == ("lost", "partial-result")
    assert 0 < failures(result)[0]["differences"][0]["found"] < 4


def test_an_error_under_status_200(verify, real):
    program = HTTP + "put('events', 1, send_progress_in_http_headers=1)"
    assert finding(verify(f"{real.one} --faults error-under-200", program, PLAIN)) == ("lost", "error-under-200")


@each_protocol
def test_an_insert_that_nothing_waits_for_is_lost(verify, current, client):
    program = client + "put('events', 1, wait_for_async_insert=0)"
    assert finding(verify(f"{current.one} --faults too-many-parts", program, TABLE)) == ("lost", "unconfirmed-insert")


def test_a_buffer_table_defeats_deduplication(verify, real):
    result = verify(f"{real.one} --faults lost-response", HTTP + "put('buffer', 1, 2)", BUFFER)
    assert finding(result) == ("duplicated", "deduplication-off")
    assert "a table that deduplicates, not into Buffer" in failures(result)[0]["cause"]["remedy"]


@pytest.mark.parametrize(("schema", "expected"), [(TABLE, PASSED), (PLAIN, ("duplicated", "deduplication-off"))])
def test_rows_from_url(verify, real, tmp_path, schema, expected):
    (tmp_path / "rows.csv").write_text("1,a\n2,b\n")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as files:
        threading.Thread(target=files.serve_forever, args=[0.01], daemon=True).start()
        source = f"url('http://127.0.0.1:{files.server_port}/rows.csv', CSV, 'id UInt64, name String')"
        options = f"{real.one} --database own --faults lost-response --expect events={tmp_path}/rows.csv"
        result = verify(options, f'{HTTP}run("INSERT INTO events SELECT * FROM {source}")', schema)
        files.shutdown()
    assert finding(result) == expected


@pytest.mark.parametrize(
    ("deployment", "program", "cause"),
    [
        ("real", "put('events', 1); put('events', 1)", "equal-batches"),
        ("real", "put('events', 1, 2); put('events', 1, 4)", "equal-batches"),
        ("current", "for n in 1, 3: put('events', n, insert_deduplication_token='t')", "reused-token"),
        (
            "current",
            "for _ in 1, 2: run('DELETE FROM events WHERE 1'); put('events', 1, insert_deduplication_token='t')",
            "deleted-before-retry",
        ),
    ],
)
def test_deduplication_loses_rows_without_a_fault(verify, request, deployment, program, cause):
    options = f"{request.getfixturevalue(deployment).one} --faults lost-request"
    assert finding(verify(options, HTTP + program, f"{TABLE} PARTITION BY id % 2")) == ("lost", cause)


OVERLAPPING = """
from concurrent.futures import ThreadPoolExecutor
sql = "INSERT INTO events SELECT sleep(0.2), 'a' WHERE {} ORDER BY {}"
list(ThreadPoolExecutor().map(lambda n: run(sql.format(n, ORDER)), (1, 2)))
"""


@pytest.mark.parametrize(
    ("deployment", "schema", "program"),
    [
        pytest.param("real", BUFFER, "for _ in 1, 2: put('buffer', 1); run('OPTIMIZE TABLE buffer')", id="flush"),
        pytest.param("real", TABLE, f"ORDER = 1{OVERLAPPING}", id="overlap"),
        pytest.param("current", TABLE, f"ORDER = 'ALL'{OVERLAPPING}", id="overlap-current"),
    ],
)
def test_a_run_without_deduplication_finds_losses_that_no_insert_shows(verify, request, deployment, schema, program):
    options = f"{request.getfixturevalue(deployment).both} --database own --faults lost-request"
    result = verify(options, HTTP + program, schema.replace("default", "own"))
    assert finding(result) == ("lost", "equal-batches")
    assert [(found["expected"], found["found"]) for found in failures(result)[0]["differences"]] == [(2, 1)]


def test_a_deliberate_repetition_is_no_loss(verify, current):
    program = HTTP + "for _ in 1, 2: put('events', 1, insert_deduplication_token='t')"
    assert finding(verify(f"{current.one} --schedule lost-response@insert:1", program, TABLE)) == PASSED


def test_a_select_that_each_replica_runs_duplicates_rows(verify, current):
    create = "CREATE TABLE t ON CLUSTER default ENGINE = ReplicatedMergeTree PARTITION BY x ORDER BY x"
    program = f"sql('{create} AS SELECT rand() + sleep(0.3) x SETTINGS distributed_ddl_task_timeout = 0')"
    assert finding(verify(current.both, program, "")) == ("duplicated", "select-on-each-replica")


def test_a_select_that_the_replicas_deduplicate_is_stored_once(real):
    engine = "ReplicatedMergeTree('/once', '{replica}') PARTITION BY x ORDER BY x"
    with started(real.urls) as run:
        run.proxy.query(f"CREATE TABLE t ON CLUSTER default ENGINE = {engine} AS SELECT number % 4 x FROM numbers(8)")
        assert judge_rows(run.finish()).passed


def test_the_first_create_is_failed_over(verify, real):
    create = "CREATE TABLE t ON CLUSTER default (x UInt8) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY x"
    program = f"try: sql({create!r})\nexcept OSError: sql('SELECT 1')\nelse: sql('INSERT INTO t VALUES (1)')"
    (run,) = failures(verify(f"{real.both} --schedule lost-response@statement:1", program, ""))
    assert [statement["replica"] for statement in run["statements"]] == ["r1", "r2"]


@pytest.mark.parametrize(
    ("version", "schema", "settings", "is_gap"),
    [
        ((25, 8), TABLE, "", True),
        ((25, 8), TABLE, "async_insert_deduplicate=1", False),
        (
            (25, 8),
            f"{PLAIN[:-1]} SETTINGS non_replicated_deduplication_window = 9",
            "async_insert_deduplicate=1",
            True,
        ),
        ((25, 8), events("ReplacingMergeTree"), "", False),
        ((25, 8), events("ReplacingMergeTree"), "insert_deduplication_token='a'", True),
        ((26, 1), TABLE, "", False),
    ],
    ids=["default", "own-id", "non-replicated", "replacing", "token", "later-release"],
)
def test_relying_on_the_id_of_a_flush_is_a_gap(verify, current, monkeypatch, version, schema, settings, is_gap):
    def log_in(server, original=Server.log_in):
        original(server)
        server.version = version
        del server.settings["deduplicate_insert"]

    monkeypatch.setattr(Server, "log_in", log_in)
    program = f"{HTTP}put('events', 1, async_insert=1, {settings})"
    result = verify(f"{current.one} --schedule lost-response@insert:1", program, schema)
    assert finding(result) == (("inconclusive", "shared-flush") if is_gap else PASSED)


def test_a_direct_connection_is_a_gap(verify, real):
    program = f"{HTTP}put('events', 1); urlopen({real.servers[0].url!r}, b'INSERT INTO events (id) VALUES (2)')"
    options = f"{real.one} --faults lost-request"
    assert verify(options, program, PLAIN).exit_code == 2
    assert finding(verify(f"{options} {UNWATCHED}", program, PLAIN)) == ("inconclusive", "outside-proxy")


def test_a_write_to_a_file_is_a_gap(verify, real):
    schema = f"{PLAIN}; CREATE TABLE export AS events ENGINE = File(TSV)"
    result = verify(f"{real.one} --faults lost-request", f"{HTTP}put('events', 1); put('export', 1)", schema)
    assert finding(result) == ("inconclusive", "outside-proxy")


def test_an_ignored_refusal_is_a_gap(verify, real):
    program = f"{HTTP}{SAFE}\ntry: once('SYSTEM STOP MERGES')\nexcept Exception: pass"
    assert finding(verify(real.one, program, PLAIN)) == ("inconclusive", "refused-statement")


def test_the_python_api_reports_what_was_not_available(real, tmp_path, capsys):
    (schema := tmp_path / "schema.sql").write_text(
        events("SummingMergeTree", "name String, n Decimal(9, 2) DEFAULT 1")
    )
    (tmp_path / "rows.csv").write_text("id,n\n1,1\n")
    options = {"expect": {"events": tmp_path / "rows.csv"}, "assertions": "SELECT count() = 1 FROM events"}
    command = [sys.executable, "-c", f"{PRELUDE}{HTTP}put('events', 1)"]
    report = testing.verify(command, schema, against=real.urls[0], faults="lost-response", **options)
    assert report.passed
    absent = {cells.fault for cells in report.coverage if cells.gap == "not-available"}
    kills = {"kill-before-commit", "kill-after-commit", "kill-after-statement"}
    assert absent == {"lag", "timeout-exceeded-in-commit", "cancelled-in-commit", *kills}
    assert capsys.readouterr().out.endswith("Not available with --against, and not checked: 6 cells.\n")


def test_a_false_assertion_shows_the_values_that_it_saw(servers, tmp_path):
    (schema := tmp_path / "schema.sql").write_text(PLAIN)
    command = [sys.executable, "-c", f"{PRELUDE}{HTTP}put('events', 4, 5)"]
    report = testing.verify(command, schema, against=servers.urls[0], assertions="SELECT sum(id) = 600 FROM events")
    assert report.runs[0].cause.explanation.endswith("(`sum(id)` is 9).")


def test_a_finding_on_the_model_is_confirmed_with_its_command(verify, real):
    found = verify("--replicas 2 --faults lost-request,kill-before-commit", HTTP + IGNORING, TABLE)
    commands = {run["fault"]: run["confirm"] for run in failures(found)}
    assert commands["kill-before-commit"] == ""
    words = shlex.split(commands["lost-request"].replace("http://localhost:8123", real.urls[0]))
    confirmed = CliRunner().invoke(main, ["verify", "--format", "json", *words[2:]])
    assert finding(confirmed) == finding(found) == ("lost", "ignored-error")
    assert json.loads(confirmed.stdout)["against"] == [real.servers[0].url]


@pytest.mark.parametrize(("schema", "sql"), [(BUFFER, "SELECT * FROM buffer"), (TABLE, "SELECT * FROM file('x')")])
def test_a_feature_that_the_model_refuses_suggests_a_server(verify, schema, sql):
    assert "on a real server with --against" in verify("", f"sql({sql!r})", schema).output


@pytest.mark.parametrize(("skipped", "expected"), [("none", PASSED), ("Code: 473", ("lost", "ignored-error"))])
def test_the_default_plan_probes_each_error_through_the_proxy(verify, no_clock_tick, real, skipped, expected):
    program = f"""
from urllib.error import HTTPError
while True:
    try:
        put("events", 1, send=once)
        break
    except OSError as error:
        if isinstance(error, HTTPError) and {skipped!r} in error.read().decode(): break
"""
    schema = "CREATE TABLE events (id UInt64, name String) ENGINE = ReplicatedMergeTree('/alike', 'r') ORDER BY id"
    result = verify(f"{real.one} --delay 0.01 --fail-fast", HTTP + program, schema)
    alike = {cells["fault"]: cells["alike"] for cells in json.loads(result.stdout)["coverage"]}
    assert finding(result) == expected
    assert alike["proxy-504-after"] == ("lost-response" if expected == PASSED else "")


@pytest.mark.parametrize(("waits", "expected"), [(0, ("lost", "unconfirmed-insert")), (1, PASSED)])
def test_a_current_release_queues_the_rows_of_a_select(verify, reference, waits, expected):
    program = HTTP + f"run(\"INSERT INTO events SELECT 1, 'a'\", wait_for_async_insert={waits})"
    assert finding(verify(f"{reference.one} --faults too-many-parts", program, PLAIN)) == expected


@pytest.mark.parametrize(("ignores", "expected"), [(0, PASSED), (1, ("inconclusive", "outside-proxy"))])
def test_ignored_errors_of_views_are_a_gap(verify, reference, ignores, expected):
    schema = PLAIN + "CREATE MATERIALIZED VIEW v ENGINE = MergeTree ORDER BY id AS SELECT id FROM events"
    program = HTTP + f"put('events', 1, materialized_views_ignore_errors={ignores})"
    assert finding(verify(f"{reference.one} --faults lost-request", program, schema)) == expected
