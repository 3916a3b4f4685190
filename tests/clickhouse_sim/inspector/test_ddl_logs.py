"""The DDL queue and Replicated databases: rules, sources, credentials, and what is named as not checked."""

import asyncio
import json
from urllib.parse import quote

import pytest

from clickhouse_sim.access.redaction import without_strings
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.readers import SnapshotReader
from clickhouse_sim.inspector.sources.secrets import shown_znode
from clickhouse_sim.inspector.sources.snapshot import Node
from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.inspector.znodes import subtree
from replica.protocol.quoting import escape
from tests.support.inspected import Tree, chsim, records
from tests.support.paths import ROOT
from tests.support.znode_trees import Log, diagnose, kinds, live

A, B = "a:9000", "b:9000"
CREATE = "CREATE TABLE db.x ON CLUSTER c (k UInt8) ENGINE = Memory"
ALTER = "ALTER TABLE db.x ON CLUSTER c ADD COLUMN v UInt8"
OK, FAILED = "0\n", "243\nCode: 243. No space"
DONE, ONLY_A = {A: OK, B: OK}, {A: OK}
WEEKS = 14 * 86400


def queue(*tasks, **options):
    log = Log("/any/where", **options)
    for task in tasks:
        log.task(*task)
    return log


def database(pointer=3, *, end=3, active=True, keep=1000, **options):
    log = Log("/db", "log/", **options).put("max_log_ptr", str(end)).put("logs_to_keep", str(keep))
    log.put("log").put("replicas").put("metadata").put("counter").task("")
    for name, position in (("s|1", end), ("s|2", pointer)):
        log.put(f"replicas/{name}").put(f"replicas/{name}/log_ptr", str(position)).put(f"replicas/{name}/active")
    for number in range(1, end + 1):
        log.task(ALTER, {"s|1": OK} | ({"s|2": OK} if number <= pointer else {}), hosts=(), extra=["committed"])
    return log if active else log.remove("replicas/s|2/active")


def running(**options):
    return queue((CREATE, ONLY_A, [B]), **options)


RULES = {
    "finished long ago": (queue((CREATE, DONE), age=WEEKS), []),
    "failed everywhere": (queue((CREATE, {A: FAILED, B: FAILED})), []),
    "just submitted": (queue((CREATE, {}, [A]), (ALTER,), age=5), []),
    "running": (running(), ["warning ddl-task-running b:9000"]),
    "running with tasks behind": (running().task(ALTER, ONLY_A), ["error ddl-task-running b:9000"]),
    "running in a pool": (running().task(ALTER, DONE), ["warning ddl-task-running b:9000"]),
    "retrying": (
        running().aged(1).put(f"query-{0:010}/active/{B}"),
        ["warning ddl-task-running b:9000"],
    ),
    "catching up": (
        queue((CREATE, ONLY_A), (ALTER, ONLY_A)).aged(1).put(f"query-{0:010}/finished/{B}", OK),
        [],
    ),
    "absent": (queue((CREATE, ONLY_A), (ALTER, ONLY_A)), ["error ddl-host-absent b:9000"]),
    "absent and removed from the cluster": (
        queue((CREATE, ONLY_A)).task(ALTER, ONLY_A, hosts=[A]),
        ["info ddl-host-absent b:9000"],
    ),
    "absent while another cluster works": (
        queue((CREATE, ONLY_A)).task("DROP TABLE y ON CLUSTER d", ONLY_A, hosts=[A]),
        ["error ddl-host-absent b:9000"],
    ),
    "being cleaned up": (queue((CREATE, ONLY_A)).remove(f"query-{0:010}/active"), []),
    "skipped": (queue((CREATE, ONLY_A), (ALTER, DONE)), ["warning ddl-task-skipped b:9000"]),
    "passed during the read": (
        queue((CREATE, ONLY_A), (ALTER, ONLY_A)).aged(1).put(f"query-{1:010}/finished/{B}", OK),
        [],
    ),
    "failed on one": (queue((ALTER, {A: OK, B: FAILED})), ["warning ddl-task-failed b:9000"]),
    "failed on one, expired": (queue((ALTER, {A: OK, B: FAILED}), age=WEEKS), ["info ddl-task-failed b:9000"]),
    "existed on one": (queue((CREATE, {A: OK, B: "57\nexists"})), ["info ddl-task-failed b:9000"]),
    "failed, then repeated": (
        queue((ALTER, {A: OK, B: FAILED}), (ALTER.replace("COLUMN", "COLUMN IF NOT EXISTS"), DONE)),
        [],
    ),
    "failed, then another with other strings": (
        queue((f"{ALTER} DEFAULT 'a'", {A: OK, B: FAILED}), (f"{ALTER} DEFAULT 'b'", DONE)),
        ["warning ddl-task-failed b:9000"],
    ),
    "failed, then dropped": (
        queue((CREATE, {A: OK, B: FAILED}), ("DROP TABLE IF EXISTS db.x ON CLUSTER c", DONE)),
        [],
    ),
    "failed, but replicated": (
        queue().task(ALTER, {A: OK, B: FAILED}, extra=["shards", f"shards/{A},{B}", f"shards/{A},{B}/executed"]),
        [],
    ),
    "undecodable": (queue().put(f"query-{0:010}", "?"), ["unknown ddl-task-undecodable"]),
    "rejected": (
        queue((CREATE, {A: FAILED})).put(f"query-{0:010}", "version: 1\nquery: x\nhosts: ['a"),
        ["warning ddl-task-undecodable"],
    ),
    "protected statuses": (queue((CREATE, DONE)).deny(f"query-{0:010}/finished"), ["unknown unreadable"]),
    "database in step": (database(), []),
    "database with an empty and a rolled back entry": (
        database().task("", extra=["committed"]).task(ALTER),
        [],
    ),
    "database just changed": (database(1, age=5), []),
    "database catching up": (database(1).aged(1).put("replicas/s|2/log_ptr", "1"), []),
    "database behind": (database(2), ["error database-replica-behind s|2"]),
    "database behind, entry gone": (
        database(2).remove(f"log/query-{3:010}"),
        ["error database-replica-behind s|2"],
    ),
    "database waits for a commit": (
        database().task(ALTER, extra=["try"]),
        ["error database-replica-behind s|1", "error database-replica-behind s|2"],
    ),
    "database replica inactive": (database(active=False), ["error database-replica-inactive s|2"]),
    "database replica almost lost": (database(1, keep=2, active=False), ["error database-replica-inactive s|2"]),
    "database replica lost": (database(1, keep=1, active=False), ["error database-replica-lost s|2"]),
    "database replica marked lost": (
        database().put("replicas/s|2/digest", "42"),
        ["error database-replica-lost s|2"],
    ),
    "database replica new": (database(0, keep=1, active=False, age=5), []),
    "database replica never started": (database(0, active=False), ["error database-replica-lost s|2"]),
    "database replica being dropped": (database(active=False, age=5).put("replicas/s|2", "DROPPED"), []),
    "database pointer damaged": (database().put("replicas/s|2/log_ptr", "x"), ["unknown unreadable"]),
}


@pytest.mark.parametrize("name", RULES)
def test_rule(name):
    log, expected = RULES[name]
    assert kinds(log) == expected


def test_pending_tasks_are_unknown_in_a_file_without_a_time():
    snapshot = live(queue((CREATE, ONLY_A), age=0))
    assert [each.verdict for each in Diagnosis(snapshot).explanations(Question())] == ["waiting"]
    snapshot.is_time_estimated = True
    assert [each.severity for each in Diagnosis(snapshot).findings()] == ["unknown"]


def test_the_session_of_an_absent_host_is_named():
    hosts = Log("/any/replicas")
    (found,) = diagnose(queue((CREATE, ONLY_A)), hosts.put(A).put(f"{A}/active").put(B)).findings()
    assert found.evidence.endswith("No server is connected as this host.")


@pytest.mark.parametrize(
    ("case", "kind", "replica", "numbers", "path"),
    [
        ("real-ddl-queue-blocked", "ddl-task-running", "127.0.0.1:21901", [3, 4], "/clickhouse/task_queue"),
        (
            "modern-replicated-database-behind",
            "database-replica-behind",
            "s1|r2",
            range(4, 13),
            "/clickhouse/databases",
        ),
    ],
)
def test_recorded_incident(tmp_path, case, kind, replica, numbers, path):
    file = ROOT / f"tests/data/inspector/{case}.jsonl.gz"
    chsim("snapshot", path, "--snapshot", file, "-o", tmp_path / "s")
    for source in (file, tmp_path / "s"):
        assert chsim("check", "--snapshot", source).exit_code == 1
        (found,) = records("why", "--snapshot", source, "--replica", replica)
        assert (found["cause"], found["entries"]) == (kind, [f"query-{each:010}" for each in numbers])
    assert records("why", "--snapshot", file, "--entry", "query-4")[0]["entries"] == ["query-0000000004"]


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE USER u IDENTIFIED WITH plaintext_password BY 'hunter2'",
        "CREATE TABLE x (k UInt8) ENGINE = MySQL('h:3306', 'd', 't', 'u', 'it\\'s hunter2')",
        "CREATE TABLE x (k UInt8) ENGINE = PostgreSQL('h', d, t, u, hunter2)",
        "CREATE TABLE x (k UInt8) ENGINE = S3('https://b/k', 'id', concat('a', 'hunter2'))",
        "CREATE DICTIONARY x (k UInt8) PRIMARY KEY k SOURCE(MYSQL(USER u PASSWORD `hunter2`))",
        "CREATE DICTIONARY x (k UInt8) PRIMARY KEY k SOURCE(CLICKHOUSE(USER u PASSWORD hunter2))",
        "CREATE NAMED COLLECTION n AS id = 'hunter2'",
        "CREATE TABLE x (k UInt8) ENGINE = ExternalDistributed('MySQL', 'h', 'd', 't', 'u', 'hunter2')",
        "CREATE DATABASE x ENGINE = DataLakeCatalog('http://h') SETTINGS auth_header = 'Bearer hunter2'",
        "CREATE DICTIONARY x (k UInt8) PRIMARY KEY k SOURCE(HTTP(HEADERS(HEADER(NAME 'a' VALUE 'hunter2'))))",
        "CREATE DICTIONARY x (k UInt8) PRIMARY KEY k SOURCE(CLICKHOUSE(QUERY 'FROM mysql(h, \\'hunter2\\')'))",
        "CREATE TABLE x (k UInt8) ENGINE = NotYetInvented('hunter2')",
        "CREATE TABLE x (`it's` UInt8) ENGINE = URL($$http://u:hunter2@h$$)",
        "CREATE TABLE x (k UInt8) ENGINE = Kafka SETTINGS kafka_sasl_password = 'hunter2",
    ],
)
def test_credentials_are_hidden_in_output_and_snapshots(tmp_path, statement):
    error = f"62\n{escape(f'Syntax error near {statement[-40:]}')}" if "Kafka" in statement else "1\nCode: 1"
    log = queue((statement, {A: OK, B: error}), (CREATE, ONLY_A), (statement,))
    log.put(
        f"query-{1:010}", f"version: 2\nquery: {CREATE}\nhosts: ['{quote(A, ':')}']\nsettings: s3_key = 'hunter2'\n"
    )
    log.put(f"query-{2:010}", f"damaged {escape(statement)}")
    everything = log.snapshot(database().put("metadata/x", statement).task(statement))
    save(everything, tmp_path / "raw")
    assert "hunter2" in (tmp_path / "raw").read_text()
    for command in ("check", "why", "snapshot -o -"):
        output = chsim(*command.split(), "--snapshot", tmp_path / "raw").output
        assert "HIDDEN" in output
        assert "hunter2" not in output
    captured = asyncio.run(capture(SnapshotReader(everything), "", Detail.EVERYTHING))
    assert not any("hunter2" in node.text for node in captured.nodes.values())
    shown = asyncio.run(subtree(SnapshotReader(everything), "/", 9))  # what `chsim znodes` reads from a live cluster
    assert [each.path for each in shown if b"hunter2" in each.data] == []


def test_credentials_are_hidden_in_stored_definitions_and_mutations(tmp_path):
    command = "DELETE WHERE s = 'kept' AND k IN (SELECT k FROM remote('h', d, t, 'u', 'hunter2'))"
    tree = Tree().mutation(commands=command).stop("r1")
    raw = tree.snapshot()
    raw.nodes["/named_collections/n.sql"] = Node(b"CREATE NAMED COLLECTION n AS key = 'hunter2'")
    raw.link()
    save(raw, tmp_path / "raw")
    assert not any(b"hunter2" in each.data for each in asyncio.run(subtree(SnapshotReader(raw), "/", 9)))
    assert "hunter2" not in chsim("snapshot", "--snapshot", tmp_path / "raw", "-o", "-").output
    assert "hunter2" not in (output := chsim("why", "--snapshot", tmp_path / "raw").output)
    assert "s = 'kept'" in output
    columns = b"`password` String\tDEFAULT\tencrypt(\\'aes-128-ecb\\', s, \\'hunter2\\')\n`e` Enum8(\\'a\\' = 1)\n"
    shown = shown_znode("/t/columns", columns, None)
    assert (b"hunter2" in shown, shown.splitlines()[1]) == (False, columns.splitlines()[1])


def test_an_error_that_repeats_a_credential():
    log = queue(("CREATE USER u IDENTIFIED BY 'hunter2'", {A: OK, B: "36\nhunter2 is too weak"}))
    assert diagnose(log).findings()[0].evidence.endswith("[HIDDEN] is too weak.")


def test_harmless_strings_stay():
    statement = (
        "CREATE TABLE x UUID '1-2' ON CLUSTER '{c}' (e Enum8('a' = 1)) ENGINE = ReplicatedMergeTree('/p', 'r')"
    )
    assert without_strings(statement) == statement


def test_only_the_strings_of_known_settings_stay():
    settings = "SETTINGS auto_statistics_types = '', default_compression_codec = 'LZ4', storage_policy = 'hot'"
    assert without_strings(f"{settings}, other = 'x'") == f"{settings}, other = '[HIDDEN]'"


def everything():
    others = Log("/more")
    for path in ("s3/processing", "s3/failed", "s3/metadata", "map/data/k", "map/metadata/tables", "kafka/brokers"):
        others.put(path)
    for name in ("block_numbers", "replicas", "parts", "metadata"):
        others.put(f"shared/{name}")
    named_like_a_map = Tree("/dir/data", "data"), Tree("/dir/metadata", "metadata")
    return Tree(), queue((CREATE, DONE)), database(), others, *named_like_a_map


def test_the_summary_names_what_was_not_checked(tmp_path):
    save(live(*everything()), tmp_path / "s")
    result = chsim("check", "--snapshot", tmp_path / "s")
    note = (
        "Not checked: SharedMergeTree tables at /more/shared; object storage queues at /more/s3; "
        "KeeperMap tables at /more/map; other znodes at /more/kafka."
    )
    summary = "Checked 1 DDL queue, 1 Replicated database, 3 tables and 6 replicas: 1 finding (unknown: 1)."
    assert (result.exit_code, result.stderr.splitlines()[-2:]) == (3, [note, summary])
    assert json.loads(result.stdout)["zookeeper_path"] == "/more/shared"
    for scope in ("db.t", "/tables"):
        assert chsim("check", scope, "--snapshot", tmp_path / "s").exit_code == 0
    assert note in chsim("why", "--snapshot", tmp_path / "s").stderr
    scoped = chsim("check", "db.t", "--snapshot", tmp_path / "s").stderr
    assert "Not checked: the DDL queue at /any/where; Replicated databases at /db;" in scoped


@pytest.mark.parametrize("scope", ["db.t", "/tables"])
def test_a_snapshot_of_one_table_names_nothing_else(tmp_path, scope):
    save(live(*everything()), tmp_path / "all")
    chsim("snapshot", scope, "--snapshot", tmp_path / "all", "-o", tmp_path / "one")
    assert not any(name in (tmp_path / "one").read_text() for name in ("/any", "/db", "/more", "/dir"))
    note = f"Not checked: anything outside {scope}, such as the DDL queue and Replicated databases."
    assert note in chsim("check", "--snapshot", tmp_path / "one").stderr


def test_an_old_snapshot_did_not_record_the_queue(tmp_path):
    save(Tree().snapshot(), tmp_path / "s")
    first, rest = (tmp_path / "s").read_text().split("\n", 1)
    header = {key: value for key, value in json.loads(first).items() if key not in ("structures", "is_partial")}
    (tmp_path / "s").write_text(f"{json.dumps(header)}\n{rest}")
    result = chsim("check", "--snapshot", tmp_path / "s")
    assert result.exit_code == 0
    assert "Not checked: the DDL queue and Replicated databases, which the file does not record." in result.stderr
