"""Tables, databases, views and columns that are stored but never run."""

import pytest

from replica.api.errors import ClickHouseError, OnlyDeclared

BERTH = "CREATE TABLE berth (id UInt64, label String) ENGINE = MergeTree ORDER BY id;"
NAMES = (
    "CREATE DICTIONARY names (id UInt64, name String) PRIMARY KEY id LAYOUT(HASHED()) LIFETIME(9) "
    "SOURCE(POSTGRESQL(host 'h.invalid' password 'hunter2' table 't'));"
)
ORDERS = "CREATE DATABASE pg ENGINE = PostgreSQL('h.invalid:1', 'd', 'u', 'hunter2');"
ENGINES = [
    "ENGINE = S3Queue('http://h.invalid/*', 'key', 'hunter2', 'CSV') SETTINGS mode = 'ordered', max_threads = 1",
    "ENGINE = S3('http://h.invalid/{_partition_id}', 'key', 'hunter2', 'CSV') PARTITION BY id",
    "ENGINE = PostgreSQL('h.invalid:1', 'd', 't', 'u', 'hunter2')",
    "ENGINE = MySQL(shop, table = 't', password = 'hunter2')",
    "ENGINE = MongoDB('mongodb://u:hunter2@h.invalid/d', 'c')",
    "ENGINE = URL('http://h.invalid', CSV, headers('X-Key' = 'hunter2'))",
    "ENGINE = Redis('h.invalid:1', 0, 'hunter2') PRIMARY KEY id",
    "ENGINE = Buffer(currentDatabase(), berth, 1, 1, 1, 1, 1, 1, 1)",
    "ENGINE = File(CSV) SETTINGS format_schema = 'a:b'",
    "ENGINE = Dictionary(names)",
    "ENGINE = ReplicatedGraphiteMergeTree('/t', 'r', 'rollup') ORDER BY id",
    "AS remote('h.invalid', d.t, 'u', 'hunter2')",
]


async def refused(cluster, statement, name):
    with pytest.raises(OnlyDeclared, match=name):
        await cluster.sql(statement)


async def catalog(cluster):
    tables = await cluster.sql("SELECT create_table_query FROM system.tables WHERE database = 'default'")
    await cluster.sql("SELECT * FROM system.columns; SELECT * FROM system.tables")
    return str([tables, await cluster.sql("SELECT engine_full FROM system.databases")])


async def restart(cluster):
    await cluster.kill("r1")
    await cluster.start("r1")


@pytest.mark.parametrize("columns", ["(id UInt64, label String)", ""])
@pytest.mark.parametrize("engine", ENGINES)
async def test_a_table_is_stored_without_credentials_and_each_use_is_refused(cluster, engine, columns):
    await cluster.start("r1")
    create = f"CREATE TABLE IF NOT EXISTS far {columns} {engine};"
    await cluster.sql(BERTH + create + create + "CREATE VIEW near AS SELECT id FROM far FINAL")
    await cluster.sql("CREATE MATERIALIZED VIEW export TO far AS SELECT * FROM berth")
    await restart(cluster)
    assert "hunter2" not in await catalog(cluster)
    for statement in ("SELECT count() FROM far", "SELECT * FROM near", "OPTIMIZE TABLE far"):
        await refused(cluster, statement, "default.far")
    for table in ("far", "berth"):
        await refused(cluster, f"INSERT INTO {table} VALUES (1, 'a')", "default.far")
    assert await cluster.sql("SELECT count() FROM berth") == [(0,)]
    await cluster.sql("DROP TABLE far")


async def test_a_misspelled_engine_is_still_an_error(cluster):
    await cluster.start("r1")
    with pytest.raises(ClickHouseError, match="Table engine Bufer is unknown"):
        await cluster.sql("CREATE TABLE t (k UInt8) ENGINE = Bufer")


async def test_a_running_refresh_cannot_depend_on_another_without_every(cluster):
    await cluster.start("r1")
    with pytest.raises(ClickHouseError, match="only with REFRESH EVERY"):
        await cluster.sql(BERTH + "CREATE MATERIALIZED VIEW v REFRESH DEPENDS ON u TO berth AS SELECT 1 AS id")


async def test_a_migration_can_add_a_column_and_read_virtual_ones(cluster):
    await cluster.start("r1")
    await cluster.sql(
        f"{BERTH} CREATE TABLE inbox (id UInt64) {ENGINES[0]}; ALTER TABLE inbox ADD COLUMN note String;"
        "CREATE MATERIALIZED VIEW v TO berth AS SELECT id, concat(_path, note) AS label FROM inbox"
    )


@pytest.mark.parametrize(
    ("source", "name"),
    [("pg.orders", "pg.orders"), ("s3('http://h.invalid', 'key', 'hunter2')", "table function s3")],
)
async def test_views_can_name_tables_whose_columns_are_unknown(cluster, source, name):
    await cluster.start("r1")
    await cluster.sql(
        f"{BERTH} {ORDERS} CREATE VIEW plain AS SELECT * FROM {source}; CREATE VIEW above AS SELECT a FROM plain;"
        f"CREATE VIEW listed (a UInt8) AS SELECT a FROM {source}; CREATE VIEW top AS SELECT a FROM listed;"
        "CREATE MATERIALIZED VIEW joined ENGINE = MergeTree ORDER BY a AS "
        f"SELECT o.a AS a FROM berth JOIN {source} AS o USING id"
    )
    await restart(cluster)
    assert "hunter2" not in await catalog(cluster)
    for view in ("plain", "above", "listed", "top"):
        await refused(cluster, f"SELECT * FROM {view}", name)
    await refused(cluster, "SELECT * FROM joined", "only declared")
    await refused(cluster, "INSERT INTO berth VALUES (1, 'a')", name)


async def test_the_tables_of_a_declared_database_are_refused(cluster):
    await cluster.start("r1")
    await cluster.sql(BERTH + ORDERS + "CREATE MATERIALIZED VIEW export TO pg.orders AS SELECT * FROM berth")
    await restart(cluster)
    assert "hunter2" not in await catalog(cluster)
    assert await cluster.sql("SELECT engine FROM system.databases WHERE name = 'pg'") == [("PostgreSQL",)]
    for statement in (
        "SELECT * FROM pg.orders",
        "INSERT INTO pg.orders VALUES (1)",
        "INSERT INTO berth VALUES (1, 'a')",
        "CREATE TABLE pg.orders AS berth",
        "RENAME TABLE berth TO pg.orders",
    ):
        await refused(cluster, statement, "pg.orders")
    await cluster.sql("DROP DATABASE pg")


@pytest.mark.parametrize("engine", ["ReplicatedMergeTree ORDER BY id", "Memory"])
async def test_an_alias_that_reads_a_dictionary_is_refused_only_when_it_is_computed(cluster, engine):
    await cluster.start("r1", "r2")
    await cluster.sql(
        f"{NAMES} CREATE TABLE t (id UInt64, n UInt8 DEFAULT 7, name LowCardinality(String) ALIAS "
        f"dictGet(names, 'name', id), loud ALIAS upper(name), bare ALIAS dictHas('names', id)) ENGINE = {engine};"
        "ALTER TABLE t ADD COLUMN late String ALIAS dictGet('names', 'name', id + 1), ADD COLUMN more UInt8;"
        "CREATE VIEW v AS SELECT id, name FROM t;"
        "CREATE TABLE everywhere AS t ENGINE = Distributed(default, default, t);"
        "CREATE MATERIALIZED VIEW ids ENGINE = Memory AS SELECT id FROM t"
    )
    await cluster.sql("INSERT INTO t VALUES (1, 1 + 1, 0); INSERT INTO t (id, n) SELECT 2, 7", "r1")
    await cluster.sql("ALTER TABLE t UPDATE n = 8 WHERE id = 2 SETTINGS mutations_sync = 1", "r1")
    assert await cluster.sql("SELECT * FROM t ORDER BY id", "r1") == [(1, 2, 0), (2, 8, 0)]
    assert "dictGet('default.names', 'name', id + 1)" in str(await cluster.sql("DESCRIBE t", "r2"))
    for query, column in (
        ("name FROM t", "name"),
        ("loud FROM t", "name"),
        ("id FROM t WHERE bare", "bare"),
        ("late FROM t", "late"),
        ("* FROM v", "name"),
    ):
        with pytest.raises(OnlyDeclared, match=f"^Column {column} is an ALIAS"):
            await cluster.sql(f"SELECT {query}", "r1")
