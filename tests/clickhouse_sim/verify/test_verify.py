"""`chsim verify` gives each kind of program its verdict and cause."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from xml.etree import ElementTree

import psutil
import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.verify.backends.model import backend
from tests.clickhouse_sim.verify.programs import EXAMPLES, NATIVE, PASSED, TABLE, events, finding

pytestmark = pytest.mark.slow

TOTALS = (
    "CREATE MATERIALIZED VIEW totals ENGINE = ReplicatedSummingMergeTree ORDER BY k AS SELECT 1 AS k, id FROM events"
)
CHECKS_FIRST = "while insert(EVENTS) and sql('SELECT count() FROM events') == '0': pass"
INSERTS_AFTER_ITS_PARENT = """
retry(BATCHES[0])
parent = os.getpid()
if not os.fork():
    while os.getppid() == parent: time.sleep(0.01)
    insert(BATCHES[1])
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("fresh_timestamp", ("duplicated", "changed-value")),
        ("rebuilt_batch", ("duplicated", "rebuilt-batch")),
        ("reused_token", ("lost", "reused-token")),
        ("unknown_status", ("lost", "unknown-status")),
    ],
)
def test_example_and_its_fix(verify, name, expected):
    options = "--key events=id --faults lost-response,session-lost-before-commit --position 2"
    assert finding(verify(options, [sys.executable, EXAMPLES / f"{name}.py"])) == expected
    assert finding(verify(options, [sys.executable, EXAMPLES / f"{name}_fixed.py"])) == PASSED


def test_example_through_the_log(verify):
    options = "--faults kill-program-before-insert,kill-program-after-insert --position 2"
    assert finding(verify(options, [sys.executable, EXAMPLES / "through_the_log.py"])) == PASSED


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
def test_example_in_node(verify):
    assert finding(verify("--faults kill-after-commit --position 2", ["node", EXAMPLES / "loader.mjs"])) == PASSED


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("fault", "program", "expected"),
    [
        ("lost-response", "while insert(EVENTS): EVENTS.reverse()", ("duplicated", "changed-order")),
        (
            "lost-response",
            "while insert(EVENTS, insert_deduplication_token=uuid.uuid4()): pass",
            ("duplicated", "changed-token"),
        ),
        ("session-lost-before-commit", "insert(EVENTS)", ("lost", "unknown-status")),
        ("late-retry", "retry(EVENTS)", ("duplicated", "window-passed")),
        ("lost-disk", "retry(EVENTS)", ("lost", "single-copy")),
        ("kill-program-before-insert,kill-program-after-insert", "retry(EVENTS)", PASSED),
    ],
)
def test_native_loader(verify, fault, program, expected):
    assert finding(verify(f"--faults {fault}", NATIVE + program)) == expected


@pytest.mark.sample(1)
@pytest.mark.parametrize("client", ["", NATIVE], ids=["http", "native"])
def test_every_default_fault_fires_and_a_plain_retry_survives_it(verify, client):
    schema = TABLE.replace("ORDER", "PARTITION BY id % 2 ORDER") + TOTALS
    program = "retry(EVENTS[:4]); retry(EVENTS[4:], insert_quorum=2, insert_quorum_parallel=0, async_insert=0)\n"
    program += "common.sql('SYSTEM SYNC REPLICA ON CLUSTER default events')"
    result = verify("--delay 0.05 --exhaustive --clickhouse-version current", client + program, schema)
    assert finding(result) == PASSED
    fired = {run["fault"] for run in json.loads(result.stdout)["runs"]} - {"", "several faults"}
    assert len(fired) == (56 if client else 60)


@pytest.mark.parametrize(
    ("options", "program", "verdict", "cause"),
    [
        ("too-many-parts", "insert(EVENTS)", "lost", "ignored-error"),
        ("kill-before-async-flush,read-only", "retry(EVENTS, wait_for_async_insert=0)", "lost", "unconfirmed-insert"),
        (
            "kill-program-before-insert",
            "os.chdir(os.environ['CHSIM_STATE_DIR']); os.listdir() or os.mkdir('done') or retry(EVENTS)",
            "lost",
            "early-checkpoint",
        ),
        ("read-only", "sys.exit(insert(EVENTS))", "gave up", "gave-up"),
        ("quorum-timeout", "retry(EVENTS)", "inconclusive", "not-fired"),
        ("read-only", "pass", "inconclusive", "no-inserts"),
        ("read-only", "retry(EVENTS); sql('TRUNCATE events')", "inconclusive", "no-rows"),
        ("read-only", "sys.exit(4)", "inconclusive", "program-failed"),
        ("read-only", "insert([{'id': 'x'}]); retry(EVENTS)", "inconclusive", "failed-insert"),
        ("read-only", INSERTS_AFTER_ITS_PARENT, "lost", "ignored-error"),
        ("read-only --timeout 0.5", "os.fork() or time.sleep(600)", "inconclusive", "timeout"),
        ("read-only --timeout 0.1", "time.sleep(600)", "inconclusive", "timeout"),
        ("read-only", "retry([{'loaded_at': int(time.time())}])", "inconclusive", "not-repeatable"),
        ("session-lost-before-commit --replicas 1", CHECKS_FIRST, "lost", "uncertain-part"),
    ],
    ids=lambda value: value[:20],
)
def test_verdict(verify, options, program, verdict, cause):
    assert finding(verify(f"--faults {options}", program)) == (verdict, cause)


def test_a_key_does_not_hide_doubled_totals_in_a_view(verify):
    options = "--faults lost-response --clickhouse-version 25.8 --key totals=k"
    result = verify(options, "retry(EVENTS)", TABLE + TOTALS)
    assert finding(result) == ("duplicated", "deduplication-off")
    (difference,) = json.loads(result.stdout)["runs"][-1]["differences"]
    assert (difference["table"], difference["extra_sample"]) == ("default.totals", ["1\t42"])


def test_the_remedy_for_a_view_behind_asynchronous_inserts_works_on_an_earlier_release(verify):
    options = "--faults lost-response --clickhouse-version 25.8 --key totals=k --replicas 1"
    result = verify(options, "retry(EVENTS, async_insert=1, async_insert_deduplicate=1)", TABLE + TOTALS)
    assert "with async_insert = 0 and deduplicate_blocks_in_dependent_materialized_views = 1" in result.stdout
    fixed = "retry(EVENTS, async_insert=0, deduplicate_blocks_in_dependent_materialized_views=1)"
    assert finding(verify(options, fixed, TABLE + TOTALS)) == PASSED


def test_final_absorbs_duplicates_in_a_table_that_the_program_creates_on_one_server(verify):
    program = "sql('CREATE TABLE events (id UInt64) ENGINE = ReplacingMergeTree ORDER BY id'); retry(EVENTS)"
    assert finding(verify("--faults kill-after-commit", program, schema="")) == PASSED


REPLACING = events("ReplacingMergeTree", "name String, attempt UInt8, at DateTime64(6) DEFAULT now64(6)")
COLLAPSING = events("CollapsingMergeTree(sign)", "name String, attempt UInt8, sign Int8 DEFAULT 1")
VERSIONED = events("VersionedCollapsingMergeTree(sign, v)", "v UInt8, sign Int8 DEFAULT 1")
RANDOM_SUM = events("SummingMergeTree", "ms UInt64 DEFAULT rand()")
COUNTED_SUM = events("SummingMergeTree", "ms UInt64 DEFAULT rand(), n UInt64 DEFAULT 1")
RANDOM_MAX = events("AggregatingMergeTree", "ms SimpleAggregateFunction(max, UInt64) DEFAULT rand()")
EXPIRED = events("MergeTree", "day Date DEFAULT '2001-01-01'") + " TTL day + INTERVAL 1 DAY"
OLD_AND_NEW = "old, new = {'id': 1, 'name': 'new'}, {'id': 1, 'name': 'paid'}\n"
OPTIMIZES = "\nsql('SYSTEM SYNC REPLICA events'); sql('OPTIMIZE TABLE events FINAL')"
UPDATES = "insert([old]); insert([new])"
REORDERS = "failed = insert([old]); retry([new]); failed and retry([old | {'attempt': 1}])"
COUNTS_ATTEMPTS = "insert([old]) and retry([old | {'attempt': 1}])"
NEW_TOKENS = "while insert(EVENTS, insert_deduplication_token=uuid.uuid4()): pass"
CANCELS = "retry([old]); EVENTS = [old | {'sign': -1}, new]\n"
SPLITS = "insert([old, new]) and (retry([old]), retry([new], insert_deduplication_token=1))"
DOUBLED = ("duplicated", "changed-token")
MERGING_CASES = {
    "lost update": (REPLACING, "lost-request", UPDATES, ("lost", "ignored-error")),
    "lost update, optimized": (REPLACING, "lost-request", UPDATES + OPTIMIZES, ("lost", "ignored-error")),
    "reordered update": (REPLACING, "lost-request", REORDERS + OPTIMIZES, ("wrong rows", "changed-rows")),
    "absorbed attempt": (REPLACING, "lost-request,lost-response", COUNTS_ATTEMPTS, PASSED),
    "doubled sign": (COLLAPSING, "lost-response", NEW_TOKENS, DOUBLED),
    "doubled versioned sign": (VERSIONED, "lost-response", NEW_TOKENS, DOUBLED),
    "doubled cancellation": (COLLAPSING, "lost-response", CANCELS + NEW_TOKENS, DOUBLED),
    "retried cancellation": (COLLAPSING, "lost-response", CANCELS + "retry(EVENTS)", PASSED),
    "collapsing attempt": (COLLAPSING, "lost-request", COUNTS_ATTEMPTS, PASSED),
    "doubled random sum": (RANDOM_SUM, "lost-response", NEW_TOKENS, ("inconclusive", "unchecked-total")),
    "retried random sum": (RANDOM_SUM, "lost-response", "retry(EVENTS, insert_deduplication_token=1)", PASSED),
    "split counted sum": (COUNTED_SUM, "lost-request", SPLITS, PASSED),
    "absorbed maximum": (RANDOM_MAX, "lost-response", NEW_TOKENS, PASSED),
    "doubled expired rows": (EXPIRED, "lost-response", NEW_TOKENS + OPTIMIZES, DOUBLED),
    "retried expired rows": (EXPIRED, "lost-response", "retry(EVENTS)", PASSED),
}


@pytest.mark.parametrize(("schema", "faults", "program", "expected"), MERGING_CASES.values(), ids=MERGING_CASES)
def test_merging_engines_and_ttl(verify, schema, faults, program, expected):
    assert finding(verify(f"--key events=id --faults {faults}", OLD_AND_NEW + program, schema)) == expected


@pytest.mark.parametrize(
    ("version", "schema", "settings"),
    [
        ("24.8", events("MergeTree", "at DateTime MATERIALIZED now()"), ""),
        (
            "current",
            events("MergeTree", "at DateTime DEFAULT now()") + " PARTITION BY at",
            "insert_deduplication_token=1",
        ),
    ],
    ids=["block id", "partition"],
)
def test_a_retry_meets_a_new_value_of_a_timestamp_that_the_server_computes(verify, version, schema, settings):
    options = f"--key events=id --faults lost-response --clickhouse-version {version}"
    assert finding(verify(options, f"retry(EVENTS, {settings})", schema)) == ("duplicated", "id-not-found")


COPIES = "if insert(EVENTS): retry(EVENTS); sql('INSERT INTO copy SELECT * FROM events')"
PLAIN = events("MergeTree")
CAUSES = {
    "mutation": (
        PLAIN,
        "while insert(EVENTS): sql('ALTER TABLE events DELETE WHERE 1')",
        "deleted-before-retry",
        "after every DELETE",
    ),
    "lightweight delete": (
        PLAIN,
        "while insert(EVENTS): sql('DELETE FROM events WHERE 1')",
        "deleted-before-retry",
        "after every DELETE",
    ),
    "separate paths": (
        events("MergeTree('/{replica}', 'a')"),
        "retry(EVENTS)",
        "replicas-differ",
        "same ZooKeeper path",
    ),
    "memory": (
        "CREATE TABLE events (id UInt64) ENGINE = Memory",
        "retry(EVENTS)",
        "deduplication-off",
        "the engine MergeTree with non_replicated_deduplication_window",
    ),
}


@pytest.mark.parametrize(("schema", "program", "kind", "remedy"), CAUSES.values(), ids=CAUSES)
def test_cause_and_remedy(verify, schema, program, kind, remedy):
    cause = json.loads(verify("--faults lost-response", program, schema).stdout)["runs"][-1]["cause"]
    assert cause["kind"] == kind
    assert remedy in cause["remedy"]


@pytest.mark.parametrize("setting", [0, 1])
def test_an_overridden_insert_deduplicate_is_named(verify, setting):
    result = verify("--faults read-only", f"for _ in range(2): retry(EVENTS, insert_deduplicate={setting})")
    assert finding(result) == ("lost", "equal-batches")
    explanation = json.loads(result.stdout)["runs"][-1]["cause"]["explanation"]
    assert ("insert_deduplicate = 0 is overridden by deduplicate_insert = enable" in explanation) == (setting == 0)


def test_tables_that_could_not_be_read_are_not_called_empty(verify, monkeypatch):
    finish = backend.ModelBackend.finish

    def impatient_finish(*arguments):
        with monkeypatch.context() as patch:  # the schema needs the usual time
            patch.setattr(backend, "_SETTLE_SECONDS", 0.1)
            return finish(*arguments)

    monkeypatch.setattr(backend.ModelBackend, "finish", impatient_finish)
    program = "retry(EVENTS); sql('SYSTEM STOP MERGES events'); sql('ALTER TABLE events DELETE WHERE id = 1')"
    lines = verify("--faults read-only --format pretty", program).stdout.splitlines()
    assert lines[0].endswith("Without faults: 3 statements, 1 insert.")
    assert any("SYSTEM STOP" in line and "system.mutations" in line for line in lines)


def test_columns_that_differ_in_every_run_are_left_out_in_every_table(verify):
    table = events("MergeTree", "random UInt64 DEFAULT rand64()")
    program = "retry(EVENTS); common.sql('INSERT INTO copy (id) VALUES (1)')"
    result = verify("--faults lost-request", program, f"{table}; {table.replace('events', 'copy')}")
    assert finding(result) == PASSED
    (note,) = json.loads(result.stdout)["notes"]
    assert "`random` of default.copy, default.events" in note


def test_one_shard_is_an_assumption(verify):
    schema = PLAIN.replace("events", "local") + "; CREATE TABLE events AS local "
    schema += "ENGINE = Distributed(default, default, local, rand())"
    report = json.loads(verify("--faults lost-response", "retry(EVENTS)", schema).stdout)
    assert report["rows"] == {"default.local": 6}
    assert report["assumed"][0].endswith("3 servers in 1 shard; no live writer")


def test_a_retry_is_not_blamed_for_rows_in_another_table(verify):
    schema = f"{PLAIN}; {PLAIN.replace('events', 'copy')}"
    assert finding(verify("--faults lost-request", COPIES, schema)) == ("duplicated", "unexplained")


def test_a_merging_table_keeps_its_parts_beyond_the_limit(verify):
    program = "for n in range(12): assert not insert([{'id': n}], async_insert=0) or not insert([{'id': n}])\n"
    program += "assert sql('SELECT count() FROM system.parts WHERE active') == '12'"
    schema = COLLAPSING + " SETTINGS parts_to_throw_insert = 5"
    assert finding(verify("--replicas 1 --faults lost-request --position 1", program, schema)) == PASSED


def test_reports_keep_markup_as_text_and_repeat_the_run(verify, tmp_path):
    options = f"--faults lost-request --html {tmp_path}/r.html --junit {tmp_path}/r.xml"
    report = json.loads(verify(options, r"retry(EVENTS); insert([{'name': '<img>\x1b'}])").stdout)
    page = (tmp_path / "r.html").read_text()
    assert "&lt;img&gt;" in page
    assert "<img>" not in page
    (failure,) = ElementTree.parse(tmp_path / "r.xml").findall(".//failure")
    assert "name=<img>" in failure.text
    again = CliRunner().invoke(main, shlex.split(report["runs"][-1]["repeat"])[1:], color=True)
    assert "LOST: lost-request at insert 2" in again.stdout
    assert "\x1b" not in again.stdout


@pytest.mark.parametrize(
    ("options", "program", "schema", "message"),
    [
        ("--faults lost-respons", "", TABLE, "Did you mean 'lost-response'"),
        ("--key id", "", TABLE, "TABLE=COLUMN"),
        ("--key events=idd", "retry(EVENTS)", TABLE, "Did you mean 'id'"),
        ("--position 2", "retry(EVENTS)", TABLE, "makes 1 insert"),
        ("", ["no-such-program"], TABLE, "Cannot run no-such-program"),
        ("", "", "CREATE TABLE", "SYNTAX_ERROR"),
    ],
    ids=lambda value: str(value)[:12],
)
def test_usage_errors(verify, options, program, schema, message):
    result = verify(options, program, schema)
    assert (result.exit_code, result.stdout) == (2, "")
    assert message in result.stderr


@pytest.mark.sample(2)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("repeated", [False, True])
def test_an_interrupt_leaves_no_process(number, repeated):
    command = [sys.executable, "-m", "clickhouse_sim", "verify", "--", "sh", "-c", "sleep 600 & wait"]
    with psutil.Popen(
        command, stderr=subprocess.PIPE, preexec_fn=lambda: signal.signal(number, signal.SIG_DFL)
    ) as run:
        while len(started := run.children(recursive=True)) < 4:  # the SQL engine, the watchdog, sh and sleep
            time.sleep(0.05)
        run.send_signal(number)
        for _ in range(50 * repeated):
            time.sleep(0.002)  # spreads the signals over the cleanup
            os.kill(run.pid, number)
        assert (run.communicate()[1], run.returncode) == (b"", 130)
    assert all(each.status() == psutil.STATUS_ZOMBIE for each in psutil.wait_procs(started, 2)[1])
