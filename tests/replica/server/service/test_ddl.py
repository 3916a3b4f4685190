"""Databases, REPLACE, inner tables, Null and Distributed on a server, across restarts and crashes."""

import asyncio
from dataclasses import replace
from functools import partial
from itertools import count
from unittest.mock import AsyncMock

import pytest

from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.gate import context_of
from replica.api.commands import (
    CreateDatabase,
    CreateMemoryTable,
    CreateView,
    DetachTable,
    DropDatabase,
    DropTable,
    InsertOptions,
    RenameTable,
)
from replica.api.errors import NotImplementedInModel, ReplicaAlreadyExists, TooDeepRecursion
from replica.api.rows import InsertBlock, Scan
from replica.server.service.catalog import Catalog
from tests.support.cluster import play, rows
from tests.support.sql_session import SqlSession

OTHER = replace(DEFINITION, zookeeper_path="/other/{uuid}", or_replace=True, comment="new")
VIEW = CreateView("default", "v", "", "", "default", "t", "SELECT k FROM t", inner=replace(OTHER, or_replace=False))


async def state(cluster):
    server = cluster.server("r1")
    tables = await server.scan(Scan("system", "tables", ["database", "name", "engine", "comment", "total_rows"]))
    # The names of inner tables contain a UUID, which depends on the seed.
    listed = [{**row, "name": row["name"][:9]} for row in tables.to_pylist() if row["database"] != "system"]
    databases = await server.scan(Scan("system", "databases", ["name"]))
    return listed, databases.to_pylist(), await (await cluster.session()).exists(TABLE.log) is not None


@pytest.mark.sample(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    "commands",
    [
        [OTHER],
        [CreateMemoryTable("default", "t", DEFINITION.columns, or_replace=True)],
        [VIEW],
        [VIEW, replace(VIEW, or_replace=True, comment="second")],
        [VIEW, DropTable("default", "v")],
        [CreateDatabase("d")],
        [CreateDatabase("d"), DropDatabase("d")],
        [RenameTable("default", "t", "default", "u")],
        [replace(OTHER, table="u"), RenameTable("default", "t", "default", "u", exchange=True)],
        [DetachTable("default", "t", permanently=True)],
    ],
    ids=[
        "replace",
        "replace by Memory",
        "view",
        "replace view",
        "drop view",
        "database",
        "drop database",
        "rename",
        "exchange",
        "detach",
    ],
)
def test_a_power_loss_at_any_disk_operation_leaves_the_old_or_the_new_state(commands, monkeypatch):
    perform = SimulatedDisk._perform

    async def run(step, cluster):
        await cluster.start("r1")
        await cluster.create("r1")
        for command in commands[:-1]:
            await cluster.execute("r1", command)
        await cluster.insert("r1", 1)
        old, steps, over = await state(cluster), count(), asyncio.Event()

        async def counted(*arguments, **options):
            if next(steps) >= step:
                over.set()
            return await perform(*arguments, **options)

        with monkeypatch.context() as patch:
            patch.setattr(SimulatedDisk, "_perform", counted)
            gate = cluster.world.life("r1").gate
            task = asyncio.create_task(cluster.server("r1").execute(commands[-1]), context=context_of(gate))
            task.add_done_callback(lambda _: over.set())
            await over.wait()
        new = await state(cluster) if task.done() else None
        cluster.world.crash("r1", lose_unsynced=True)
        await cluster.start("r1")
        await asyncio.sleep(60)
        return old, new, await state(cluster)

    found, new = [], None
    while new is None:
        old, new, recovered = play(partial(run, len(found)), seed=len(found))
        found.append(recovered)
    assert found[-1] == new != old
    assert [each for each in found if each not in (old, new)] == []


@pytest.fixture
async def sql(cluster):
    return SqlSession((await cluster.start("r1")).server)


async def test_a_schema_survives_a_restart_and_is_dropped_with_its_database(cluster, sql):
    await sql("CREATE DATABASE `a.b` COMMENT 'mine'")
    await sql("USE `a.b`")
    await sql("CREATE TABLE m (k Int8) ENGINE = Memory")
    await sql(
        "CREATE MATERIALIZED VIEW v ENGINE = ReplicatedMergeTree('/{cluster}/v', 'r') ORDER BY k AS SELECT k FROM m"
    )
    await sql("CREATE VIEW w AS SELECT -k AS n FROM v")
    await sql("INSERT INTO m VALUES (1)")
    listing = "SELECT uuid, create_table_query FROM system.tables WHERE database != 'system'"
    before, session = await sql(listing), await cluster.session()
    await cluster.stop("r1")
    sql = SqlSession((await cluster.start("r1")).server)
    assert await sql(listing) == before
    assert await sql("SELECT n, (SELECT count() FROM `a.b`.m) FROM `a.b`.w") == "-1\t0\n"
    assert await sql("SELECT comment FROM system.databases WHERE name = 'a.b'") == "mine\n"
    assert await session.children("/default") == ["v"]
    await sql("DROP DATABASE `a.b` SYNC")
    assert (await sql(listing), await session.children("/default")) == ("", [])


async def test_expressions_and_names_in_the_path_are_expanded_at_creation(sql):
    await sql(
        "CREATE TABLE t (k Int8) ENGINE = ReplicatedMergeTree('/' || currentDatabase() || '/{table}', '{replica}')"
    )
    assert "ReplicatedMergeTree('/default/t', '{replica}')" in await sql("SHOW CREATE t FORMAT RawBLOB")


async def test_a_distributed_table_forwards_with_its_own_defaults(sql):
    await sql(
        "CREATE TABLE t (k Int8, s String, twice ALIAS k * 2) ENGINE = ReplicatedMergeTree('/t', 'r') ORDER BY k"
    )
    await sql("CREATE TABLE whole AS t ENGINE = Distributed('{cluster}', currentDatabase(), t, rand())")
    await sql("CREATE TABLE own (k Int64, s String DEFAULT 'x') ENGINE = Distributed(c, default, t)")
    for table, key in (("whole", 1), ("whole", 1), ("own", 2)):
        await sql(f"INSERT INTO {table} (k) VALUES ({key})")
    assert await sql("SELECT k, s FROM own ORDER BY k") == "1\t\n2\tx\n"
    for table in ("t", "whole"):
        assert await sql(f"SELECT k, s, twice FROM {table} ORDER BY k") == "1\t\t2\n2\tx\t4\n"
    shown = await sql("SHOW CREATE whole FORMAT RawBLOB")
    assert shown.endswith("ENGINE = Distributed('{cluster}', 'default', 't', rand())")


@pytest.mark.parametrize("version", ["old_separate_hashes", "new_unified_hash"])
@pytest.mark.parametrize("is_async", [False, True])
async def test_targets_behind_null_drop_only_retries(cluster, version, is_async):
    server = (await cluster.start("r1")).server
    sql = SqlSession(server)
    await sql("CREATE TABLE n (k UInt64, v String) ENGINE = Null")
    await sql(
        "CREATE MATERIALIZED VIEW counts ENGINE = ReplicatedMergeTree ORDER BY c "
        f"SETTINGS insert_deduplication_version = '{version}' AS SELECT count() AS c FROM n"
    )
    for key in (1, 2, 1):
        await server.insert(InsertBlock("default", "n", InsertOptions(async_insert=is_async), 0, rows(key)))
    assert await sql("SELECT sum(c) FROM counts") == "2\n"


@pytest.mark.parametrize(
    ("statement", "error", "named"),
    [
        ("TABLE t (k Int8) ENGINE = ReplicatedMergeTree('/t', 'r') ORDER BY k", ReplicaAlreadyExists, "replaced"),
        ("TABLE t (d Date) ORDER BY d SETTINGS table_readonly = 1", NotImplementedInModel, "table_readonly"),
        ("VIEW t AS SELECT k FROM t", TooDeepRecursion, "itself"),
    ],
)
async def test_a_refused_replacement_keeps_the_table(sql, statement, error, named):
    await sql("CREATE TABLE t ENGINE = ReplicatedMergeTree('/t', 'r') ORDER BY k AS SELECT 7 AS k")
    with pytest.raises(error, match=named):
        await sql(f"CREATE OR REPLACE {statement}")
    assert await sql("SELECT k FROM t") == "7\n"


async def test_the_unfinished_drop_of_a_replaced_table_spares_the_new_rows(cluster, sql, monkeypatch):
    await sql("CREATE TABLE t ORDER BY k AS SELECT 1 AS k")
    with monkeypatch.context() as patch:
        patch.setattr(Catalog, "forget_dropped", AsyncMock())
        await sql("REPLACE TABLE t ORDER BY k AS SELECT 2 AS k")
    await cluster.stop("r1")
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE TABLE IF NOT EXISTS t (k Int8)")  # waits for the drop
    assert await sql("SELECT k FROM t") == "2\n"


async def test_a_setting_lets_a_view_select_a_column_that_its_target_lacks(cluster, sql):
    await sql("CREATE TABLE t (k UInt8) ENGINE = Null")
    await sql("CREATE TABLE kept (k UInt8) ORDER BY k")
    await sql("SET allow_materialized_view_with_bad_select = 1")
    await sql("CREATE MATERIALIZED VIEW v TO kept AS SELECT k, 1 AS extra FROM t")
    await sql("INSERT INTO t VALUES (7)")
    assert await sql("SELECT * FROM kept") == "7\n"
