"""SYSTEM RESTORE DATABASE REPLICA (ClickHouse: DatabaseReplicated.cpp, and its test `test_restore_db_replica`)."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import patch

import pytest

from clickhouse_sim.simulation.workloads.operator import lose_tree
from replica.api.errors import ClickHouseError
from replica.protocol.configured import Configured
from replica.protocol.topology import Topology
from tests.support.cluster import SESSION_SECONDS, let_run
from tests.support.farm_database import NO_WAIT, ROOT, Farm, hives

RESTORE = "SYSTEM RESTORE DATABASE REPLICA farm"
RESTORE_TABLE = "SYSTEM RESTORE REPLICA hives"
TABLES = (
    "SELECT database, name, uuid, create_table_query FROM system.tables WHERE database LIKE 'farm%' ORDER BY 1, 2"
)
NAMES = "SELECT name FROM system.tables WHERE database = 'farm' ORDER BY 1"
SET_ASIDE = "SELECT database, total_rows FROM system.tables WHERE database LIKE 'farm_broken%' ORDER BY 1"
REGISTRATION = "Create,Create,Create,Create,Create,Create,Delete"


async def lose_everything(farm: Farm) -> None:
    """The servers' sessions end too, because their znodes are gone."""
    session = await farm.cluster.observer()
    for name in await session.children("/"):
        if name not in ("keeper", "zookeeper"):
            await lose_tree(session, f"/{name}")
    await let_run(2 * SESSION_SECONDS)


async def with_a_lagging_replica(cluster, missed: str) -> Farm:
    """r2 is down while r1 runs `missed`, and starts after the loss."""
    farm = await Farm.start(cluster)
    await farm(f"{hives()}; {hives('MergeTree', 'notes')}; INSERT INTO hives VALUES (1, 10)")
    await farm.each("INSERT INTO notes VALUES (2, 20)")
    await farm.sync()
    await cluster.stop("r2")
    await farm(missed, **NO_WAIT)
    await let_run()
    await lose_everything(farm)
    await cluster.start("r2")
    return farm


@pytest.mark.parametrize("tables_first", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
async def test_the_coordinator_loses_all_its_data(cluster, restarts, tables_first):
    farm = await Farm.start(cluster, shards=2, joined=3)
    await farm(f"""{hives()}; {hives("MergeTree", "`field-notes`")}; ALTER TABLE hives ADD COLUMN queen UInt8;
        CREATE MATERIALIZED VIEW copies ENGINE = MergeTree ORDER BY hive AS SELECT hive FROM hives;
        {hives("MergeTree", "shed")}; DETACH TABLE shed PERMANENTLY""")
    for name, hive in (("r1", 1), ("r3", 3)):
        await farm(f"INSERT INTO hives (hive) VALUES ({hive}); INSERT INTO `field-notes` VALUES ({hive}, 0)", name)
    await farm.sync()
    before = await farm.each(TABLES)
    await lose_everything(farm)
    if restarts:
        for name in farm.members:
            await farm.restart(name)
    with pytest.raises(ClickHouseError, match=f"{RESTORE}, first on the server with the newest") as caught:
        await farm(hives(name="sold"))
    assert caught.value.code == 225

    if tables_first:
        await farm.each(RESTORE_TABLE)
    await farm.each(RESTORE)
    assert await farm.agreed("SELECT is_active FROM system.clusters WHERE cluster = 'farm'") == ["1"] * 3
    if not tables_first:
        assert await farm.agreed("SELECT is_readonly FROM system.replicas") == ["1"]
        await farm.each(RESTORE_TABLE)
    assert await farm.each(TABLES) == before

    await farm("ATTACH TABLE shed; ALTER TABLE hives DROP COLUMN queen", "r2")
    await farm.join("r4")
    await farm.sync()
    assert await farm.columns() == ["hive", "kilos"]
    assert await farm.each("SELECT hive FROM hives") == [["1"], ["1"], ["3"], ["3"]]
    assert await farm.each("SELECT hive FROM `field-notes`") == [["1"], [], ["3"], []]


async def test_on_cluster(cluster):
    farm = await Farm.start(cluster, shards=2)
    await farm(hives("MergeTree"))
    before = await farm.agreed(TABLES)
    await lose_everything(farm)
    await farm("SYSTEM RESTORE DATABASE REPLICA ON CLUSTER default farm")
    assert await farm.agreed(TABLES) == before
    assert len(await farm("DROP TABLE hives")) == 4


@pytest.mark.parametrize("lost", [ROOT, f"{ROOT}/replicas", f"{ROOT}/replicas/01|r1"])
async def test_znodes_are_removed_under_a_running_worker(cluster, lost):
    farm = await Farm.start(cluster, joined=1)
    await farm(f"{hives()}; INSERT INTO hives VALUES (1, 10)")
    await lose_tree(await cluster.observer(), lost)
    await farm(f"{RESTORE}; RENAME TABLE hives TO boxes")
    await farm.join("r2")
    await farm.sync()
    assert await farm.agreed("SELECT * FROM boxes") == ["1 10"]


async def test_a_dropped_replica_takes_the_stored_definitions(cluster):
    farm = await Farm.start(cluster)
    await farm(f"{hives()}; {hives('MergeTree', 'notes')}")
    await farm("INSERT INTO notes VALUES (2, 20)", "r2")
    await cluster.stop("r2")
    await farm("""SYSTEM DROP DATABASE REPLICA '01|r2'; ALTER TABLE hives ADD COLUMN queen UInt8;
        RENAME TABLE hives TO boxes; INSERT INTO boxes VALUES (1, 10, 1)""")
    await cluster.start("r2")
    with pytest.raises(ClickHouseError, match=f"{RESTORE}\n"):
        await farm("DROP TABLE notes", "r2")
    await farm(RESTORE, "r2")
    await farm.sync()
    assert await farm.agreed("SELECT * FROM boxes") == ["1 10 1"]
    assert await farm.each("SELECT * FROM notes") == [[], ["2 20"]]


MISSED = f"{hives(name='sold')}; INSERT INTO sold VALUES (3, 30); ALTER TABLE notes ADD COLUMN queen UInt8"


async def test_the_newest_server_is_restored_first(cluster):
    farm = await with_a_lagging_replica(cluster, f"{MISSED}; ALTER TABLE hives ADD COLUMN queen UInt8")
    await farm("SYSTEM RESTORE REPLICA sold")
    await farm.each(RESTORE_TABLE)
    await farm.each(RESTORE)
    await farm.sync()
    assert await farm.agreed("SELECT * FROM sold") == ["3 30"]
    assert await farm.agreed("SELECT * FROM hives") == ["1 10 0"]
    assert await farm.each(SET_ASIDE) == [[], ["farm_broken_tables 1"]]


async def test_a_lagging_server_that_is_restored_first_wins(cluster):
    farm = await with_a_lagging_replica(cluster, f"{MISSED}; RENAME TABLE hives TO boxes; CREATE VIEW v AS SELECT 1")
    await farm(RESTORE, "r2")
    await farm(RESTORE)
    assert await farm.agreed(NAMES) == ["hives", "notes"]
    assert await farm.agreed("SELECT * FROM hives") == ["1 10"]
    assert await farm.each(SET_ASIDE) == [["farm_broken_replicated_tables 1", "farm_broken_tables 1"], []]


async def test_a_table_that_recovery_creates_before_it_is_restored_starts_empty(cluster):
    farm = await with_a_lagging_replica(cluster, MISSED)
    await farm.each(RESTORE)
    await farm("SYSTEM RESTORE REPLICA sold")
    assert await farm.agreed("SELECT * FROM sold") == []
    await farm("ALTER TABLE sold ATTACH PARTITION tuple()")
    assert await farm.agreed("SELECT * FROM sold") == ["3 30"]


async def test_a_replicated_default_database_waits_for_the_statement(cluster):
    farm = await Farm.start(
        cluster, shards=replace(Topology.uniform(1, 2), configured=Configured(deployment="operator")), joined=0
    )
    await farm(f"{hives('MergeTree')}; INSERT INTO hives VALUES (1, 10)")
    await lose_everything(farm)
    for name in ("r2", "r1"):
        await farm("SYSTEM RESTORE DATABASE REPLICA default", name)
        await let_run(30)
    assert await farm("RENAME TABLE hives TO boxes; SELECT * FROM boxes") == ["1 10"]


async def test_a_shard_that_has_missed_an_alter_keeps_its_columns(cluster):
    farm = await Farm.start(cluster, 1, shards=2)
    await farm(hives())
    await cluster.stop("r2")
    await farm("ALTER TABLE hives ADD COLUMN queen UInt8", **NO_WAIT)
    await let_run()
    await lose_everything(farm)
    await cluster.start("r2")
    await farm.each(f"{RESTORE_TABLE}; {RESTORE}")
    assert [len(columns) for columns in await farm.each("DESCRIBE hives")] == [3, 2]
    await farm("ALTER TABLE hives ADD COLUMN IF NOT EXISTS queen UInt8", "r2")
    await farm.sync()


async def test_an_unreadable_definition_is_not_published(cluster):
    farm = await Farm.start(cluster, 1)
    await farm(hives("MergeTree"))
    await lose_everything(farm)
    with patch("replica.server.service.databases.is_unreadable", return_value=True):
        assert await farm.error(RESTORE) == "BAD_ARGUMENTS"
    assert not await (await cluster.observer()).exists(ROOT)


async def test_definitions_that_exceed_one_request(cluster):
    farm = await Farm.start(cluster, 1)
    for number in range(12):
        await farm(f"{hives('MergeTree', f'field{number}')} COMMENT '{'z' * 100_000}'")
    await lose_everything(farm)
    with pytest.raises(ClickHouseError, match=r"keeper_max_request_size.*Raise the limit"):
        await farm(RESTORE)
    assert not await (await cluster.observer()).exists(ROOT)


async def test_refusals(cluster):
    farm = await Farm.start(cluster)
    await farm(RESTORE)  # as in ClickHouse, the digest of an empty database is that of a new replica
    await farm(hives())
    assert await farm.error(RESTORE) == "REPLICA_ALREADY_EXISTS"
    assert await farm.error("SYSTEM RESTORE DATABASE REPLICA default") == "BAD_ARGUMENTS"
    assert await farm.error("SYSTEM RESTORE DATABASE REPLICA ranch") == "UNKNOWN_DATABASE"
    async with farm.partitioned("r2"):
        assert await farm.error(RESTORE, "r2") == "KEEPER_EXCEPTION"
    assert len(await farm("DROP TABLE hives")) == 2


async def test_another_server_has_taken_the_name(cluster):
    farm = await Farm.start(cluster, joined=1)
    await lose_everything(farm)
    await farm(f"CREATE DATABASE farm ENGINE = Replicated('{ROOT}', '01', 'r1')", "r2")
    assert await farm.error(RESTORE) == "REPLICA_ALREADY_EXISTS"


@pytest.mark.parametrize("fault", ["lose_next_request", "lose_next_reply"])
async def test_a_lost_connection_leaves_all_znodes_or_none(cluster, fault):
    farm = await Farm.start(cluster)
    await farm(hives("MergeTree"))
    before = await farm.agreed(TABLES)
    await lose_everything(farm)
    getattr(cluster.world.network, fault)("r1", REGISTRATION)
    assert await farm.error(RESTORE) == "KEEPER_EXCEPTION"
    await let_run(2 * SESSION_SECONDS)
    if fault == "lose_next_request":
        assert not await (await cluster.observer()).exists(ROOT)
        await farm(RESTORE)
    await farm(RESTORE, "r2")
    await farm.sync()
    assert await farm.agreed(TABLES) == before


async def test_recovery_continues_after_a_crash(cluster):
    farm = await with_a_lagging_replica(cluster, hives("MergeTree", "sold"))
    await farm(RESTORE)
    with farm.stalled("r2", "recover"):
        await farm(RESTORE, "r2")
        await cluster.kill("r2")
    await cluster.start("r2")
    await farm("SYSTEM SYNC DATABASE REPLICA farm", "r2")
    assert await farm.agreed(NAMES) == ["hives", "notes", "sold"]
    assert await farm.agreed(SET_ASIDE) == []
