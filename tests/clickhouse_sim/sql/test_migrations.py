"""Statements that migration tools and their scripts send."""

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
