"""The znodes, refusals, status rows and SYSTEM statements of a Replicated database (DatabaseReplicated.cpp)."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.cluster import let_run
from tests.support.farm_database import NO_WAIT, ROOT, Farm, hives

UUID = "0b5e55ed-0000-4000-8000-00000000bee5"
EXPLICIT_PATH = hives("ReplicatedMergeTree('/bees/{shard}', '{replica}')", "t")
POPULATE = "CREATE MATERIALIZED VIEW v ENGINE = ReplicatedMergeTree ORDER BY hive POPULATE AS SELECT * FROM hives"


async def test_the_znodes(cluster):
    farm = await Farm.start(cluster)
    await farm(hives(name="`bee-hives`"), "r2")
    assert await farm.children("") == [
        *("counter", "first_replica_database_name", "log", "logs_to_keep", "max_log_ptr", "metadata", "replicas")
    ]
    assert await farm.children("log") == [f"query-000000000{number}" for number in (1, 2, 3)]
    assert (
        await farm.children("replicas") == await farm.children("log/query-0000000003/finished") == ["01|r1", "01|r2"]
    )
    assert await farm.children("counter") == await farm.children("log/query-0000000003/active") == []
    own = ["active", "digest", "log_ptr", "max_log_ptr_at_creation", "replica_group"]
    assert await farm.children("replicas/01|r1") == own
    assert await farm.children("log/query-0000000003") == ["active", "committed", "finished", "synced"]
    [database] = await farm("SELECT uuid FROM system.databases WHERE name = 'farm'")
    expected = {
        "": "DatabaseReplicated",
        "first_replica_database_name": "farm",
        "logs_to_keep": "1000",
        "max_log_ptr": "3",
        "replicas/01|r1": f"r1:9000:{database}",
        "replicas/01|r1/log_ptr": "3",
        "log/query-0000000003/committed": "01|r2",
    }
    assert {path: await farm.znode(path) for path in expected} == expected
    assert await farm.znode("replicas/01|r1/digest") == await farm.znode("replicas/01|r2/digest") != "0"
    uuid = await farm.uuid("bee-hives")
    assert (await farm.znode("metadata/bee%2Dhives")).startswith(f"ATTACH TABLE _ UUID '{uuid}'")
    assert uuid in await farm.znode("log/query-0000000003")
    await farm("DROP TABLE `bee-hives`")
    assert (await farm.children("metadata"), await farm.znode("replicas/01|r2/digest")) == ([], "0")


async def test_drop_database_is_local_and_the_last_replica_removes_the_znodes(cluster):
    farm = await Farm.start(cluster)
    await farm(hives())
    await farm.sync()
    await farm.leave("r1")
    assert await farm("TRUNCATE hives", "r2") == ["01 r2 OK 0 0"]
    await farm.leave("r2")
    assert not await (await cluster.observer()).exists(ROOT)


REFUSED = {
    "DETACH TABLE hives": "INCORRECT_QUERY",
    "RENAME TABLE hives TO hives": "INCORRECT_QUERY",
    "RENAME TABLE hives TO a, sold TO b": "NOT_IMPLEMENTED",
    "RENAME TABLE hives TO default.hives": "NOT_IMPLEMENTED",
    "EXCHANGE TABLES hives AND default.wild": "NOT_IMPLEMENTED",
    "RENAME TABLE default.wild TO farm.wild": "NOT_IMPLEMENTED",
    "RENAME TABLE hives TO sold": "TABLE_ALREADY_EXISTS",
    "RENAME TABLE absent TO a": "UNKNOWN_TABLE",
    "EXCHANGE TABLES hives AND absent": "UNKNOWN_TABLE",
    "DROP TABLE absent": "UNKNOWN_TABLE",
    "DROP TABLE hives ON CLUSTER default": "INCORRECT_QUERY",
    "ALTER TABLE hives ADD COLUMN kilos Int8": "DUPLICATE_COLUMN",
    "ALTER TABLE hives ADD COLUMN a Int8, MODIFY COMMENT 'b'": "NOT_IMPLEMENTED",
    "ALTER TABLE hives ADD COLUMN a Int8, MODIFY SETTING merge_with_ttl_timeout = 5": "NOT_IMPLEMENTED",
    "ALTER TABLE hives ADD COLUMN a Int8, DELETE WHERE 1": "NOT_IMPLEMENTED",
    "CREATE TABLE t ENGINE = ReplicatedMergeTree ORDER BY a AS SELECT 1 AS a": "SUPPORT_IS_DISABLED",
    POPULATE: "SUPPORT_IS_DISABLED",
    EXPLICIT_PATH: "BAD_ARGUMENTS",
    hives(): "TABLE_ALREADY_EXISTS",
    hives(name=f"t UUID '{UUID}'"): "BAD_ARGUMENTS",
    hives("ReplicatedMergeTree('/bees/{table}', '{replica}')", "t"): "INCORRECT_QUERY",
    "SYSTEM SYNC DATABASE REPLICA default": "BAD_ARGUMENTS",
    "SYSTEM SYNC DATABASE REPLICA absent": "UNKNOWN_DATABASE",
    "SYSTEM DROP DATABASE REPLICA '01|r1' FROM DATABASE farm": "TABLE_WAS_NOT_DROPPED",
    "SYSTEM DROP DATABASE REPLICA '01|r2' FROM DATABASE farm": "BAD_ARGUMENTS",
    "SYSTEM DROP DATABASE REPLICA '01|r9' FROM DATABASE farm": "BAD_ARGUMENTS",
    "SYSTEM DROP DATABASE REPLICA '01|r2/digest' FROM DATABASE farm": "BAD_ARGUMENTS",
    "SYSTEM DROP DATABASE REPLICA '01|r2' FROM DATABASE default": "BAD_ARGUMENTS",
    "SYSTEM DROP DATABASE REPLICA '01|r2' FROM ZKPATH '/estates'": "BAD_ARGUMENTS",
}


async def test_a_refused_statement_commits_nothing(cluster):
    farm = await Farm.start(cluster)
    await farm(f"{hives()}; {hives(name='sold')}; {hives('MergeTree', 'default.wild')}")
    end = await farm.znode("max_log_ptr")
    assert {sql: await farm.error(sql) for sql in REFUSED} == REFUSED
    only_replicated = {"database_replicated_allow_only_replicated_engine": 1}
    assert await farm.error(hives("MergeTree", "t"), **only_replicated) == "UNKNOWN_STORAGE"
    assert await farm.error(hives(), distributed_ddl_output_mode="never_throw") == "TABLE_ALREADY_EXISTS"
    assert await farm.znode("max_log_ptr") == end
    await farm("DROP TABLE sold ON CLUSTER farm")
    assert (await farm.agreed("SHOW TABLES"), await farm.columns()) == (["hives"], ["hive", "kilos"])


async def test_the_model_refuses_what_it_does_not_replicate(cluster):
    farm = await Farm.start(cluster, 1)
    await farm(f"{hives()}; CREATE TABLE boxes ENGINE = Alias(farm, hives)")
    for sql in (
        "DROP TABLE IF EMPTY hives",
        "CREATE TABLE t CLONE AS hives",
        "ALTER TABLE boxes ADD COLUMN a Int8",
        "CREATE MATERIALIZED VIEW v REFRESH EVERY 1 DAY TO hives AS SELECT 1 AS hive",
        "CREATE DATABASE other ENGINE = Replicated('second:/other')",
        "CREATE DATABASE other ENGINE = Replicated('/other') SETTINGS collection_name = 'c'",
    ):
        assert await farm.error(sql) == "NOT_IMPLEMENTED", sql


async def test_settings_lift_refusals(cluster):
    farm = await Farm.start(cluster)
    await farm(hives(name=f"hives UUID '{UUID}'"), database_replicated_allow_explicit_uuid=1)
    await farm(hives(name=f"sold UUID '{UUID}'"), database_replicated_allow_explicit_uuid=2)
    assert await farm.uuid("hives") == UUID != await farm.uuid("sold")
    await farm(EXPLICIT_PATH, database_replicated_allow_replicated_engine_arguments=2)
    assert "/bees" not in await farm.znode("metadata/t")
    await farm(POPULATE, database_replicated_allow_heavy_create=1)
    await farm("DETACH TABLE sold", database_replicated_always_detach_permanently=1)
    assert await farm.agreed("SHOW TABLES NOT LIKE '.%'") == ["hives", "t", "v"]


async def test_a_lagging_replica_does_not_initiate(cluster):
    farm = await Farm.start(cluster, settings="max_replication_lag_to_enqueue = 2")
    with farm.stalled("r2"):
        await farm("CREATE VIEW a AS SELECT 1", **NO_WAIT)
        assert await farm.error(hives(), "r2", database_replicated_initial_query_timeout_sec=2) == "UNFINISHED"
        await farm("CREATE VIEW b AS SELECT 1", **NO_WAIT)
        assert await farm.error(hives(), "r2") == "NOT_A_LEADER"
    await farm.sync()
    assert await farm("SHOW TABLES") == ["a", "b"]


BAD_ENGINES = {
    "('', 's', 'r')": "BAD_ARGUMENTS",
    "('/new', '', 'r')": "BAD_ARGUMENTS",
    "('/new', 's', '')": "BAD_ARGUMENTS",
    "('/new', 's/t', 'r')": "BAD_ARGUMENTS",
    "('/new', 's', 'r|q')": "BAD_ARGUMENTS",
    "('/new', 's', 'r', 'extra')": "BAD_ARGUMENTS",
    "('/new', 1, 'r')": "BAD_ARGUMENTS",
    "('/new', '{absent}', 'r')": "NO_ELEMENTS_IN_CONFIG",
    "('/new', 's', 'r') SETTINGS absent = 1": "UNKNOWN_SETTING",
    "('/new', 's', 'r') SETTINGS logs_to_keep = 0": "BAD_ARGUMENTS",
    "('/estates', 's', 'r')": "BAD_ARGUMENTS",
    f"('{ROOT}', '01', 'r1')": "REPLICA_ALREADY_EXISTS",
}


async def test_a_bad_engine_clause_leaves_nothing(cluster):
    farm = await Farm.start(cluster, joined=1)
    session, create = await cluster.observer(), "CREATE DATABASE other ENGINE = Replicated"
    paths = ("/", "/estates", f"{ROOT}/replicas", f"{ROOT}/log")
    before = [await session.children(path) for path in paths]
    assert {rest: await farm.error(create + rest, "r2") for rest in BAD_ENGINES} == BAD_ENGINES
    await farm.error(f"{create}('/new') SETTINGS max_broken_tables_ratio = 'half'", "r2")
    assert await farm.error("CREATE DATABASE farm ENGINE = Replicated('/new')") == "DATABASE_ALREADY_EXISTS"
    await farm("CREATE DATABASE IF NOT EXISTS farm ENGINE = Replicated('/new')")
    assert [await session.children(path) for path in paths] == before
    assert await farm("EXISTS DATABASE other", "r2") == ["0"]


async def test_engine_arguments_are_evaluated_and_normalized(cluster):
    farm = await Farm.start(cluster, 1, joined=0)
    await farm("CREATE DATABASE farm ENGINE = Replicated('estates/{database}/', upper('s'), 'barn' || '7')")
    assert await farm.children("replicas") == ["S|barn7"]


DONE = ["01 r1 OK 1 0", "01 r2 OK 0 0"]
BUSY = ["01 r1 OK 1 1", "01 r2 IN_PROGRESS 1 1"]
QUEUED = ["01 r1 OK 1 0", "01 r2 QUEUED 1 0"]
TIMEOUT = "TIMEOUT_EXCEEDED"


@pytest.mark.parametrize(
    ("mode", "healthy", "busy", "offline"),
    [
        ("throw", DONE, TIMEOUT, TIMEOUT),
        ("none", [], TIMEOUT, TIMEOUT),
        ("null_status_on_timeout", DONE, BUSY, QUEUED),
        ("never_throw", DONE, BUSY, QUEUED),
        ("throw_only_active", DONE, TIMEOUT, QUEUED),
        ("none_only_active", [], TIMEOUT, []),
        ("null_status_on_timeout_only_active", DONE, BUSY, QUEUED),
    ],
)
async def test_the_status_rows(cluster, mode, healthy, busy, offline):
    farm = await Farm.start(cluster)

    async def check(view, expected, *, times_out):
        started, run = cluster.world.now(), farm.error if expected == TIMEOUT else farm
        settings = {"distributed_ddl_output_mode": mode, "distributed_ddl_task_timeout": 8}
        assert await run(f"CREATE VIEW {view} AS SELECT 1", **settings) == expected
        assert (cluster.world.now() - started) // 8 == times_out

    await check("a", healthy, times_out=False)
    with farm.stalled("r2"):
        await check("b", busy, times_out=True)
    await let_run()
    await cluster.stop("r2")
    await check("c", offline, times_out=not mode.endswith("only_active"))
    await cluster.start("r2")
    assert await farm("SYSTEM SYNC DATABASE REPLICA farm; SHOW TABLES", "r2") == ["a", "b", "c"]


async def test_timeout_zero_does_not_wait_and_a_negative_one_has_no_limit(cluster):
    farm = await Farm.start(cluster)
    await cluster.stop("r2")
    assert await farm(hives("MergeTree"), **NO_WAIT) == []
    drop = asyncio.create_task(farm("DROP TABLE hives FORMAT TSVWithNames", distributed_ddl_task_timeout=-1))
    await let_run(200)
    await cluster.start("r2")
    assert await drop == ["shard replica status num_hosts_remaining num_hosts_active", *DONE]


async def test_system_clusters(cluster):
    farm = await Farm.start(cluster, shards=2, joined=3)
    await farm(hives("MergeTree"))
    await let_run()
    await cluster.stop("r2")
    await farm("TRUNCATE hives; DROP TABLE hives", distributed_ddl_output_mode="none_only_active")
    query = """SELECT shard_num, replica_num, database_shard_name, database_replica_name, is_local, is_active,
        replication_lag FROM system.clusters WHERE cluster = 'farm'"""
    assert await farm(query, "r3") == ["1 1 01 r1 0 1 0", "1 2 01 r2 0 0 2", "2 1 02 r3 1 1 0"]
    assert await farm(query, "r4") == []


@pytest.mark.parametrize(
    "target", ["'01|r2'", "'r2' FROM SHARD '01' FROM DATABASE farm", f"'01|r2' FROM ZKPATH '{ROOT}'"]
)
async def test_a_dropped_replica_is_not_awaited_and_can_join_again(cluster, target):
    farm = await Farm.start(cluster)
    await cluster.stop("r2")
    await farm(f"SYSTEM DROP DATABASE REPLICA {target}")
    assert await farm(hives()) == ["01 r1 OK 0 0"]
    await cluster.start("r2")
    assert await farm.error(hives(name="sold"), "r2") == "NO_ZOOKEEPER"
    await farm.leave("r2")
    await farm.join("r2")
    await farm.sync()


async def test_a_power_loss_neither_repeats_entries_nor_causes_recovery(cluster, caplog):
    farm = await Farm.start(cluster, settings="logs_to_keep = 70")
    await farm(f"{hives('MergeTree')} SETTINGS fsync_after_insert = 1, fsync_part_directory = 1; TRUNCATE hives")
    await farm.each("INSERT INTO hives VALUES (7, 31)")
    shown = await farm.agreed("SHOW CREATE DATABASE farm")
    for name in farm.members:
        cluster.world.crash(name, lose_unsynced=True)
    await cluster.start(*farm.members)
    assert await farm("RENAME TABLE hives TO boxes") == DONE
    assert await farm.agreed("SELECT * FROM boxes") == ["7 31"]
    assert await farm.agreed("SHOW CREATE DATABASE farm") == shown
    assert "is lost" not in caplog.text


async def test_a_follower_shuts_down_while_it_creates_a_table(cluster):
    farm = await Farm.start(cluster)
    for number in range(8):
        await farm(hives("MergeTree", f"field{number}"), **NO_WAIT)
        await let_run(number * 0.005)
        await farm.restart("r2")
        await farm.sync()


async def test_a_replica_is_reported_only_once_it_can_use_the_table(cluster):
    farm = await Farm.start(cluster)
    for number in range(4):
        await farm(hives(name=f"field{number}"))
        assert not cluster.server("r2").replicated_table("farm", f"field{number}").state.is_readonly
