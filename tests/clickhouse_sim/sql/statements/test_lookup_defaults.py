"""A default that reads a dictionary is computed once, by the server that receives the INSERT."""

import pytest

from replica.api.errors import BadArguments, ClickHouseError, NotImplementedInModel, UnknownTable
from tests.support.sql_session import SqlSession

LOOKUP = "dictGet('names', 'name', k)"
COLUMNS = f"(k UInt64, v UInt8, name String DEFAULT {LOOKUP}, known UInt8 MATERIALIZED dictHas(names, k))"
ROWS = "SELECT k, name, known FROM t ORDER BY k"


async def start(cluster, *replicas):
    """Each replica's dictionary has its own name under the keys below 9."""
    await cluster.start(*replicas)
    await cluster.sql("CREATE DATABASE d")
    for replica in replicas:
        await cluster.sql(
            f"""CREATE TABLE d.source ENGINE = Log AS SELECT number AS k, '{replica}' AS name FROM numbers(9)""",
            replica,
        )
    await cluster.sql(f"""
        USE d;
        CREATE DICTIONARY names (k UInt64, name String DEFAULT '?') PRIMARY KEY k
        SOURCE(CLICKHOUSE(TABLE 'source')) LAYOUT(FLAT()) LIFETIME(0);
        CREATE TABLE t {COLUMNS} ENGINE = ReplicatedMergeTree PARTITION BY known ORDER BY k
    """)
    sql = SqlSession(cluster.server(replicas[0]))
    await sql("USE d")
    return sql


@pytest.mark.slow
async def test_every_kind_of_insert_computes_it(cluster):
    sql = await start(cluster, "r1")
    for statement in (
        "CREATE TABLE feed (k UInt64) ENGINE = Null",
        "CREATE MATERIALIZED VIEW v TO t AS SELECT k FROM feed",
        "CREATE MATERIALIZED VIEW after ENGINE = Memory AS SELECT name FROM t",
        "CREATE TABLE spread AS t ENGINE = Distributed(default, d, t)",
        "INSERT INTO t (k) VALUES (0), (9)",
        "INSERT INTO t VALUES (1, 0, DEFAULT), (2, 0, 'given')",
        'INSERT INTO t FORMAT JSONEachRow {"k": 3}',
        "INSERT INTO t SELECT 4, 0, NULL",
        "INSERT INTO feed VALUES (5)",
        "INSERT INTO spread (k) VALUES (6)",
        "INSERT INTO t (k) SETTINGS async_insert = 1 VALUES (7)",
        f"CREATE TABLE copy {COLUMNS} ENGINE = Memory AS SELECT 1 AS k, 0 AS v, NULL AS name",
    ):
        await sql(statement)
    await cluster.sql('INSERT INTO d.t FORMAT JSONEachRow {"k": 8}')  # with the strict parser of the CLI
    expected = [(k, {2: "given", 9: "?"}.get(k, "r1"), int(k < 9)) for k in range(10)]
    assert await cluster.sql(f"USE d; {ROWS}") == expected
    assert await sql("SELECT countIf(name = 'r1') FROM after") == "8\n"
    assert await sql("SELECT name, known FROM copy") == "r1\t1\n"
    assert "DEFAULT dictGet('d.names', 'name', k)" in await sql("SHOW CREATE t FORMAT RawBLOB")
    with pytest.raises(UnknownTable):  # the engine's copy of the table may be stale
        await sql("INSERT INTO t VALUES ((SELECT count() FROM d.t), 0, DEFAULT)")


async def test_replicas_with_different_dictionaries_agree(cluster):
    await start(cluster, "r1", "r2")
    await cluster.sql("INSERT INTO d.t (k) VALUES (1)", "r1")
    await cluster.kill("r2")
    await cluster.start("r2")
    await cluster.settled()
    await cluster.sql("INSERT INTO d.t (k) VALUES (2)", "r2")
    await cluster.sql("INSERT INTO d.t (k) VALUES (1)", "r2")  # a retry: the id covers only the listed columns
    await cluster.settled()
    await cluster.sql("""
        ALTER TABLE d.t ADD COLUMN upper String DEFAULT upper(name);
        ALTER TABLE d.t UPDATE v = 1 WHERE 1 SETTINGS mutations_sync = 2;
        OPTIMIZE TABLE d.t FINAL
    """)
    await cluster.settled()
    for replica in ("r1", "r2"):
        assert await cluster.sql("SELECT * FROM d.t ORDER BY k", replica) == [(1, 1, "r1", "R1"), (2, 1, "r2", "R2")]


async def test_what_would_compute_it_later_is_refused(cluster):
    sql = await start(cluster, "r1")
    await sql(f"CREATE TABLE u {COLUMNS} ORDER BY v")
    for statement in (
        f"ALTER TABLE u ADD COLUMN more String DEFAULT {LOOKUP}",
        f"ALTER TABLE u MODIFY COLUMN name DEFAULT upper({LOOKUP})",
        "ALTER TABLE u MODIFY COLUMN name Nullable(String)",
        "ALTER TABLE u MODIFY COLUMN name String TTL toDate(k)",
        "ALTER TABLE u RENAME COLUMN k TO key",
        "ALTER TABLE u CLEAR COLUMN name",
        "ALTER TABLE u MATERIALIZE COLUMN known",
        "ALTER TABLE u UPDATE k = 1 WHERE 1",
        f"CREATE TABLE n (k UInt64, name DEFAULT {LOOKUP}) ORDER BY k",
        f"CREATE TABLE n (k UInt64, name String DEFAULT {LOOKUP} TTL toDate(k)) ORDER BY k",
        "CREATE TABLE n (k UInt64, name String DEFAULT dictGet('d.' || 'names', 'name', k)) ORDER BY k",
    ):
        with pytest.raises(NotImplementedInModel):
            await sql(statement)
    with pytest.raises(BadArguments, match="not found"):
        await sql("CREATE TABLE n (k UInt64, name String DEFAULT dictGet('missing', 'name', k)) ORDER BY k")
    assert await sql("SELECT status FROM system.dictionaries") == "NOT_LOADED\n"
    await sql("DROP TABLE t")
    with pytest.raises(ClickHouseError, match=r"depend on it: d\.u"):
        await sql("DROP DICTIONARY names")
    await sql("ALTER TABLE u MODIFY COLUMN name REMOVE DEFAULT, DROP COLUMN known")
    await sql("DROP DICTIONARY names")
