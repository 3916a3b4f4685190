"""Temporary tables: who sees them, and which names mean them."""

import pytest

from replica.api.errors import ClickHouseError
from tests.support.cli_cluster import CliCluster
from tests.support.cluster import Cluster
from tests.support.sql_session import SqlSession


async def sessions(cluster: Cluster) -> tuple[SqlSession, SqlSession]:
    """Return a session with a temporary `t` that holds 2, and one that sees the permanent `t` with 1, 2 and 3."""
    server = (await cluster.start("r1")).server
    own, other = SqlSession(server), SqlSession(server)
    await own("CREATE TABLE t ENGINE = Memory AS SELECT number + 1 AS k FROM numbers(3)")
    await own("CREATE TEMPORARY TABLE t AS SELECT k FROM t WHERE k = 2")
    return own, other


async def test_it_hides_a_permanent_table_only_in_its_session_and_without_a_database(cluster: Cluster) -> None:
    own, other = await sessions(cluster)
    await other("CREATE VIEW v AS SELECT sum(k) FROM t")
    expected = {
        "SELECT t.k FROM t": "2\n",
        "SELECT sum(k) FROM default.t": "6\n",
        "SELECT k FROM default.t WHERE k IN t": "2\n",
        "SELECT count() FROM default.t AS a JOIN t AS b USING k": "1\n",
        "WITH t AS (SELECT 9) SELECT * FROM t": "9\n",
        "SELECT * FROM v": "6\n",
        "SHOW TABLES": "t\nv\n",
        "SHOW TEMPORARY TABLES": "t\n",
        "EXISTS TEMPORARY TABLE t": "1\n",
        "EXISTS TEMPORARY TABLE v": "0\n",
        "SHOW CREATE t FORMAT TSVRaw": "CREATE TEMPORARY TABLE t\n(\n    `k` UInt64\n)\nENGINE = Memory\n",
    }
    assert {statement: await own(statement) for statement in expected} == expected
    assert (await other("SELECT sum(k) FROM t"), await other("SHOW TEMPORARY TABLES")) == ("6\n", "")


async def test_changes_leave_the_permanent_table_alone(cluster: Cluster) -> None:
    own, other = await sessions(cluster)
    for statement, total in (
        ("INSERT INTO t SELECT k * 10 FROM t", 22),
        ("CREATE TEMPORARY TABLE IF NOT EXISTS t AS SELECT 5 AS k", 22),
        ("CREATE OR REPLACE TEMPORARY TABLE t AS SELECT k + 1 AS k FROM t", 24),
        ("RENAME TABLE t TO u, u TO t", 24),
        ("TRUNCATE TABLE t", 0),
        ("DROP TABLE t", 6),
        ("DROP TEMPORARY TABLE IF EXISTS t", 6),
    ):
        await own(statement)
        assert (await own("SELECT sum(k) FROM t"), await other("SELECT sum(k) FROM t")) == (f"{total}\n", "6\n")


async def test_columns_have_defaults_and_constraints(cluster: Cluster) -> None:
    own, _ = await sessions(cluster)
    await own("CREATE TEMPORARY TABLE u (a Int8, b DEFAULT a + 1, c ALIAS b * 2, CONSTRAINT positive CHECK a > 0)")
    await own("INSERT INTO u (a) VALUES (1)")
    with pytest.raises(ClickHouseError, match="positive"):
        await own("INSERT INTO u (a) VALUES (0)")
    assert await own("SELECT *, c FROM u") == "1\t2\t4\n"


async def test_a_refused_statement_changes_neither_table(cluster: Cluster) -> None:
    own, other = await sessions(cluster)
    for statement, name in {
        "CREATE TEMPORARY TABLE t (k UInt8)": "TABLE_ALREADY_EXISTS",
        "CREATE TEMPORARY TABLE default.u (k UInt8)": "BAD_DATABASE_FOR_TEMPORARY_TABLE",
        "CREATE TEMPORARY TABLE u ON CLUSTER default (k UInt8)": "INCORRECT_QUERY",
        "CREATE TEMPORARY TABLE u (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k": "INCORRECT_QUERY",
        "CREATE TEMPORARY TABLE u (k UInt8) ENGINE = MergeTree ORDER BY k": "NOT_IMPLEMENTED",
        "CREATE VIEW v AS SELECT * FROM t": "NOT_IMPLEMENTED",
        "DELETE FROM default.t WHERE k IN t": "NOT_IMPLEMENTED",
        "DELETE FROM t WHERE 1": "NOT_IMPLEMENTED",
        "ALTER TABLE t UPDATE k = 0 WHERE 1": "NOT_IMPLEMENTED",
        "ALTER TABLE t RENAME COLUMN k TO j": "NOT_IMPLEMENTED",
        "DETACH TABLE t": "NOT_IMPLEMENTED",
        "DROP TABLE IF EMPTY t": "TABLE_NOT_EMPTY",
        "DROP TEMPORARY TABLE u": "UNKNOWN_TABLE",
    }.items():
        with pytest.raises(ClickHouseError) as caught:
            await own(statement)
        assert caught.value.name == name, statement
    assert (await own("SELECT sum(k) FROM t"), await other("SELECT sum(k) FROM t")) == ("2\n", "6\n")


@pytest.mark.slow
def test_a_script_that_is_parsed_in_advance_follows_creates_and_drops() -> None:
    with CliCluster(replicas=2) as cluster:
        rows = cluster.sql(
            """CREATE TABLE t (k UInt8) ENGINE = Memory; CREATE TEMPORARY TABLE t AS SELECT 1 AS k;
            INSERT INTO t VALUES (2); INSERT INTO default.t SELECT k * 10 FROM t; DROP TABLE t;
            INSERT INTO t VALUES (3); CREATE TEMPORARY TABLE left (k UInt8); SELECT k FROM t ORDER BY k"""
        )
        assert rows == [(3,), (10,), (20,)]
        assert cluster.sql("EXISTS TEMPORARY TABLE left") == [(0,)]


async def test_system_tables_list_it_only_in_its_session(cluster: Cluster) -> None:
    own, other = await sessions(cluster)
    await own("CREATE TEMPORARY TABLE u (s String DEFAULT 'a', d Decimal(9, 2))")
    tables = "SELECT database, is_temporary, engine, total_rows FROM system.tables WHERE name = 't' ORDER BY 1"
    columns = "SELECT name, type, position, default_kind, numeric_scale FROM system.columns WHERE table = 'u'"
    expected = {
        tables: "\t1\tMemory\t1\ndefault\t0\tMemory\t3\n",
        columns: "s\tString\t1\tDEFAULT\t\\N\nd\tDecimal(9, 2)\t2\t\t2\n",
        "SELECT count() FROM system.columns WHERE database = ''": "3\n",
        "SELECT create_table_query FROM (SELECT * FROM system.tables) WHERE is_temporary AND name = 't'": (
            "CREATE TEMPORARY TABLE t (`k` UInt64) ENGINE = Memory\n"
        ),
        "SELECT table_type FROM information_schema.tables WHERE table_name = 'u'": "LOCAL TEMPORARY\n",
    }
    assert {statement: await own(statement) for statement in expected} == expected
    assert (await other(tables), await other(columns)) == ("default\t0\tMemory\t3\n", "")
    assert (
        int(await own("SELECT count() FROM system.tables"))
        == int(await other("SELECT count() FROM system.tables")) + 2
    )
