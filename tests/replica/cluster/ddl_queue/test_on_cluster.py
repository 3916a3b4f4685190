"""ON CLUSTER through the DDL queue, as a network client sees it."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import replace

import pytest

from clickhouse_sim.inspector.diagnosis.databases.ddl_checks import queue_problems
from clickhouse_sim.inspector.model.ddl import decode_queues
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.znodes import subtree
from clickhouse_sim.simulation.runners.ddl_queue import CAUGHT_UP
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.runners.runner import simulate
from replica.api.commands import EnqueueDdl
from replica.api.errors import ClickHouseError, KeeperException, TimeoutExceeded, error_class
from replica.cluster.ddl_queue.entry import QUEUE, DdlEntry, ExecutionStatus, TaskZnodes
from replica.protocol.topology import Shard, Topology
from tests.support.cluster import eventually, let_run
from tests.support.sql_session import SqlSession

TABLE = "CREATE TABLE t ON CLUSTER default (k UInt8, v UInt8) ENGINE = ReplicatedMergeTree ORDER BY k"
FIRST, SECOND = TaskZnodes("query-0000000000"), TaskZnodes("query-0000000001")
INCREMENT = "ALTER TABLE t ON CLUSTER default UPDATE v = v + 1 WHERE 1"


def client(cluster, name="r1"):
    return SqlSession(cluster.server(name))


def cells(text):
    return [line.split("\t") for line in text.splitlines()]


async def everywhere(cluster, query):
    return [(await client(cluster, name)(query)).strip() for name in cluster.replicas]


async def catch_up(cluster, *names):
    await let_run(40)
    for name in names or cluster.replicas:
        await cluster.server(name).ddl_queue.catch_up()


async def with_rows(cluster):
    await cluster.start_shards(2, 2)
    await client(cluster)(TABLE)
    for name in ("r1", "r3"):
        await client(cluster, name)("INSERT INTO t VALUES (1, 0)")
    await cluster.settled()
    return client(cluster)


@pytest.mark.parametrize(
    ("statement", "setting"),
    [
        ("ALTER TABLE t ON CLUSTER default ADD COLUMN c Int8", "alter_sync"),
        ("ALTER TABLE t ON CLUSTER default DROP COLUMN v", "alter_sync"),
        ("ALTER TABLE t ON CLUSTER default DROP PARTITION tuple()", "alter_sync"),
        ("TRUNCATE TABLE t ON CLUSTER default", "alter_sync"),
        ("OPTIMIZE TABLE t ON CLUSTER default FINAL", "alter_sync"),
        (INCREMENT, "mutations_sync"),
    ],
)
@pytest.mark.parametrize("level", [1, 2])
async def test_only_a_setting_waits_for_a_replica_that_lags(cluster, statement, setting, level):
    await cluster.start("r1", "r2")
    sql = client(cluster)
    await sql(TABLE)
    await sql("INSERT INTO t VALUES (1, 0)")
    await cluster.settled()
    await client(cluster, "r2")("SYSTEM STOP REPLICATION QUEUES t")
    running = asyncio.ensure_future(sql(f"{statement} SETTINGS {setting} = {level}"))
    await let_run(2)
    assert running.done() == (level == 1)
    await client(cluster, "r2")("SYSTEM START REPLICATION QUEUES t")
    await running


async def test_a_script_of_chsim_sql_can_use_a_new_column_on_every_replica(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(TABLE)
    await client(cluster, "r2")("SYSTEM STOP REPLICATION QUEUES t")
    running = asyncio.ensure_future(cluster.sql("ALTER TABLE t ON CLUSTER default ADD COLUMN c Int8", "r1"))
    await let_run(2)
    assert not running.done()
    await client(cluster, "r2")("SYSTEM START REPLICATION QUEUES t")
    await running
    assert await cluster.sql("SELECT c FROM t", "r2") == []


async def test_the_znodes_and_the_result(cluster):
    await cluster.start_shards(2, 2)
    sql = client(cluster)
    assert cells(await sql(TABLE)) == [[f"r{n}", "9000", "0", "", str(4 - n), "0"] for n in (1, 2, 3, 4)]
    assert len(set(await everywhere(cluster, "SELECT uuid FROM system.tables WHERE name = 't'"))) == 1
    await sql("ALTER TABLE t ON CLUSTER '{cluster}' ADD COLUMN c String SETTINGS log_comment = 'it''s, a = 1'")
    znodes = {each.path: each.data for each in await subtree(await cluster.observer(), SECOND.root, 3)}
    del znodes[SECOND.root]  # shown without its strings
    assert (await (await cluster.observer()).get(SECOND.root))[0].decode() == (
        "version: 5\nquery: ALTER TABLE default.t ON CLUSTER default (ADD COLUMN `c` String)\n"
        "hosts: ['r1:9000','r2:9000','r3:9000','r4:9000']\ninitiator: r1:9000\n"
        "settings: async_insert = 0, log_comment = 'it\\'s, a = 1'\n"
        "tracing: 00000000-0000-0000-0000-000000000000\n0\n\n0\ninitial_query_id: \n"
    )
    assert znodes.pop(f"{SECOND.shards}/r3:9000,r4:9000/executed") in (b"r3:9000", b"r4:9000")
    assert {path.removeprefix(SECOND.root): data for path, data in znodes.items() if data} == {
        **{f"/finished/r{n}:9000": b"0\n" for n in (1, 2, 3, 4)},
        "/shards/r1:9000,r2:9000/executed": b"r1:9000",
        "/shards/r1:9000,r2:9000/tries_to_execute": b"1",
        "/shards/r3:9000,r4:9000/tries_to_execute": b"1",
    }
    listed = (
        "SELECT entry_version, initiator_host, cluster, settings['log_comment'], host, port, status, exception_code"
    )
    assert cells(await sql(f"{listed} FROM system.distributed_ddl_queue WHERE entry = '{SECOND.name}'")) == [
        ["5", "r1", "default", "it\\'s, a = 1", f"r{n}", "9000", "Finished", "0"] for n in (1, 2, 3, 4)
    ]


async def test_replicated_statements_run_once_per_shard_and_others_on_each_host(cluster):
    sql = await with_rows(cluster)
    await sql(f"{INCREMENT} SETTINGS mutations_sync = 2")
    assert await everywhere(cluster, "SELECT v FROM t") == ["1"] * 4
    await sql("ALTER TABLE t ON CLUSTER default MODIFY SETTING merge_with_ttl_timeout = 7")
    assert (
        await everywhere(cluster, "SELECT engine_full LIKE '%= 7%' FROM system.tables WHERE name = 't'") == ["1"] * 4
    )
    for statement in ("OPTIMIZE TABLE t ON CLUSTER default FINAL", "TRUNCATE TABLE t ON CLUSTER default"):
        await sql(statement)
    await cluster.settled()
    assert await everywhere(cluster, "SELECT count() FROM t") == ["0"] * 4
    session = await cluster.observer()
    has_shards = [bool(await session.exists(f"{QUEUE}/{name}/shards")) for name in await session.children(QUEUE)]
    assert has_shards == [False, True, False, True, True]


async def test_a_server_that_was_down_executes_the_tasks_in_order(cluster):
    await cluster.start_shards(1, 2)
    await cluster.stop("r2")
    sql = client(cluster)
    await sql("SET distributed_ddl_task_timeout = 3")
    create = TABLE.replace("Replicated", "")
    for statement in (create, "RENAME TABLE t TO u ON CLUSTER c", "ALTER TABLE u ON CLUSTER c ADD COLUMN c Int8"):
        with pytest.raises(TimeoutExceeded, match=r"not finished on 1 of 2 hosts \(0 of them"):
            await sql(statement)
    assert await sql("SELECT DISTINCT host FROM system.distributed_ddl_queue WHERE status = 'Inactive'") == "r2\n"
    await cluster.start("r2")
    await catch_up(cluster)
    assert (
        await everywhere(cluster, "SELECT groupArray(name) FROM system.columns WHERE table = 'u'")
        == ["['k','v','c']"] * 2
    )
    assert await client(cluster, "r2")("SELECT count() FROM system.clusters WHERE cluster = 'c'") == "2\n"


async def problems(cluster):
    """Return what `chsim check` finds in the queue."""
    snapshot = await capture(await cluster.observer(), "", Detail.DIAGNOSIS)
    snapshot.time = cluster.world.clocks["r1"].now()
    (queue,) = decode_queues(snapshot)
    return {(each.kind, each.host) for each in queue_problems(queue, snapshot, 10) if each.severity}


async def test_the_inspector_finds_a_host_that_missed_a_table_and_its_alter(cluster):
    await cluster.start_shards(1, 2)
    await cluster.stop("r2")
    await cluster.sql(f"{TABLE}; ALTER TABLE t ON CLUSTER default ADD COLUMN c Int8")
    await let_run(20)
    assert await problems(cluster) == {("ddl-host-absent", "r2:9000")}
    await cluster.start("r2")
    await catch_up(cluster)
    codes = "SELECT exception_code FROM system.distributed_ddl_queue WHERE host = 'r2' ORDER BY entry"
    assert await cluster.sql(codes) == [(122,), (60,)]  # the CREATE has the old columns
    assert await problems(cluster) == {("ddl-task-failed", "r2:9000")}


async def test_the_inspector_finds_an_alter_that_failed_on_only_one_shard(cluster):
    sql = await with_rows(cluster)
    await sql("ALTER TABLE t ADD COLUMN c Int8")
    with pytest.raises(ClickHouseError):
        await sql("ALTER TABLE t ON CLUSTER default DROP COLUMN missing")
    assert await problems(cluster) == set()
    with pytest.raises(ClickHouseError):
        await sql("ALTER TABLE t ON CLUSTER default ADD COLUMN c String")
    assert await problems(cluster) == {("ddl-task-failed", "r1:9000")}


OK, FAILED, UNKNOWN = ("r1", "0"), ("r1", "81"), ("r2", "\\N")


@pytest.mark.parametrize(
    ("mode", "good", "bad", "waits"),
    [
        ("throw", "TIMEOUT_EXCEEDED", "UNKNOWN_DATABASE", True),
        ("none", "TIMEOUT_EXCEEDED", "UNKNOWN_DATABASE", True),
        ("null_status_on_timeout", [OK, UNKNOWN], "UNKNOWN_DATABASE", True),
        ("never_throw", [OK, UNKNOWN], [FAILED, UNKNOWN], True),
        ("throw_only_active", [OK, UNKNOWN], "UNKNOWN_DATABASE", False),
        ("null_status_on_timeout_only_active", [OK, UNKNOWN], "UNKNOWN_DATABASE", False),
        ("none_only_active", [], "UNKNOWN_DATABASE", False),
    ],
)
async def test_output_modes_with_a_server_down(cluster, mode, good, bad, waits):
    await cluster.start_shards(1, 2)
    await cluster.stop("r2")
    sql, now = client(cluster), cluster.world.now
    await sql(f"SET distributed_ddl_output_mode = '{mode}', distributed_ddl_task_timeout = 20")
    for statement, expected in (("CREATE DATABASE d ON CLUSTER c", good), ("DROP DATABASE e ON CLUSTER c", bad)):
        started = now()
        try:
            found = [(row[0], row[2]) for row in cells(await sql(statement))]
        except ClickHouseError as error:
            found = error.name
        assert (found, now() - started >= 20) == (expected, waits)


async def test_a_timeout_of_zero_does_not_wait_and_a_negative_one_has_no_limit(cluster):
    await cluster.start_shards(1, 2)
    await cluster.stop("r2")
    sql = client(cluster)
    assert await sql("DROP DATABASE missing ON CLUSTER c SETTINGS distributed_ddl_task_timeout = 0") == ""
    waiting = asyncio.create_task(sql("CREATE DATABASE d ON CLUSTER c SETTINGS distributed_ddl_task_timeout = -1"))
    await let_run(200)
    await cluster.start("r2")
    assert len(cells(await waiting)) == 2


async def test_an_error_on_one_host_is_reported_with_its_code(cluster):
    await cluster.start_shards(1, 2)
    await client(cluster, "r2")("CREATE DATABASE d")
    with pytest.raises(ClickHouseError, match=r"^There was an error on \[r2:9000\]") as raised:
        await client(cluster)("CREATE DATABASE d ON CLUSTER default")
    assert raised.value.name == "DATABASE_ALREADY_EXISTS"
    assert await everywhere(cluster, "EXISTS DATABASE d") == ["1", "1"]


async def test_only_the_named_cluster_runs_it_by_its_own_shards(cluster):
    pair = (Shard(("r2",)), Shard(("r3",)))
    await cluster.start_shards(replace(Topology.uniform(1, 3), clusters={"pair": pair}))
    sql = client(cluster)
    engine = "ReplicatedMergeTree('/{replica}', 'one') ORDER BY k"
    assert [row[0] for row in cells(await sql(f"CREATE TABLE t ON CLUSTER pair (k UInt8) ENGINE = {engine}"))] == [
        "r2",
        "r3",
    ]
    await sql("ALTER TABLE t ON CLUSTER pair ADD COLUMN v UInt8")
    assert await everywhere(cluster, "SELECT count() FROM system.columns WHERE table = 't'") == ["0", "2", "2"]


async def test_hosts_use_the_initiators_database_and_structures_but_their_own_rows(cluster):
    await cluster.start_shards(2, 1)
    sql = client(cluster)
    for statement in (
        "CREATE DATABASE d ON CLUSTER default",
        "USE d",
        "CREATE TABLE here (k UInt8, s String DEFAULT 'a\\nb') ENGINE = MergeTree ORDER BY k",
        "CREATE TABLE t ON CLUSTER default AS here",
        "CREATE TABLE m ON CLUSTER default AS t ENGINE = Merge(currentDatabase(), '^t$')",
        "CREATE FUNCTION twice ON CLUSTER default AS x -> 2 * x",
        "INSERT INTO t (k) VALUES (4)",
        "CREATE TABLE copy ON CLUSTER default ENGINE = Memory AS SELECT twice(k) AS n FROM m",
        "CREATE DICTIONARY dict ON CLUSTER default (k UInt64, s String) PRIMARY KEY k "
        "SOURCE(CLICKHOUSE(TABLE 't' DB 'd')) LAYOUT(FLAT()) LIFETIME(0)",
        "SYSTEM RELOAD DICTIONARY dict ON CLUSTER default",
        "DROP TABLE t, m ON CLUSTER default SETTINGS check_table_dependencies = 0",
    ):
        await sql(statement)
    assert await everywhere(cluster, "SELECT sum(n), twice(1) FROM d.copy") == ["8\t2", "0\t2"]
    assert await everywhere(cluster, "SELECT element_count FROM system.dictionaries") == ["1", "0"]
    assert await everywhere(cluster, "SHOW TABLES FROM d") == ["copy\ndict\nhere", "copy\ndict"]


async def test_passwords_are_not_shown_and_those_of_users_are_not_stored(cluster):
    await cluster.start_shards(1, 2)
    sql = client(cluster)
    await sql("CREATE USER u ON CLUSTER 'c_{shard}' IDENTIFIED BY 'hunter2' HOST NAME 'box'")
    await sql(
        "CREATE DICTIONARY d ON CLUSTER default (k UInt64, v UInt8) PRIMARY KEY k "
        "SOURCE(CLICKHOUSE(TABLE 't' PASSWORD 'hunter2')) LAYOUT(FLAT()) LIFETIME(0)"
    )
    await sql("GRANT ON CLUSTER default SELECT ON t TO u")
    assert await client(cluster, "r2")("SHOW GRANTS FOR u") == "GRANT SELECT ON default.t TO u\n"
    assert "box" in await client(cluster, "r2")("SHOW CREATE USER u")
    session = await cluster.observer()
    assert b"ON CLUSTER c_01 IDENTIFIED BY \\'[HIDDEN]\\'" in (await session.get(FIRST.root))[0]
    assert "hunter2" not in await sql("SELECT * FROM system.distributed_ddl_queue")
    shown = b"".join(each.data for each in await subtree(session, QUEUE, 3))
    assert b"hunter2" not in shown
    assert b"TABLE \\'[HIDDEN]\\' PASSWORD \\'[HIDDEN]\\'" in shown


async def test_kill_mutation_reaches_every_shard(cluster):
    sql = await with_rows(cluster)
    await sql("SYSTEM STOP MERGES ON CLUSTER default t")
    await sql(INCREMENT)
    await let_run()
    assert len(cells(await sql("KILL MUTATION ON CLUSTER default WHERE table = 't'"))) == 4
    await let_run()
    assert await everywhere(cluster, "SELECT count() FROM system.mutations") == ["0"] * 4


async def test_a_replica_that_cannot_become_leader_leaves_it_to_another(cluster):
    await cluster.start_shards(1, 2)
    sql = client(cluster)
    await sql(TABLE)
    await sql("ALTER TABLE t MODIFY SETTING replicated_can_become_leader = 0")
    await sql("ALTER TABLE t ON CLUSTER default ADD COLUMN c Int8")
    executed = await (await cluster.observer()).get(f"{SECOND.shards}/r1:9000,r2:9000/executed")
    assert executed[0] == b"r2:9000"


async def test_a_retryable_error_is_tried_four_times(cluster):
    await cluster.start_shards(1, 2)
    sql = client(cluster)
    await sql(TABLE)
    await sql("INSERT INTO t VALUES (1, 1)")
    with pytest.raises(ClickHouseError, match="maximum retries exceeded"):
        await sql("ALTER TABLE t ON CLUSTER default DELETE WHERE throwIf(v) SETTINGS mutations_sync = 1")
    assert await sql("SELECT count() FROM system.mutations") == "4\n"


async def test_which_errors_are_retried(cluster):
    await cluster.start_shards(1, 1)
    await client(cluster)(TABLE)
    worker, attempts = cluster.server("r1").ddl_queue.worker, Counter()
    statements = worker.statements

    class Failing:
        async def prepare(self, task, entry):
            async def fail():
                attempts[code] += 1
                raise error_class(code, name)("failed")

            return replace(await statements.prepare(task, entry), run=fail)

    worker.statements = Failing()
    retried = {173: "CANNOT_ALLOCATE_MEMORY", 202: "TOO_MANY_SIMULTANEOUS_QUERIES", 1001: "STD_EXCEPTION"}
    for code, name in (retried | {36: "BAD_ARGUMENTS"}).items():  # noqa: B007
        with pytest.raises(ClickHouseError):
            await client(cluster)(INCREMENT)
    assert attempts == dict.fromkeys(retried, 4) | {36: 1}


@pytest.mark.parametrize(("fault", "code"), [("session", 0), ("crash", 82), ("stop", 0)])
async def test_only_a_crash_before_the_status_repeats_the_statement(cluster, fault, code):
    await cluster.start_shards(1, 1)
    await client(cluster)("SYSTEM FLUSH LOGS ON CLUSTER default")
    server, executed = cluster.server("r1"), asyncio.Event()
    statements = server.ddl_queue.worker.statements

    async def run_and_linger(run):
        await run()
        executed.set()
        await asyncio.sleep(2)

    class Lingering:
        async def prepare(self, task, entry):
            prepared = await statements.prepare(task, entry)
            return replace(prepared, run=lambda: run_and_linger(prepared.run))

    server.ddl_queue.worker.statements = Lingering()
    await server.execute(EnqueueDdl("CREATE DATABASE d ON CLUSTER default", ("r1",)))
    await executed.wait()
    if fault == "session":
        cluster.service.expire(*cluster.service.sessions_of("r1"))
    else:
        await (cluster.kill if fault == "crash" else cluster.stop)("r1")
        await cluster.start("r1")
    await catch_up(cluster)
    status, _ = await (await cluster.observer()).get(SECOND.finished_on("r1:9000"))
    assert ExecutionStatus.from_bytes(status).code == code


async def test_without_the_coordinator_nothing_is_done(cluster):
    await cluster.start_shards(1, 1)
    cluster.world.network.cut("r1", "coordinator")
    await let_run(60)
    with pytest.raises(KeeperException, match="was not queued"):
        await client(cluster)("CREATE DATABASE d ON CLUSTER default")


async def test_bad_and_foreign_tasks_do_not_block_the_queue(cluster):
    await cluster.start_shards(1, 1)
    sql, session = client(cluster), await cluster.observer()
    await sql("CREATE DATABASE a ON CLUSTER default")
    for data in (
        b"\xff",
        DdlEntry("NOT SQL", ("r1:9000",)).to_bytes(),
        DdlEntry("DROP DATABASE a", ("r1:9000",)).to_bytes(),
        DdlEntry("DROP DATABASE a ON CLUSTER default", ("r1:12345",)).to_bytes(),
    ):
        await session.create(f"{QUEUE}/query-", data, sequential=True)
    await sql("CREATE TABLE a.t ON CLUSTER default (k UInt8) ENGINE = Memory")
    assert cells(await sql("SELECT status, exception_code FROM system.distributed_ddl_queue ORDER BY entry")) == [
        *(["Finished", "0"], ["Unknown", "\\N"], ["Finished", "62"], ["Finished", "80"]),
        *(["Inactive", "\\N"], ["Finished", "0"]),
    ]


async def test_cleanup_keeps_recent_active_and_foreign_tasks(cluster):
    cluster.settings = replace(cluster.settings, max_tasks_in_queue=2, cleanup_delay_period=1, task_max_lifetime=500)
    await cluster.start_shards(1, 1)
    sql, session = client(cluster), await cluster.observer()

    async def numbers_after(statements):
        for _ in range(statements):
            await let_run()
            await sql("SYSTEM FLUSH LOGS ON CLUSTER default")
        await let_run()
        return [TaskZnodes(name).number for name in await session.children(QUEUE)]

    await numbers_after(1)
    await session.create(FIRST.active_on("r9:9000"), ephemeral=True)
    await session.create(f"{QUEUE}/query-", DdlEntry("x", ("r1:12345",)).to_bytes(), sequential=True)
    assert await numbers_after(5) == [0, 1, 4, 5, 6]
    await session.delete(FIRST.active_on("r9:9000"))
    await let_run(500)
    assert (await numbers_after(1))[:-1] == [1]


async def test_a_clock_that_is_ahead_removes_no_task(cluster):
    await cluster.start_shards(1, 1)
    cluster.world.clocks["r1"].skew_seconds = 30 * 86400
    for _ in range(2):
        await let_run(100)
        await client(cluster)("SYSTEM FLUSH LOGS ON CLUSTER default")
    await let_run()
    assert len(await (await cluster.observer()).children(QUEUE)) == 2


async def test_the_cli_reaches_a_stopped_server_only_with_on_cluster(cluster):
    await cluster.start_shards(1, 2)
    await cluster.sql(TABLE)
    await cluster.kill("r2")
    await cluster.sql("CREATE DATABASE implied")
    await cluster.sql("ALTER TABLE t ON CLUSTER default ADD COLUMN c Int8, MODIFY COMMENT 'new'")
    assert cluster.world.now() < 30
    await cluster.start("r2")
    await catch_up(cluster)
    assert await cluster.sql("SELECT comment FROM system.tables WHERE name = 't'", "r2") == [("new",)]
    assert await cluster.sql("EXISTS DATABASE implied", "r2") == [(0,)]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["ReplicatedMergeTree", "ReplicatedMergeTree('/all', '{replica}')", "MergeTree"])
async def test_the_cli_implies_every_shard_once(cluster, engine):
    await cluster.start_shards(2, 2)
    await cluster.sql(f"CREATE TABLE t ENGINE = {engine} ORDER BY k AS SELECT 1 AS k, 0 AS v")
    await cluster.sql("ALTER TABLE t ADD COLUMN c Int8; ALTER TABLE t UPDATE v = v + 1 WHERE 1")
    await let_run(30)
    assert await everywhere(cluster, "SELECT v, c FROM t") == ["1\t0"] * 4
    await cluster.sql("TRUNCATE t")
    await cluster.settled()
    assert await everywhere(cluster, "SELECT count() FROM t") == ["0"] * 4


async def test_the_cli_refuses_to_leave_out_a_whole_shard_unless_told(cluster):
    await with_rows(cluster)
    await cluster.kill("r3", "r4")
    with pytest.raises(ClickHouseError, match="No replica of shard 02 is running, so nothing was done"):
        await cluster.sql("TRUNCATE t")
    assert await cluster.keys("r1") == [1]
    await cluster.sql("TRUNCATE t", "r1")
    await eventually(lambda: not cluster.parts("r2"))


@pytest.mark.slow
def test_the_simulation_plan_reaches_a_host_that_catches_up():
    assert any(CAUGHT_UP in simulate(seed, ALL_PLANS["ddl"]).sometimes for seed in range(1, 20))
