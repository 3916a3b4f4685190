"""Statements that migration tools and their scripts send."""

import pytest

from replica.api.errors import NotImplementedInModel, ThereIsNoColumn
from tests.support.cluster import Cluster
from tests.support.sql_session import SqlSession


async def session(cluster: Cluster) -> SqlSession:
    return SqlSession((await cluster.start("r1")).server)


async def test_a_log_table_appends_rows_without_deduplication(cluster: Cluster) -> None:
    sql = await session(cluster)
    for engine in ("Log", "TinyLog", "StripeLog()"):
        await sql(f"CREATE OR REPLACE TABLE versions (version Int64) ENGINE = {engine}")
        for version in (2, 1, 2):
            await sql(f"INSERT INTO versions VALUES ({version})")
        assert await sql("SELECT * FROM versions SETTINGS max_threads = 1") == "2\n1\n2\n"


async def test_a_table_setting_is_known_by_its_earlier_name(cluster: Cluster) -> None:
    sql = await session(cluster)
    await sql("CREATE TABLE t (k UInt8) ORDER BY k SETTINGS allow_experimental_block_number_column = 0")
    await sql("ALTER TABLE t MODIFY SETTING allow_experimental_block_number_column = true")
    assert "allow_experimental_block_number_column = 1" in await sql("SHOW CREATE TABLE t")


async def test_features_that_are_not_modeled_appear_unused(cluster: Cluster) -> None:
    sql = await session(cluster)
    expected = {
        "DROP DICTIONARY IF EXISTS d": "",
        "SHOW DICTIONARIES": "",
        "SYSTEM RELOAD DICTIONARIES": "",
        "SYSTEM STOP MOVES": "",
        "SELECT name, type, free_space > 0 FROM system.disks": "default\tLocal\t1\n",
        "SELECT policy_name, disks FROM system.storage_policies": "default\t['default']\n",
        "SELECT count() FROM system.distributed_ddl_queue WHERE status != 'Finished'": "0\n",
        "SELECT sum(data_files) FROM system.distribution_queue": "0\n",
    }
    assert {statement: await sql(statement) for statement in expected} == expected
    assert (await sql("DESCRIBE system.disks")).startswith("name\tString")


async def test_queries_see_the_name_and_kind_of_a_table(cluster: Cluster) -> None:
    sql = await session(cluster)
    await sql("CREATE TABLE t (k UInt8) ENGINE = ReplacingMergeTree ORDER BY k")
    await sql("CREATE VIEW v AS SELECT * FROM t")
    await sql("INSERT INTO t VALUES (1)")
    expected = {
        "EXISTS VIEW t": "0",
        "EXISTS VIEW v": "1",
        "EXISTS VIEW missing.v": "0",
        "SELECT _database, _table, * FROM t": "default t 1",
        "SELECT a._table, b._database, b._table FROM t AS a, t AS b FINAL": "t default t",
    }
    assert {statement: " ".join((await sql(statement)).split()) for statement in expected} == expected


async def test_a_view_may_select_a_column_before_its_target_has_it(cluster: Cluster) -> None:
    sql = await session(cluster)
    for statement in (
        "CREATE TABLE source (k UInt8) ENGINE = Null",
        "CREATE TABLE target (k UInt8) ORDER BY k",
        "CREATE MATERIALIZED VIEW v TO target AS SELECT k FROM source",
        "CREATE MATERIALIZED VIEW own ENGINE = Memory AS SELECT k FROM source",
        "ALTER TABLE v MODIFY QUERY SELECT k, 7 AS added FROM source",
        "INSERT INTO source VALUES (1)",
        "ALTER TABLE target ADD COLUMN added UInt8",
        "INSERT INTO source VALUES (2)",
    ):
        await sql(statement)
    assert await sql("SELECT * FROM target ORDER BY k") == "1\t0\n2\t7\n"
    with pytest.raises(ThereIsNoColumn):
        await sql("ALTER TABLE own MODIFY QUERY SELECT k, 7 AS added FROM source")


async def test_create_if_not_exists_makes_a_script_repeatable(cluster: Cluster) -> None:
    sql = await session(cluster)
    await sql("SET create_if_not_exists = 1")
    for statement in ("CREATE DATABASE d", "CREATE TABLE d.t ENGINE = Memory AS SELECT 1 AS k") * 2:
        await sql(statement)
    assert await sql("SELECT * FROM d.t") == "1\n"


@pytest.mark.parametrize(
    ("setting", "statement"),
    [
        ("describe_include_virtual_columns", "DESCRIBE t"),
        ("describe_compact_output", "DESCRIBE (SELECT 1)"),
        ("show_table_uuid_in_table_create_query_if_not_nil", "SHOW CREATE t"),
    ],
)
async def test_a_display_setting_is_refused_only_by_its_statement(cluster, setting, statement):
    sql = await session(cluster)
    await sql("CREATE TABLE t (k UInt8) ENGINE = Memory")
    assert await sql(f"{statement} SETTINGS {setting} = 0")
    await sql(f"SET {setting} = 1")
    await sql("INSERT INTO t VALUES (1)")
    assert await sql("SELECT k FROM t") == "1\n"
    with pytest.raises(NotImplementedInModel, match=setting):
        await sql(statement)


async def test_a_setting_that_would_be_ignored_is_refused(cluster: Cluster) -> None:
    sql, setting = await session(cluster), "check_referential_table_dependencies"
    await sql(f"SET {setting} = 0")
    with pytest.raises(NotImplementedInModel, match=setting):
        await sql(f"SET {setting} = 1")


async def test_a_delete_as_a_lightweight_update_waits_for_no_other_replica(cluster: Cluster) -> None:
    await cluster.start("r1", "r2")
    await cluster.sql("""
        CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k
        SETTINGS enable_block_number_column = 1, enable_block_offset_column = 1;
        INSERT INTO t VALUES (1), (2)
    """)
    await cluster.stop("r2")
    await cluster.sql("DELETE FROM t WHERE k = 1 SETTINGS lightweight_delete_mode = 'lightweight_update'")
    assert await cluster.sql("SELECT k FROM t") == [(2,)]
