"""`--trace` of `chsim insert` and `chsim sql`."""

import json
import uuid

import pyarrow as pa
import pytest

from coordinator.clients.kazoo_client import KazooSession
from coordinator.core import requests as ask
from coordinator.core.processor import Processor
from replica.api.causes import caused_by
from replica.api.commands import InsertOptions
from replica.api.rows import InsertBlock
from replica.storage.telemetry import zookeeper_log
from tests.support.served_cluster import serving

OP_NUMS = {"Delete": "Remove", "SetData": "Set", "GetData": "Get", "GetChildren": "List"}
READS = ("Get", "List", "Exists")


@pytest.fixture(params=["keeper", "zookeeper"])
def received(request, monkeypatch):
    """What the coordinator has received over TCP, in the form of `sent`. ZooKeeper has no CheckNotExists."""
    found, handle = [], Processor.handle

    async def without_check_not_exists(session):
        return False

    def recording(processor, peer, message, *times):
        step = handle(processor, peer, message, *times)
        if isinstance(message, ask.Multi):
            results = multi_results(step.reply.body)
            found.append((peer.session_id, list(map(described, message.operations)), results))
        else:
            for operation in getattr(message, "operations", [message]):
                if hasattr(operation, "path"):
                    found.append((peer.session_id, [described(operation)], None))
        return step

    monkeypatch.setattr(Processor, "handle", recording)
    if request.param == "zookeeper":
        monkeypatch.setattr(KazooSession, "_ask_for_check_not_exists", without_check_not_exists)
    return found


def described(operation):
    name, data = type(operation).__name__, getattr(operation, "data", b"")
    return OP_NUMS.get(name, name), operation.path, data.decode(errors="replace"), getattr(operation, "flags", 0)


def multi_results(body):
    if isinstance(body, ask.MultiRefused):
        failure = "Z" + body.code.name.replace("_", "")
        return ["ZOK"] * body.index + [failure] + ["ZRUNTIMEINCONSISTENCY"] * (body.count - body.index - 1)
    return [getattr(result, "path", "ZOK") for result in body.results]


def sent(requests):
    """Return the session, operations and results of each multi, and each other operation without its result."""
    found = []
    for request in requests:
        operations = [
            (
                op["op_num"],
                op["path"],
                "" if op["op_num"] in READS else op["data"],
                op["is_ephemeral"] + 2 * op["is_sequential"],
            )
            for op in request["operations"]
        ]
        if request["is_multi"]:
            results = [op["path_created"] or op["error"] for op in request["operations"]]
            found.append((request["session_id"], operations, results))
        else:
            found += [(request["session_id"], [operation], None) for operation in operations]
    return found


def is_subsequence(items, sequence):
    rest = iter(sequence)
    return all(item in rest for item in items)


def protocol_writes(requests):
    """Leave out the reads and the insert times, which background tasks also send."""
    firsts = [(request, *request[1][0][:2]) for request in requests]
    return sorted(str(request) for request, op, path in firsts if op not in READS and "insert_time" not in path)


def pretty(cluster, statement, *options):
    lines = cluster.chsim("sql", statement, "--trace", "--format", "pretty", *options).stdout.splitlines()
    assert max(map(len, lines)) <= 100
    return [" ".join(line.split()) for line in lines]


def insert(cluster, ids, *options):
    text = "".join(f"{value}\n" for value in ["id", *ids])
    return cluster.chsim("insert", "t", "-", "--input-format", "csv", "--trace", *options, stdin=text)


def test_the_trace_is_what_the_coordinator_received(received, connected_cluster):
    for status, states in (("stored", ["done", "done"]), ("duplicate", [])):
        received.clear()
        block = json.loads(insert(connected_cluster, [1, 2]).stdout)
        trace = block["trace"]
        assert (block["status"], [entry["state"] for entry in trace["entries"]]) == (status, states)
        sequences = [sent(owner["requests"]) for owner in (trace, *trace["entries"])]
        for sequence in sequences:
            assert sequence
            assert is_subsequence(sequence, received)
        assert protocol_writes([request for sequence in sequences for request in sequence]) == protocol_writes(
            received
        )


def test_an_insert_and_its_retry_for_people(connected_cluster):
    connected_cluster.records("sql", "INSERT INTO t VALUES (0)")
    stored = pretty(connected_cluster, "INSERT INTO t VALUES (1)")
    block_id = stored[2].split()[1]
    assert stored.pop(9).startswith("check /clickhouse/sessions/zookeeper/")
    assert stored == [
        "block 0 1 row all_1_1_0",
        "r1 multi: check the block id and take a block number, in /t",
        f"check {block_id} (must not exist) ok: the id is new",
        "create block_numbers/all/block- (ephemeral, sequential) block-0000000001: number 1",
        "r1 multi: commit",
        "create log/log- (sequential) = GET_PART all_1_1_0 log-0000000001",
        "remove block_numbers/all/block-0000000001 ok",
        f"create {block_id} = all_1_1_0 ok",
        "create replicas/r1/parts/all_1_1_0 ok",
        "r2 copied log-0000000001 to queue-0000000001, and set its log_pointer to 2",
        "r2 fetched all_1_1_0 from r1, registered it, and removed queue-0000000001",
    ]
    assert pretty(connected_cluster, "INSERT INTO t VALUES (1)", "--replica", "r2")[1:] == [
        "r2 failed multi: check the block id and take a block number, in /t",
        f"check {block_id} (must not exist) ZNODEEXISTS: a duplicate",
        "create block_numbers/all/block- (ephemeral, sequential) not executed",
        "r2 read: look up the block id",
        f"get {block_id} stored as all_1_1_0",
    ]


def test_a_replica_that_does_not_fetch_has_its_reason(connected_cluster):
    reasons = {
        "FETCHES": "r2 waits: Not executing fetch of part all_0_0_0 because replicated fetches are cancelled now.",
        "REPLICATION QUEUES": "r2 waits: SYSTEM STOP REPLICATION QUEUES is in effect.",
        "PULLING REPLICATION LOG": (
            "r2 has not copied log-0000000002. SYSTEM STOP PULLING REPLICATION LOG is in effect."
        ),
    }
    for value, (action, reason) in enumerate(reasons.items()):
        connected_cluster.records("sql", f"SYSTEM STOP {action} t", "--replica", "r2")
        assert pretty(connected_cluster, f"INSERT INTO t VALUES ({value})")[-1] == reason
    connected_cluster.bury("r2")
    assert (
        pretty(connected_cluster, "INSERT INTO t VALUES (9)")[-1]
        == "r2 has not copied log-0000000003. It is stopped."
    )


@pytest.mark.parametrize("settings", ["async_insert = 0", "async_insert = 1"])
def test_other_inserts_stay_out_of_the_trace(connected_cluster, settings):
    untraced_insert = connected_cluster.servers["r1"].insert

    async def insert_other_rows(number):
        for value, causes in enumerate([[], ["another trace"]]):
            with caused_by(causes):
                await untraced_insert(
                    InsertBlock("default", "t", InsertOptions(), 0, pa.table({"id": pa.array([value], "uint64")}))
                )

    connected_cluster.before_insert("r1", insert_other_rows)
    [block] = connected_cluster.records("sql", "--trace", f"INSERT INTO t SETTINGS {settings} VALUES (7)")
    allocation, commit = block["trace"]["requests"]
    assert allocation["operations"][-1]["path_created"] == "/t/block_numbers/all/block-0000000002"
    assert commit["operations"][0]["path_created"] == "/t/log/log-0000000002"
    assert block["trace"]["entries"][1]["queue_entry"] == "/t/replicas/r2/queue/queue-0000000002"


def test_a_long_file_is_summarized_for_people_and_keeps_its_records(connected_cluster):
    insert(connected_cluster, [10, 11, 2], "--block-rows", "1")
    shown = insert(connected_cluster, range(5), "--block-rows", "1", "--format", "pretty").stdout
    assert shown.count("r1  multi: commit") == 2
    summary = shown.partition("3 more blocks")[2]
    assert "2  multi: commit\n" in summary
    assert "1  failed multi: check the block id" in summary
    blocks = json.loads(insert(connected_cluster, range(5, 9), "--block-rows", "1", "--format", "json").stdout)
    assert [len(block["trace"]["requests"]) for block in blocks] == [2] * 4


def test_other_statements_are_traced(connected_cluster):
    connected_cluster.records("sql", "INSERT INTO t VALUES (1)")
    connected_cluster.records("sql", "SYSTEM SYNC REPLICA t", "--replica", "r2")
    lines = pretty(connected_cluster, "OPTIMIZE TABLE t FINAL")
    assert "create log/log- (sequential) = MERGE_PARTS all_0_0_1 log-0000000001" in lines
    assert "r2 made all_0_0_1 locally, registered it, and removed queue-0000000001" in lines
    selected = connected_cluster.chsim("sql", "--trace", "SELECT id FROM t")
    assert (selected.stdout, selected.stderr) == (
        '{"id":1}\n',
        "The statement sent no request to the coordinator.\n",
    )


def test_a_table_named_blocks_has_no_block_ids_in_its_definition(connected_cluster):
    engine = "ReplicatedMergeTree('/tables/blocks', '{replica}')"
    assert "create metadata ok" in pretty(
        connected_cluster, f"CREATE TABLE blocks (id UInt8) ENGINE = {engine} ORDER BY id"
    )


def test_the_strings_of_a_ddl_task_are_hidden(connected_cluster):
    statement = "CREATE TABLE s ON CLUSTER default (token String DEFAULT 'hunter2') ENGINE = Memory"
    trace = str(connected_cluster.records("sql", "--trace", statement)[-1]["trace"])
    assert "CREATE TABLE" in trace
    assert "hunter2" not in trace


def test_a_trace_that_overflows_is_reported_and_the_insert_succeeds(connected_cluster, monkeypatch):
    monkeypatch.setattr(zookeeper_log, "MOST_TRACED_REQUESTS", 1)
    result = insert(connected_cluster, [1], "--format", "pretty")
    assert (result.exit_code, result.stdout.split()[-1]) == (0, "all_0_0_0")
    assert "The trace lacks requests of r1" in result.stderr


@pytest.mark.real
def test_apache_zookeeper_checks_the_id_with_a_create(real_zookeeper, tmp_path, server_loop):
    engine = f"ReplicatedMergeTree('/{uuid.uuid4().hex[:8]}', '{{replica}}')"
    with serving(tmp_path, server_loop, real_zookeeper) as cluster:
        cluster.records("sql", f"CREATE TABLE t (id UInt64) ENGINE = {engine} ORDER BY id")
        assert pretty(cluster, "INSERT INTO t VALUES (1)")[-1].startswith("r2 fetched all_0_0_0 from r1")
        first = pretty(cluster, "INSERT INTO t VALUES (1)")[2]
    assert first.startswith("create deduplication_hashes/")
    assert first.endswith("ZNODEEXISTS: a duplicate")
