"""The scenarios of ClickHouse's tests/integration/test_replicated_database, restated with its expectations.

Each docstring starts with the upstream name. The source is commit 02e9abe7bd3d5ae6e5b7051f158c0134b855b7e1 of the
fork erickirt/ClickHouse. The expectations come from that file, not from a running ClickHouse.
"""

from __future__ import annotations

import asyncio

import pytest

from clickhouse_sim.inspector.znodes import subtree
from replica.api.errors import ClickHouseError, MemoryLimitExceeded, TimeoutExceeded
from tests.support.cluster import let_run
from tests.support.farm_database import NO_WAIT, Farm, differs, hives

pytestmark = pytest.mark.slow

both_engines = pytest.mark.parametrize("engine", ["MergeTree", "ReplicatedMergeTree"])
ROWS = "SELECT * FROM hives ORDER BY ALL"
DETACHED = "SELECT name FROM system.detached_parts"


def dictionary(name, table):
    source = f"SOURCE(CLICKHOUSE(DB 'farm' TABLE '{table}'))"
    return (
        f"CREATE DICTIONARY {name} (hive UInt64, kilos UInt32) PRIMARY KEY hive {source} LAYOUT(HASHED) LIFETIME(0)"
    )


async def with_one_part(cluster, engine):
    """Return two replicas that have the same part, and its name."""
    farm = await Farm.start(cluster)
    await farm(hives(engine))
    await farm.each("INSERT INTO hives VALUES (7, 31)")
    await cluster.settled()
    [part] = await farm.agreed("SELECT _part FROM hives")
    return farm, part


@pytest.mark.parametrize("flatten", [pytest.param(0, marks=differs("flatten_nested = 0 is refused")), 1])
async def test_nested_columns_keep_their_form(cluster, flatten):
    """flatten_nested"""
    farm = await Farm.start(cluster, 3, joined=2)
    await farm(
        """CREATE TABLE hives (hive UInt16, frames Nested(slot Int8, wax Float32))
            ENGINE = ReplicatedMergeTree ORDER BY hive""",
        flatten_nested=flatten,
    )
    await farm.join("r3")
    await farm.sync()
    assert await farm.columns() == ["hive", *(["frames.slot", "frames.wax"] if flatten else ["frames"])]


@differs("the inner table is flattened, and then lacks the selected column; also in an Atomic database")
async def test_a_view_selects_a_nested_value(cluster):
    """flatten_nested"""
    farm = await Farm.start(cluster, 3, joined=2)
    await farm(hives())
    await farm("""CREATE MATERIALIZED VIEW pairs ENGINE = ReplicatedMergeTree ORDER BY hive
        AS SELECT hive, [(hive, 2)]::Nested(box UInt16, tier Int8) AS stack FROM hives""")
    await farm.join("r3")
    await farm.sync()


async def test_a_replicated_table_gets_the_default_arguments(cluster):
    """create_replicated_table"""
    farm = await Farm.start(cluster)
    allowed = {"database_replicated_allow_replicated_engine_arguments": 1}
    assert await farm.error(hives("ReplicatedMergeTree('/bees', 'only')"), **allowed) == "INCORRECT_QUERY"
    old = (
        "CREATE TABLE t (day Date, hive Int8) ENGINE = ReplicatedMergeTree('/b/{shard}', '{replica}', day, hive, 64)"
    )
    assert await farm.error(old, **allowed) == "BAD_ARGUMENTS"
    await farm(hives())
    shown = await farm.agreed("SHOW CREATE hives FORMAT TSVRaw")
    assert "ENGINE = ReplicatedMergeTree('/clickhouse/tables/{uuid}/{shard}', '{replica}')" in shown


@both_engines
async def test_column_changes_reach_old_and_new_replicas(cluster, engine):
    """simple_alter_table"""
    farm = await Farm.start(cluster, 3, joined=2)
    await farm(f"""{hives(engine)};
        ALTER TABLE hives ADD COLUMN queen Nested(born Date, mark String) AFTER hive;
        ALTER TABLE hives ADD COLUMN queen.eggs Array(Int32) AFTER queen.born;
        ALTER TABLE hives ADD COLUMN breed String AFTER queen""")
    await farm.sync()
    assert await farm.columns() == ["hive", "queen.born", "queen.eggs", "queen.mark", "breed", "kilos"]
    await farm.join("r3")
    await farm("ALTER TABLE hives DROP COLUMN queen; ALTER TABLE hives RENAME COLUMN breed TO queen")
    await farm.sync()
    assert await farm.columns() == ["hive", "queen", "kilos"]


@both_engines
async def test_delete_reaches_every_shard(cluster, engine):
    """delete_from_table"""
    farm = await Farm.start(cluster, 1, shards=2)
    await farm(f"{hives(engine)}; INSERT INTO hives VALUES (3, 0), (4, 18)")
    await farm("INSERT INTO hives VALUES (5, 22), (6, 0)", "r2")
    await farm("DELETE FROM hives WHERE kilos = 0")
    await let_run(10)
    assert await farm.agreed("SELECT * FROM cluster(farm, farm.hives) ORDER BY hive") == ["4 18", "5 22"]


@both_engines
async def test_only_the_table_replicates_attach_part(cluster, engine):
    """alter_attach"""
    farm = await Farm.start(cluster)
    await farm(f"{hives(engine)}; {hives('MergeTree', 'default.wild')}; INSERT INTO default.wild VALUES (9, 12)")
    data = cluster.folder / "r1/data"
    (data / "default/wild/all_1_1_0").copy(data / "farm/hives/detached/all_1_1_0")
    await farm("ALTER TABLE hives ATTACH PART 'all_1_1_0'")
    await farm.sync()
    assert await farm.each(ROWS) == [["9 12"], [] if engine == "MergeTree" else ["9 12"]]


@both_engines
async def test_only_the_table_replicates_drop_part(cluster, engine):
    """alter_drop_part"""
    farm, part = await with_one_part(cluster, engine)
    await farm(f"ALTER TABLE hives DROP PART '{part}'")
    await farm.sync()
    assert await farm.each(ROWS) == [[], ["7 31"] if engine == "MergeTree" else []]


@both_engines
async def test_only_the_table_replicates_detach_part_and_drop_detached_is_local(cluster, engine):
    """alter_detach_part, alter_drop_detached_part"""
    farm, part = await with_one_part(cluster, engine)
    await farm(f"ALTER TABLE hives DETACH PART '{part}'")
    await farm.sync()
    if engine == "MergeTree":
        assert await farm(DETACHED, "r2") == []
        await farm(f"ALTER TABLE hives DETACH PART '{part}'", "r2")
    assert await farm.agreed(DETACHED) == [part]
    await farm(f"ALTER TABLE hives DROP DETACHED PART '{part}'", allow_drop_detached=1)
    await farm.sync()
    assert await farm.each(DETACHED) == [[], [part]]


@both_engines
async def test_drop_partition_on_the_cluster_of_the_database(cluster, engine):
    """alter_drop_partition"""
    farm = await Farm.start(cluster, shards=2, joined=3)
    await farm(hives(engine))
    await farm.each("INSERT INTO hives VALUES (7, 31)")
    await farm("ALTER TABLE hives ON CLUSTER farm DROP PARTITION tuple()", alter_sync=2)
    assert await farm("SELECT count() FROM clusterAllReplicas(farm, farm.hives)") == ["0"]


async def test_fetch_part_is_local(cluster):
    """alter_fetch"""
    farm, part = await with_one_part(cluster, "ReplicatedMergeTree")
    path = f"/clickhouse/tables/{await farm.uuid('hives')}/{{shard}}"
    await farm(f"{hives(name='sold')}; ALTER TABLE sold FETCH PART '{part}' FROM '{path}'")
    await farm.sync()
    assert await farm.each(DETACHED) == [[part], []]


async def test_several_initiators_while_a_replica_is_down(cluster):
    """alters_from_different_replicas"""
    farm = await Farm.start(cluster, 3)
    await farm(hives("MergeTree"))
    await cluster.kill("r3")
    with pytest.raises(TimeoutExceeded, match="1 of 3 hosts"):
        await farm("ALTER TABLE hives ADD COLUMN site String", "r2", distributed_ddl_task_timeout=2)
    for name, column, mode in (("r1", "mites", "never_throw"), ("r2", "drones", "null_status_on_timeout")):
        alter = f"ALTER TABLE hives ADD COLUMN {column} Int32 AFTER kilos"
        rows = await farm(alter, name, distributed_ddl_task_timeout=2, distributed_ddl_output_mode=mode)
        assert rows[-1] == "01 r3 QUEUED 1 0"
    await cluster.start("r3")
    await farm("ALTER TABLE hives ADD COLUMN owner String FIRST")
    assert await farm.columns() == ["owner", "hive", "kilos", "drones", "mites", "site"]


async def test_a_shard_is_added_and_a_replica_is_replaced(cluster):
    """alters_from_different_replicas"""
    farm = await Farm.start(cluster, shards=2, joined=2)
    await farm(f"""{hives("MergeTree")};
        CREATE TABLE all_hives AS hives ENGINE = Distributed(farm, farm, hives, hive);
        DROP TABLE hives SYNC; {hives()}; INSERT INTO all_hives VALUES (1, 10), (2, 20), (3, 30)""")
    await farm.restart("r1")
    await farm.join("r3")
    await farm.join("r4")
    await farm("SYSTEM FLUSH DISTRIBUTED all_hives; ALTER TABLE hives UPDATE kilos = kilos + 4 WHERE hive > 0")
    rows = await farm("ALTER TABLE hives DELETE WHERE hive = 2")
    assert sorted(row[:8] for row in rows) == ["01 r1 OK", "01 r2 OK", "02 r3 OK", "02 r4 OK"]
    layout = "SELECT host_name, shard_num, replica_num FROM system.clusters WHERE cluster = 'farm'"
    assert await farm(layout) == ["r1 1 1", "r2 1 2", "r3 2 1", "r4 2 2"]
    await farm.leave("r1")
    await farm.join("r1")
    await let_run(10)
    await farm.sync()
    assert await farm.agreed("SELECT * FROM all_hives ORDER BY hive") == ["1 14", "3 34"]


async def test_a_lost_replica_keeps_renames_or_sets_aside_its_tables(cluster):
    """recover_staled_replica"""
    farm = await Farm.start(cluster, settings="logs_to_keep = 4")
    replicated, local = ["hives", "east", "west", "north", "sold"], ["same", "wider"]
    await farm(";".join([*(hives(name=name) for name in replicated), *(hives("MergeTree", name) for name in local)]))
    await farm(f"""CREATE TABLE notes AS hives ENGINE = Memory; {dictionary("yields", "east")};
        CREATE MATERIALIZED VIEW feed ENGINE = ReplicatedMergeTree ORDER BY hive AS SELECT * FROM hives;
        CREATE MATERIALIZED VIEW echo ENGINE = ReplicatedMergeTree ORDER BY hive AS SELECT * FROM hives""")
    for number, name in enumerate([*replicated, *local, "notes"]):
        await farm(f"INSERT INTO {name} VALUES ({number}, 5)", "r2")
    await farm.sync()
    async with farm.partitioned("r2"):
        await farm.error("DROP TABLE same", "r2")
        await farm(
            f"""DROP DICTIONARY yields; {dictionary("yields", "hives")}; DROP TABLE sold;
            ALTER TABLE wider ADD COLUMN mites UInt32; ALTER TABLE hives ADD COLUMN mites UInt32;
            ALTER TABLE `.inner_id.{await farm.uuid("feed")}` MODIFY COLUMN kilos DEFAULT 8;
            ALTER TABLE feed MODIFY QUERY SELECT hive, mites AS kilos FROM hives;
            EXCHANGE TABLES east AND west; EXCHANGE TABLES west AND north; RENAME TABLE north TO south;
            RENAME TABLE echo TO copies; RENAME TABLE notes TO diary; CREATE TABLE spare AS diary""",
            **NO_WAIT,
        )
    await farm.sync()
    kept = {"hives": 0, "feed": 0, "copies": 0, "yields": 0, "south": 1, "east": 2, "west": 3, "same": 5}
    for name, number in kept.items():
        assert await farm(f"SELECT hive FROM {name}", "r2") == [str(number)], name
    assert await farm("SELECT hive FROM wider UNION ALL SELECT hive FROM diary", "r2") == []
    end = await farm.znode("max_log_ptr")
    for database, name, row in (("broken_tables", "wider", "6 5"), ("broken_replicated_tables", "sold", "4 5")):
        [table] = await farm(f"SHOW TABLES FROM farm_{database} NOT LIKE 'notes%'", "r2")
        assert table.startswith(f"{name}_{end}_")
        assert await farm(f"SELECT * FROM farm_{database}.{table}", "r2") == [row]
    await farm("DROP TABLE spare", "r2")
    assert await farm.agreed("EXISTS spare") == ["0"]


@differs("a Memory table with rows is moved to farm_broken_tables")
async def test_a_lost_replica_drops_an_outdated_memory_table(cluster):
    """recover_staled_replica"""
    farm = await Farm.start(cluster, settings="logs_to_keep = 1")
    await farm("CREATE TABLE notes (line String) ENGINE = Memory; INSERT INTO notes VALUES ('swarm')", "r2")
    async with farm.partitioned("r2"):
        await farm(f"RENAME TABLE notes TO diary; {hives()}; DROP TABLE hives", **NO_WAIT)
    await farm.sync()
    assert await farm("SELECT name FROM system.tables WHERE database = 'farm_broken_tables'", "r2") == []


async def test_recovery_creates_a_chain_of_dependents(cluster):
    """recover_staled_replica_many_mvs. Each name sorts before those that it depends on."""
    farm = await Farm.start(cluster, settings="logs_to_keep = 2")
    filled = "ENGINE = MergeTree ORDER BY hive POPULATE AS SELECT * FROM"
    async with farm.partitioned("r2"):
        await farm(
            f"""{hives(name="z")}; {hives(name="y")}; CREATE MATERIALIZED VIEW x TO y AS SELECT * FROM z;
            CREATE VIEW w AS SELECT * FROM x; CREATE MATERIALIZED VIEW v {filled} y""",
            **NO_WAIT,
        )
        await farm(
            f"""CREATE MATERIALIZED VIEW u {filled} `.inner_id.{await farm.uuid("v")}`; {dictionary("`2t`", "u")};
            CREATE VIEW `1s` AS SELECT hive FROM (SELECT hive FROM `2t` JOIN w USING hive) AS j JOIN z USING hive""",
            **NO_WAIT,
        )
    await farm.sync()
    assert await farm("INSERT INTO z VALUES (8, 1); SELECT * FROM `1s`", "r2") == ["8"]


async def test_a_server_starts_without_the_coordinator(cluster):
    """startup_without_zk"""
    farm = await Farm.start(cluster, 1, joined=0)
    async with farm.partitioned("r1"):
        assert await farm.error("CREATE DATABASE farm ENGINE = Replicated('/estates/farm')") == "KEEPER_EXCEPTION"
    await farm.join("r1")
    await farm(f"{hives()}; INSERT INTO hives VALUES (7, 31)")
    async with farm.partitioned("r1"):
        await farm.restart("r1")
        assert await farm(ROWS) == ["7 31"]
    await farm("INSERT INTO hives VALUES (8, 2); CREATE TABLE notes AS hives ENGINE = Memory")
    assert await farm("EXCHANGE TABLES notes AND hives; SELECT sum(kilos) FROM notes") == ["33"]


async def test_each_server_keeps_its_own_uuid(cluster):
    """server_uuid. The function serverUUID is refused, so this reads the `active` znodes."""
    farm = await Farm.start(cluster)
    before = await farm.znode("replicas/01|r1/active")
    await farm.restart("r1")
    await farm.sync()
    assert await farm.znode("replicas/01|r1/active") == before != await farm.znode("replicas/01|r2/active")


async def test_sync_waits_for_a_backlog(cluster):
    """sync_replica"""
    farm = await Farm.start(cluster)
    with farm.stalled("r2"):
        async with farm.partitioned("r2"):
            await farm(";".join(hives("MergeTree", f"field{number}") for number in range(12)), **NO_WAIT)
    assert len(await farm("SYSTEM SYNC DATABASE REPLICA farm; SHOW TABLES", "r2")) == 12
    assert await farm("SELECT is_active FROM system.clusters WHERE cluster = 'farm'") == ["1", "1"]
    await farm("CREATE TABLE hives (hive UInt16 PRIMARY KEY)", "r2", default_table_engine="ReplicatedMergeTree")
    await farm("INSERT INTO hives VALUES (7)")
    await farm("TRUNCATE hives; ALTER TABLE hives ADD COLUMN site String", "r2", **NO_WAIT)
    await farm("SYSTEM SYNC DATABASE REPLICA ON CLUSTER farm farm")
    for name in farm.members:
        assert await farm.znode(f"replicas/01|{name}/log_ptr") == await farm.znode("max_log_ptr")


async def test_enforced_settings_wait_for_the_mutation_of_another_shard(cluster):
    """force_synchronous_settings"""
    farm = await Farm.start(cluster, 1, shards=2)
    await farm(f"{hives()}; INSERT INTO hives VALUES (7, 31); SYSTEM STOP MERGES hives", "r2")
    enforced = {"mutations_sync": 2, "database_replicated_enforce_synchronous_settings": 1}
    update = asyncio.create_task(farm("ALTER TABLE hives UPDATE kilos = 2 WHERE hive = 7", **enforced))
    await let_run(20)
    assert not update.done()
    await farm("SYSTEM START MERGES hives", "r2")
    await update
    assert await farm(ROWS, "r2") == ["7 2"]


async def test_enforced_drop_sync_frees_the_path(cluster):
    """force_synchronous_settings"""
    farm = await Farm.start(cluster, shards=2, joined=3)
    create = hives("ReplicatedMergeTree('/bees/{shard}', '{replica}')")
    await farm(create, database_replicated_allow_replicated_engine_arguments=1)
    await farm("DROP TABLE hives SYNC", "r3", database_replicated_enforce_synchronous_settings=1)
    await farm(create.replace("kilos", "grams"), database_replicated_allow_replicated_engine_arguments=1)
    assert await farm.columns() == ["hive", "grams"]


async def test_replay_and_recovery_meet_a_table_that_was_altered(cluster):
    """replicated_table_structure_alter. The servers stop instead of detaching the database."""
    farm = await Farm.start(cluster, 3)
    await farm("CREATE TABLE notes (line String) ENGINE = Memory")
    await cluster.stop("r2")
    await farm(hives("ReplicatedReplacingMergeTree(kilos)"), "r3", **NO_WAIT)
    await let_run()
    await cluster.stop("r3")
    await farm("ALTER TABLE hives ADD COLUMN site String; ALTER TABLE hives COMMENT COLUMN kilos 'net'", **NO_WAIT)
    await farm("INSERT INTO hives VALUES (7, 31, 'hill')")
    (cluster.folder / "r3/metadata/farm/notes.json").remove()
    await cluster.start("r2", "r3")
    await farm.each("SYSTEM SYNC DATABASE REPLICA farm; SYSTEM SYNC REPLICA hives")
    assert await farm.agreed("SHOW TABLES") == ["hives", "notes"]
    await farm("ALTER TABLE hives ADD COLUMN mites Int8; INSERT INTO hives VALUES (8, 2, 'bog', 6)")
    await cluster.settled()
    assert await farm.agreed(ROWS) == ["7 31 hill 0", "8 2 bog 6"]


async def test_tables_are_writable_after_a_comment_and_a_restart(cluster):
    """modify_comment"""
    farm = await Farm.start(cluster)
    await farm(hives())
    for action in ("MODIFY COMMENT 'spring'", "COMMENT COLUMN hive 'painted'"):
        await farm(f"ALTER TABLE hives {action}")
        for name in farm.members:
            await farm.restart(name)
        await farm.sync()
        assert await farm.agreed("SELECT is_readonly FROM system.replicas") == ["0"]


@pytest.mark.injects_bug
async def test_a_corrupted_catalog_file_disables_its_table_until_it_is_fixed(cluster):
    """table_metadata_corruption. ClickHouse's server exits; the model's serves its other tables."""
    farm, _ = await with_one_part(cluster, "ReplicatedMergeTree")
    await cluster.kill("r2")
    file = cluster.folder / "r2/metadata/farm/hives.json"
    intact = file.read_text()
    file.write_text(intact.replace("MergeTree", "Hedge"))
    await cluster.start("r2")
    await let_run(60)
    with pytest.raises(ClickHouseError, match=r"hives\.json"):
        await farm(ROWS, "r2")
    await cluster.kill("r2")
    file.write_text(intact)
    await cluster.start("r2")
    await farm.sync()
    assert await farm.agreed(ROWS) == ["7 31"]


async def test_an_entry_that_keeps_failing_leads_to_recovery(cluster):
    """auto_recovery"""
    farm = await Farm.start(cluster, settings="max_retries_before_automatic_recovery = 2")
    await farm(f"{hives()}; INSERT INTO hives VALUES (7, 31)")
    with farm.stalled("r2", error=MemoryLimitExceeded("injected")):
        await farm(f"{hives(name='new')}; INSERT INTO new VALUES (8, 2); EXCHANGE TABLES hives AND new", **NO_WAIT)
        await farm.sync()
    assert await farm.agreed("SELECT * FROM hives, new") == ["8 2 7 31"]


async def test_detach_permanently_and_attach(cluster):
    """detach_attach_table"""
    farm, _ = await with_one_part(cluster, "ReplicatedMergeTree")
    await farm("DETACH TABLE hives PERMANENTLY")
    assert await farm.agreed("SHOW TABLES") == await farm.children("metadata") == []
    await farm("ATTACH TABLE hives", "r2")
    assert await farm.agreed(ROWS) == ["7 31"]


async def test_rename_keeps_a_pending_alter_in_the_metadata(cluster):
    """alter_rename"""
    farm = await Farm.start(cluster, 1)
    await farm(f"{hives()}; SYSTEM STOP REPLICATION QUEUES hives")
    await farm("ALTER TABLE hives ADD PROJECTION crop (SELECT sum(kilos)); RENAME TABLE hives TO boxes", alter_sync=0)
    assert "PROJECTION crop" in await farm.znode("metadata/boxes")


async def test_create_and_alter_while_a_replica_is_stopped(cluster):
    """create_alter_sleeping"""
    farm = await Farm.start(cluster)
    await cluster.stop("r2")
    await farm(f"{hives()}; ALTER TABLE hives ADD INDEX heavy kilos TYPE set(5)", **NO_WAIT)
    await cluster.start("r2")
    [shown] = await farm("SYSTEM SYNC DATABASE REPLICA farm; SYSTEM SYNC REPLICA hives; SHOW CREATE hives", "r2")
    assert "INDEX heavy" in shown


@differs("a replica is never unsynced after its recovery")
async def test_only_active_skips_a_replica_that_lags_after_recovery(cluster):
    """lag_after_recovery"""
    farm = await Farm.start(cluster, joined=1)
    of_r2 = "FROM system.clusters WHERE cluster = 'farm' AND database_replica_name = 'r2'"
    with farm.stalled("r2"):
        with farm.stalled("r2", "recover"):
            await farm.join("r2", "max_replication_lag_to_enqueue = 2")
            await farm(";".join(f"CREATE VIEW v{number} AS SELECT 1" for number in range(5)), **NO_WAIT)
        await let_run()
        assert await farm(f"SELECT is_active, replication_lag > 0 {of_r2}") == ["1 1"]
        await farm(hives(), distributed_ddl_task_timeout=3, distributed_ddl_output_mode="none_only_active")
    await farm("SYSTEM SYNC DATABASE REPLICA farm STRICT", "r2")
    assert await farm(f"SELECT unsynced_after_recovery {of_r2}") == ["0"]


async def test_sync_times_out_on_a_small_lag(cluster):
    """sync_database_replica_strict"""
    farm = await Farm.start(cluster)
    with farm.stalled("r2"):
        await farm(hives(), **NO_WAIT)
        async with asyncio.timeout(6):
            assert (
                await farm.error("SYSTEM SYNC DATABASE REPLICA farm", "r2", receive_timeout=5) == "TIMEOUT_EXCEEDED"
            )


async def test_strict_sync_accepts_a_small_lag(cluster):
    """sync_database_replica_strict"""
    farm = await Farm.start(cluster)
    with farm.stalled("r2"):
        await farm(hives(), **NO_WAIT)
        await farm("SYSTEM SYNC DATABASE REPLICA farm STRICT", "r2", receive_timeout=5)


BEFORE_JOINING = {
    "correct_skip_indexes": """CREATE TABLE t (site String, place String ALIAS site,
        INDEX near lower(place) TYPE set(9)) ENGINE = ReplicatedMergeTree ORDER BY site""",
    "implicit_index": f"""{hives()} SETTINGS add_minmax_index_for_numeric_columns = 1;
        ALTER TABLE hives MODIFY SETTING merge_with_ttl_timeout = 90""",
    "mv_false_cyclic_dependency": f"""{hives()}; CREATE MATERIALIZED VIEW early ENGINE = MergeTree ORDER BY kilos
        AS WITH late AS (SELECT kilos FROM farm.hives) SELECT kilos FROM late;
        CREATE MATERIALIZED VIEW late ENGINE = MergeTree ORDER BY kilos AS SELECT kilos FROM early""",
    "alias_with_dropped_target": f"{hives()}; CREATE TABLE boxes ENGINE = Alias(farm, hives); DROP TABLE hives",
}


@pytest.mark.parametrize("scenario", BEFORE_JOINING)
async def test_a_new_replica_accepts_the_metadata(cluster, scenario):
    farm = await Farm.start(cluster, joined=1)
    await farm(BEFORE_JOINING[scenario])
    await farm.join("r2")
    await farm.sync()


async def test_on_cluster_can_be_ignored(cluster):
    """ignore_cluster_name_setting"""
    farm = await Farm.start(cluster)
    create = hives(name="hives ON CLUSTER nowhere")
    await farm.error(create)
    await farm(create, ignore_on_cluster_for_replicated_database=1)
    assert await farm.agreed("SHOW TABLES") == ["hives"]


@differs("an undeclared cluster means all servers, so the error is INCORRECT_QUERY")
async def test_an_unknown_cluster_is_reported(cluster):
    """ignore_cluster_name_setting"""
    farm = await Farm.start(cluster, 1)
    assert await farm.error(hives(name="hives ON CLUSTER nowhere")) == "CLUSTER_DOESNT_EXIST"


async def test_a_database_without_znodes_is_listed_as_readonly(cluster):
    """system_database_replicas_with_ro, block_system_database_replicas. A restart replaces DETACH DATABASE."""
    farm = await Farm.start(cluster, 1)
    await farm(";".join(f"CREATE DATABASE {name} ENGINE = Replicated('/{name}')" for name in ("mill", "pond")))
    query = "SELECT database, max_log_ptr, is_readonly FROM system.database_replicas"
    assert await farm(f"{query} ORDER BY 1", max_block_size=1) == ["farm 1 0", "mill 1 0", "pond 1 0"]
    await cluster.stop("r1")
    session = await cluster.observer()
    for path in sorted((znode.path for znode in await subtree(session, "/mill", 9)), reverse=True):
        await session.delete(path)
    await cluster.start("r1")
    await let_run()
    assert await farm(f"{query} ORDER BY 1 LIMIT 2") == ["farm 1 0", "mill 0 1"]
    assert await farm(f"{query} WHERE is_readonly") == ["mill 0 1"]
    assert await farm(f"{query} WHERE database = 'absent'") == []


async def race_with_added_columns(farm, table, action):
    """Run `action` on r2 at several offsets from its execution of an ADD COLUMN, which must not be lost."""
    for number, delay in enumerate((0, 0.002, 0.005, 0.01, 0.03)):
        await farm(f"SYSTEM STOP REPLICATION QUEUES {table}", "r2")
        await farm(f"ALTER TABLE {table} ADD COLUMN week{number} Int8")
        await let_run(1)
        await farm(f"SYSTEM START REPLICATION QUEUES {table}", "r2")
        await let_run(delay)
        try:
            await farm(f"ALTER TABLE {table} {action.format(number)}", "r2")
        except ClickHouseError as error:
            if error.name != "CANNOT_ASSIGN_ALTER" or "ADD" not in action:
                raise
        await farm.cluster.settled()
        assert f"week{number}" in (await farm.agreed(f"DESCRIBE {table} FORMAT Values"))[0]


async def test_a_comment_races_with_an_added_column(cluster):
    """alter_comment_races_replicated_alter_metadata"""
    farm = await Farm.start(cluster)
    await farm(hives())
    await race_with_added_columns(farm, "hives", "COMMENT COLUMN kilos 'take {}'")


async def test_a_mixed_alter_races_with_an_added_column(cluster):
    """mixed_alter_races_replicated_alter_metadata. Only an Atomic database accepts such an ALTER."""
    farm = await Farm.start(cluster)
    await farm.each(hives("ReplicatedMergeTree('/bees', '{replica}')", "default.wild"))
    await race_with_added_columns(farm, "default.wild", "MODIFY COMMENT 'take {0}', ADD COLUMN day{0} Date")
