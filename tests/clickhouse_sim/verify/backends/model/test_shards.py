"""Sharded tables: each cause of wrong rows, and its remedy."""

import json
import sys

import pytest

from clickhouse_sim import testing
from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.judge.deduplication import OWN_TOKEN
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, PIPELINE, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

SHARDS = "--shards 2 --replicas 1"
REPLICATED = "ReplicatedMergeTree('/tables/{shard}/local', '{replica}') ORDER BY id"
REPLACING = REPLICATED.replace("Merge", "ReplacingMerge")
LOAD = "retry(EVENTS[:2], async_insert=0{})"
QUEUED, FOREGROUND = LOAD.format(""), LOAD.format(", distributed_foreground_insert=1")
TOKEN = LOAD.format(", insert_deduplication_token='a'")
LOCAL = "retry(EVENTS[:2], table='local', async_insert=0)"
RANDOM = ("duplicated", "random-sharding-key")


def schema(key="id", engine=REPLICATED, settings="", columns="name String"):
    return (
        f"CREATE TABLE local (id UInt64, {columns}) ENGINE = {engine};"
        f"CREATE TABLE events AS local ENGINE = Distributed(default, default, local, {key}) {settings};"
    )


def test_the_example_duplicates_rows_and_its_fix_does_not(verify):
    options, tables = f"{SHARDS} --faults shard-failure --position 2", (EXAMPLES / "sharded.sql").read_text()
    assert finding(verify(options, (EXAMPLES / "random_shard.py").read_text(), tables)) == RANDOM
    fixed = verify(options, (EXAMPLES / "random_shard_fixed.py").read_text(), tables)
    assert finding(fixed) == PASSED
    report = json.loads(fixed.stdout)
    assert (report["rows"], report["shards"]) == ({"default.events_local": 6}, [["r1"], ["r2"]])


@pytest.mark.parametrize(
    ("program", "tables"),
    [
        (TOKEN, schema("rand()")),
        ("retry(EVENTS[:1])", schema("rand()", REPLACING)),
    ],
    ids=["token", "one row"],
)
def test_a_small_insert_does_not_pass_by_luck(verify, program, tables):
    assert finding(verify(f"{SHARDS} --faults lost-response --key events=id", program, tables)) == RANDOM


def test_a_retry_on_another_shard_gets_no_token_from_the_input_after_a_delete(verify):
    program = (
        f"{PIPELINE}run('DELETE FROM local ON CLUSTER default WHERE 1')\n"
        "while insert(EVENTS[:2], async_insert=0, insert_deduplication_token=uuid.uuid4()): pass"
    )
    result = verify(f"{SHARDS} --faults lost-response --position 1", program, schema("rand()"))
    assert finding(result) == RANDOM
    assert "new after every DELETE" in failures(result)[0]["cause"]["remedy"]


def test_a_retry_that_changes_its_sharding_key_is_not_saved_by_a_token(verify):
    program = "name = 'a'\nwhile insert([{'id': 1, 'name': name}], insert_deduplication_token='a'): name += 'aa'"
    options = f"{SHARDS} --faults lost-response --key local=id"
    assert finding(verify(options, program, schema("length(name)"))) == ("duplicated", "changed-sharding-key")
    assert finding(verify(options, program, schema())) == PASSED


def test_one_remedy_is_enough_for_threads_that_give_each_attempt_new_ids(verify):
    program = """
from concurrent.futures import ThreadPoolExecutor
def export(n):
    while insert([dict(id=n, name="line %d" % n, at=n, trace=uuid.uuid4().hex)], {}): pass
list(ThreadPoolExecutor().map(export, (1, 2)))
"""
    options, columns = f"{SHARDS} --faults lost-response", "name String, at UInt64, trace String"
    result = verify(options, program.format("async_insert=1"), schema("cityHash64(trace)", columns=columns))
    cause = failures(result)[0]["cause"]
    assert "sharding key of default.events" in cause["explanation"]
    assert cause["remedy"] == (
        f"Shard default.events by columns of the input, not by `trace`. Insert with async_insert = 0. {OWN_TOKEN}"
    )
    fixed = program.format("async_insert=0, insert_deduplication_token=n")
    assert finding(verify(options, fixed, schema("cityHash64(id)", columns=columns))) == PASSED


def test_a_key_that_is_new_in_each_attempt_does_not_pass_by_luck(verify):
    tables = schema("n", columns="name String, n UInt64 DEFAULT rand64()")
    program = "retry([{'id': n} for n in range(20)], insert_deduplication_token='a', async_insert=0)"
    result = verify(f"{SHARDS} --faults lost-response --key local=id", program, tables)
    assert finding(result) == ("duplicated", "changed-sharding-key")


def test_the_faults_of_a_send_queue_run_by_default_and_lose_nothing(verify):
    faults = {name for name, each in FAULTS.items() if each.is_default and each.needs_shards}
    assert faults == {"shard-failure", "resent-block", "kill-before-distributed-send", "kill-after-distributed-send"}
    result = verify(f"{SHARDS} --faults {','.join(faults)}", QUEUED, schema())
    assert finding(result) == PASSED
    report = json.loads(result.stdout)
    assert faults <= {run["fault"] for run in report["runs"]}


def test_power_loss_takes_queued_rows_unless_they_are_synced(verify):
    options, synced = f"{SHARDS} --faults power-loss-before-distributed-send", "SETTINGS fsync_after_insert = 1"
    assert finding(verify(options, QUEUED, schema(settings=synced))) == ("lost", "queued-rows")
    assert finding(verify(options, QUEUED, schema(settings=f"{synced}, fsync_directories = 1"))) == PASSED


def test_a_lost_disk_takes_queued_rows(verify):
    options, quorum = "--shards 2 --replicas 2 --faults lost-disk", ", insert_quorum='auto'"
    assert finding(verify(options, LOAD.format(quorum), schema())) == ("lost", "queued-rows")
    assert finding(verify(options, LOAD.format(f"{quorum}, distributed_foreground_insert=1"), schema())) == PASSED


def test_a_resent_block_needs_deduplication_on_the_shard(verify):
    options, plain = f"{SHARDS} --faults resent-block", "MergeTree ORDER BY id"
    assert finding(verify(options, QUEUED, schema(engine=plain))) == ("duplicated", "resent-block")
    window = f"{plain} SETTINGS non_replicated_deduplication_window = 10"
    assert finding(verify(options, QUEUED, schema(engine=window))) == PASSED


def test_a_batch_hides_a_retry(verify):
    options, tables = (
        f"{SHARDS} --faults lost-response --routing sticky",
        schema(settings="SETTINGS background_insert_batch = 1"),
    )
    assert finding(verify(options, TOKEN, tables)) == ("duplicated", "batched-retry")
    assert finding(verify(options, FOREGROUND, tables)) == PASSED


@pytest.mark.parametrize(("is_async", "expected"), [(1, ("duplicated", "batched-retry")), (0, PASSED)])
def test_concurrent_asynchronous_inserts_lose_their_tokens(verify, is_async, expected):
    """The second insert flushes the buffer. The remote shard then waits for the timeout, so that must be short."""
    program = f"""
from concurrent.futures import ThreadPoolExecutor
def send(n, **settings):
    return insert(BATCHES[n], distributed_foreground_insert=1, insert_deduplication_token=f"t{{n}}", **settings)
together = dict(async_insert={is_async}, async_insert_max_query_number=2, async_insert_busy_timeout_min_ms=4000,
                async_insert_busy_timeout_max_ms=4000)
for n, error in enumerate(list(ThreadPoolExecutor().map(lambda n: send(n, **together), (0, 1)))):
    while error: error = send(n, async_insert={is_async})
"""
    assert finding(verify(f"{SHARDS} --faults shard-failure --position 1", program, schema())) == expected


def test_a_new_batch_is_dropped_with_the_retry_in_its_flush(verify):
    program = f"""{PIPELINE}
def send(n, **settings):
    return insert(BATCHES[n], distributed_foreground_insert=1, insert_deduplication_token=f"t{{n}}", **settings)
for n in (0, 1) if send(0, async_insert=0) else (1,):
    send(n, wait_for_async_insert=0, async_insert_use_adaptive_busy_timeout=0, async_insert_busy_timeout_ms=60000)
"""
    assert finding(verify(f"{SHARDS} --faults lost-response --position 1", program, schema())) == (
        "lost",
        "batched-retry",
    )


def test_a_read_overtakes_queued_rows(verify):
    tables = schema() + "CREATE TABLE counts (n UInt64) ENGINE = MergeTree ORDER BY n"
    copy = "\nsql('INSERT INTO counts SELECT count() FROM events')"
    assert finding(verify(f"{SHARDS} --faults lag", QUEUED + copy, tables)) == ("lost", "queued-rows")
    assert finding(verify(f"{SHARDS} --faults lag", FOREGROUND + copy, tables)) == PASSED


def test_rows_that_stay_in_a_queue_are_lost(verify):
    program = f"sql('SYSTEM STOP DISTRIBUTED SENDS events')\n{QUEUED}"
    assert finding(verify(SHARDS, program, schema())) == ("lost", "unsent-rows")
    assert finding(verify(f"{SHARDS} --faults lost-request", program.replace(QUEUED, FOREGROUND), schema())) == PASSED


def test_a_load_balancer_takes_a_local_insert_to_another_shard(verify):
    options = "--shards 2 --replicas 2 --faults lost-response"
    assert finding(verify(options, LOCAL, schema())) == ("duplicated", "other-shard")
    assert finding(verify(f"{options} --routing failover-in-shard", LOCAL, schema())) == PASSED


def test_a_table_with_one_zookeeper_path_is_counted_once(verify):
    only_local = schema(engine=REPLICATED.replace("{shard}", "all")).partition(";")[0]
    result = verify(f"{SHARDS} --faults lost-response", LOCAL, only_local)
    assert (finding(result), json.loads(result.stdout)["rows"]) == (PASSED, {"default.local": 2})


def test_versions_on_two_shards_are_duplicates(verify):
    program, options = "retry([{'id': 1, 'name': 'a'}]); retry([{'id': 1, 'name': 'bb'}])", f"{SHARDS} --faults lag"
    assert finding(verify(options, program, schema("id", REPLACING))) == PASSED
    (run,) = failures(verify(options, program, schema("length(name)", REPLACING)))
    assert (run["cause"]["kind"], run["differences"][0]["duplicated"]) == ("split-versions", 1)


def test_totals_are_added_across_shards(verify):
    tables = schema("n", REPLICATED.replace("Merge", "SummingMerge"), columns="n UInt64")
    program = "retry([{'id': 1, 'n': 1}, {'id': 1, 'n': 2}]); sql('OPTIMIZE TABLE local ON CLUSTER default')"
    result = verify(f"{SHARDS} --faults lag", program, tables)
    assert (finding(result), json.loads(result.stdout)["rows"]) == (PASSED, {"default.local": 1})


@pytest.mark.parametrize("name", ["events", "local"])
def test_either_name_stands_for_the_whole_table(tmp_path, name):
    (tmp_path / "schema.sql").write_text(schema("length(name)", REPLACING))
    (tmp_path / "rows.jsonl").write_text('{"id": 1, "name": "a"}\n{"id": 1, "name": "bb"}\n')
    program = "from common import insert\nfor name in ('a', 'bb'): insert([{'id': 1, 'name': name}], async_insert=0)"
    report = testing.verify(
        [sys.executable, "-c", program],
        tmp_path / "schema.sql",
        shards=2,
        replicas=2,
        faults="lag",
        tables=name,
        key={name: ["id", "name"]},
        expect={name: tmp_path / "rows.jsonl"},
        assertions=f"SELECT count() = 2 FROM {name} FINAL",
    )
    assert (report.passed, report.rows) == (True, {"default.local": 2})


def test_a_configuration_gives_the_shards(verify, tmp_path):
    shard = "<shard><replica><host>{0}1</host></replica><replica><host>{0}2</host></replica></shard>"
    cluster = f"<default>{shard.format('a')}{shard.format('b')}</default>"
    (config := tmp_path / "servers.xml").write_text(
        f"<clickhouse><remote_servers>{cluster}</remote_servers></clickhouse>"
    )
    result = verify(f"--config {config} --faults lost-request", QUEUED, schema(engine="MergeTree ORDER BY id"))
    report = json.loads(result.stdout)  # without internal_replication, each replica gets its own insert
    assert (finding(result), report["rows"]) == (PASSED, {"default.local": 2})
    assert f"--clickhouse-config {config}" in report["runs"][0]["repeat"]
    (toml := tmp_path / "chsim.toml").write_text('[verify]\nclickhouse-config = "servers.xml"\nshards = 2')
    refused = verify(f"--config {toml}", QUEUED)
    assert (refused.exit_code, "decides --shards" in refused.stderr) == (2, True)


def test_a_random_key_does_not_pass_unless_one_shard_is_stated(verify):
    options, tables = "--replicas 1 --faults lost-response", schema("rand()")
    assert finding(verify(options, QUEUED, tables)) == ("inconclusive", "random-sharding-key")
    assert finding(verify(f"{options} --shards 1", QUEUED, tables)) == PASSED
    assert finding(verify(options, LOCAL, tables)) == PASSED
    default = schema("n", columns="name String, n UInt64 DEFAULT rand64()")
    assert finding(verify(options, TOKEN, default)) == ("inconclusive", "random-sharding-key")


def test_a_path_without_the_shard_duplicates_rows_for_readers(verify):
    tables = schema(engine=REPLICATED.replace("{shard}/", ""))
    assert finding(verify(f"{SHARDS} --faults lost-response", FOREGROUND, tables)) == ("duplicated", "shared-path")
    assert finding(verify(f"{SHARDS} --faults lost-request", FOREGROUND, schema())) == PASSED


def test_a_key_that_may_separate_versions_is_a_gap(verify):
    options = f"{SHARDS} --faults lost-request"
    assert finding(verify(options, QUEUED, schema("length(name)", REPLACING))) == (
        "inconclusive",
        "scattered-versions",
    )
    assert finding(verify(options, QUEUED, schema("id", REPLACING))) == PASSED


def test_a_program_that_chooses_a_shard_for_each_attempt_does_not_pass_by_luck(verify, unrestored):
    """Only every sixth run chooses another shard for the retry."""
    program = """
urls, runs = os.environ["CLICKHOUSE_URLS"].split(","), open(sys.argv[1], "a")
runs.write("x")
os.environ["CLICKHOUSE_URL"] = urls[0]
while insert(EVENTS, "local"): os.environ["CLICKHOUSE_URL"] = urls[runs.tell() % 6 == 0]
"""
    program = program.replace("sys.argv[1]", repr(str(unrestored / "runs")))
    assert finding(verify(f"{SHARDS} --faults lost-response", program, schema())) == ("duplicated", "other-shard")


@pytest.mark.parametrize(("source", "expected"), [("events", ("duplicated", "other-shard")), ("local", PASSED)])
def test_a_view_on_the_distributed_table_runs_on_the_initiator(verify, source, expected):
    view = (
        f"CREATE TABLE copy AS local ENGINE = {REPLICATED.replace('/local', '/copy')};"
        f"CREATE MATERIALIZED VIEW v TO copy AS SELECT * FROM {source}"
    )
    assert (
        finding(verify(f"{SHARDS} --faults lost-response --clickhouse-version current", TOKEN, schema() + view))
        == expected
    )


def test_final_in_an_assertion_stays_within_each_shard(verify):
    program = "retry([{'id': 1, 'name': 'a'}]); retry([{'id': 1, 'name': 'bb'}])"
    options = f"{SHARDS} --faults lost-request --assert SELECT(count()=1)FROM`local`FINAL"
    assert verify(options, program, schema("id", "ReplacingMergeTree ORDER BY id")).exit_code == 0
    assert verify(options, program, schema("length(name)", "ReplacingMergeTree ORDER BY id")).exit_code == 1


def test_a_shard_of_several_servers_needs_a_replicated_table(verify):
    result = verify("--shards 2 --replicas 2", FOREGROUND, schema(engine="MergeTree ORDER BY id"))
    assert (result.exit_code, finding(result)[1]) == (1, "unreplicated-shard")
    assert finding(verify("--shards 2 --replicas 2 --faults lost-request", FOREGROUND, schema())) == PASSED


@pytest.mark.parametrize(("clause", "exit_code"), [("", 1), ("ON CLUSTER default", 0)])
def test_a_flush_that_fails_over_leaves_the_rows_queued(verify, clause, exit_code):
    copy = "CREATE TABLE copy AS local ENGINE = ReplicatedMergeTree('/copy', '{replica}') ORDER BY id"
    program = (
        f"{PIPELINE}\nrun('INSERT INTO events (id) VALUES (1), (2)')\n"
        f"run('SYSTEM FLUSH DISTRIBUTED {clause} events')\n"
        "run('INSERT INTO copy SELECT * FROM events ORDER BY ALL')"
    )
    assert verify(f"{SHARDS} --faults lag,lost-request", program, schema() + copy).exit_code == exit_code


SKIP, SKIPPED = "SETTINGS skip_unavailable_shards = {}", ("inconclusive", "skipped-shard")


@pytest.mark.parametrize(
    ("in_query", "in_table", "expected"),
    [(SKIP.format(1), "", SKIPPED), ("", SKIP.format(1), SKIPPED), (SKIP.format(0), SKIP.format(1), PASSED)],
)
def test_a_read_that_may_skip_a_shard_gets_no_pass(verify, in_query, in_table, expected):
    program = f"{PIPELINE}\nrun('SELECT id FROM events {in_query}')\n{FOREGROUND}"
    assert finding(verify(f"{SHARDS} --faults lost-response", program, schema(settings=in_table))) == expected
