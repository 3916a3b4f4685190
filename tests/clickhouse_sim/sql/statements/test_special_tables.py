"""Merge, Join, Set and queue tables, and dictionaries. Rows are read with `scan`, as a query's engine gets them."""

import asyncio

import pytest

from replica.api.errors import ClickHouseError
from replica.api.rows import Scan

pytestmark = pytest.mark.slow

DICTIONARY = "CREATE DICTIONARY d (id UInt64, label String) PRIMARY KEY id SOURCE({}) LAYOUT({}) {}"
BERTH = (
    "CREATE TABLE berth (id UInt8, label String) ENGINE = MergeTree ORDER BY id; INSERT INTO berth VALUES (1, 'a');"
)


async def scan(cluster, table):
    rows = await cluster.server("r1").scan(Scan("default", table))
    return sorted(
        tuple(each.decode() if isinstance(each, bytes) else each for each in row.values()) for row in rows.to_pylist()
    )


async def refusal(cluster, sql):
    with pytest.raises(ClickHouseError) as raised:
        await cluster.sql(sql)
    return raised.value.name


async def shown(cluster, name):
    return (await cluster.sql(f"SELECT create_table_query FROM system.tables WHERE name = '{name}'"))[0][0]


async def restart(cluster):
    cluster.world.crash("r1", lose_unsynced=True)
    await cluster.start("r1")


async def test_a_merge_table_infers_its_columns_and_reads_the_tables_that_match(cluster):
    await cluster.start("r1")
    await cluster.sql(
        "CREATE TABLE a1 (id UInt8, x String DEFAULT 'x') ENGINE = Memory; INSERT INTO a1 VALUES (1, 'one');"
        "CREATE TABLE a2 (id UInt16) ENGINE = MergeTree ORDER BY id; INSERT INTO a2 VALUES (300);"
        "CREATE TABLE b AS a2; INSERT INTO b VALUES (7); CREATE TABLE all ENGINE = Merge(currentDatabase(), '^a')"
    )
    assert await shown(cluster, "all") == (
        "CREATE TABLE default.`all` (`id` UInt16, `x` String DEFAULT 'x') ENGINE = Merge('default', '^a')"
    )
    assert await scan(cluster, "all") == [(1, "one"), (300, "x")]
    await cluster.sql("ALTER TABLE all RENAME COLUMN x TO y; CREATE TABLE m AS b ENGINE = Merge(REGEXP('^d'), 'b')")
    assert await scan(cluster, "all") == [(1, "x"), (300, "x")]
    await restart(cluster)
    assert await scan(cluster, "m") == [(7,)]
    for sql in ("INSERT INTO m VALUES (1)", "TRUNCATE m", "ALTER TABLE m DELETE WHERE 1"):
        assert await refusal(cluster, sql) == "NOT_IMPLEMENTED"
    assert await refusal(cluster, "CREATE TABLE n ENGINE = Merge('', 'z')") == "CANNOT_EXTRACT_TABLE_STRUCTURE"
    assert await refusal(cluster, "CREATE TABLE n (k UInt8) ENGINE = Merge('', '(')") == "CANNOT_COMPILE_REGEXP"


@pytest.mark.parametrize(
    ("engine", "kept"),
    [
        ("Join(ANY, LEFT, id)", "a"),
        ("Join(ANY, LEFT, id) SETTINGS join_any_take_last_row = 1", "c"),
        ("Join(ALL, INNER, id)", "aabc"),
        ("Join(ANY, RIGHT, id)", "aabc"),
        ("Set", "abc"),
        ("Set SETTINGS persistent = 0", ""),
    ],
)
async def test_the_rows_that_a_join_or_set_keeps_across_a_rename_and_a_crash(cluster, engine, kept):
    await cluster.start("r1")
    await cluster.sql(
        f"CREATE TABLE j (id UInt8, v String) ENGINE = {engine}; INSERT INTO j VALUES (1, 'a'), (1, 'b');"
        "RENAME TABLE j TO k; INSERT INTO k VALUES (1, 'a'), (1, 'c')"
    )
    assert await scan(cluster, "k")
    await restart(cluster)
    assert "".join(v for _, v in await scan(cluster, "k")) == kept


async def test_deleted_rows_of_a_join_stay_deleted(cluster):
    await cluster.start("r1")
    create = "CREATE OR REPLACE TABLE j (id UInt8, v String) ENGINE = Join(ANY, LEFT, id);"
    fill = "INSERT INTO j VALUES (1, 'a'), (1, 'b'), (2, 'c');"
    await cluster.sql(create + fill + "ALTER TABLE j DELETE WHERE v = 'a'")
    await restart(cluster)
    assert await scan(cluster, "j") == [(2, "c")]
    assert await refusal(cluster, "ALTER TABLE j UPDATE v = '' WHERE 1") == "NOT_IMPLEMENTED"
    assert await refusal(cluster, "ALTER TABLE j ADD COLUMN w UInt8") == "NOT_IMPLEMENTED"
    assert await refusal(cluster, "DELETE FROM j WHERE 1") == "BAD_ARGUMENTS"
    for emptying in ("TRUNCATE j", create, "DROP TABLE j;" + create):
        await cluster.sql(fill + emptying)
        await restart(cluster)
        assert await scan(cluster, "j") == []


async def test_a_join_table_has_its_materialized_columns(cluster):
    await cluster.start("r1")
    await cluster.sql("CREATE TABLE j (k UInt8, m UInt8 MATERIALIZED k + 1) ENGINE = Join(ANY, LEFT, k)")
    assert await cluster.sql("INSERT INTO j VALUES (1); SELECT joinGet('j', 'm', 1::UInt8)") == [(2,)]


async def test_a_materialized_view_can_own_a_join_table(cluster):
    await cluster.start("r1")
    await cluster.sql(BERTH + "CREATE MATERIALIZED VIEW v ENGINE = Join(ANY, LEFT, id) AS SELECT * FROM berth")
    await restart(cluster)
    await cluster.sql("INSERT INTO berth VALUES (2, 'b'), (2, 'c')")
    assert await scan(cluster, "v") == [(2, "b")]


async def test_a_kafka_table_is_declared_without_its_password(cluster):
    await cluster.start("r1")
    await cluster.sql(
        BERTH + "CREATE TABLE radio (label String) ENGINE = Kafka SETTINGS kafka_broker_list = '127.0.0.1:1', "
        "kafka_sasl_password = 'swordfish';"
        "CREATE MATERIALIZED VIEW incoming TO berth AS SELECT _partition AS id, * FROM radio;"
        "CREATE MATERIALIZED VIEW own ENGINE = Memory AS SELECT _topic, label FROM radio"
    )
    assert (await shown(cluster, "radio")).endswith("'127.0.0.1:1', kafka_sasl_password = '[HIDDEN]'")
    with pytest.raises(ClickHouseError, match="a Kafka table is only declared"):
        await cluster.sql("INSERT INTO radio VALUES ('x')")
    with pytest.raises(ClickHouseError, match="a Kafka table is only declared"):
        await cluster.sql("SELECT * FROM radio")
    await cluster.sql("CREATE MATERIALIZED VIEW outgoing TO radio AS SELECT label FROM berth")
    with pytest.raises(ClickHouseError, match="a Kafka table is only declared"):
        await cluster.sql("INSERT INTO berth VALUES (2, 'b')")
    assert await scan(cluster, "berth") == [(1, "a")]


async def test_a_dictionary_is_a_snapshot_until_its_lifetime_ends_or_it_is_reloaded(cluster):
    await cluster.start("r1")
    await cluster.sql(BERTH + DICTIONARY.format("CLICKHOUSE(TABLE 'berth' WHERE 'id < 9')", "FLAT()", "LIFETIME(60)"))
    status = "SELECT status::String, element_count FROM system.dictionaries"
    assert await cluster.sql(status) == [("NOT_LOADED", 0)]
    assert await scan(cluster, "d") == [(1, "a")]
    await cluster.sql("INSERT INTO berth VALUES (2, 'b'), (9, 'z')")
    await asyncio.sleep(50)
    assert await scan(cluster, "d") == [(1, "a")]
    await asyncio.sleep(10)
    assert await scan(cluster, "d") == [(1, "a"), (2, "b")]
    for count, reload in enumerate(("DICTIONARY d", "DICTIONARIES"), start=3):
        await cluster.sql(f"INSERT INTO berth VALUES ({count}, ''); SYSTEM RELOAD {reload}")
        assert await cluster.sql(status) == [("LOADED", count)]
    await cluster.sql("DROP TABLE berth SETTINGS check_table_dependencies = 0")
    await asyncio.sleep(60)
    assert len(await scan(cluster, "d")) == 4
    assert await refusal(cluster, "SYSTEM RELOAD DICTIONARY d") == "UNKNOWN_TABLE"


@pytest.mark.parametrize(
    ("source", "layout", "lifetime", "rows"),
    [
        ("CLICKHOUSE(TABLE berth DB currentDatabase() HOST 'localhost')", "DIRECT()", "", 2),
        ("CLICKHOUSE(QUERY 'SELECT label, id FROM berth')", "HASHED()", "LIFETIME(0)", 1),
        ("CLICKHOUSE(QUERY 'SELECT id AS a, label AS b FROM berth')", "HASHED()", "LIFETIME(MIN 1 MAX 5)", 2),
        ("CLICKHOUSE(TABLE berth INVALIDATE_QUERY 'SELECT min(id) FROM berth')", "HASHED()", "LIFETIME(5)", 1),
        ("CLICKHOUSE(TABLE berth INVALIDATE_QUERY 'SELECT max(id) FROM berth')", "HASHED()", "LIFETIME(5)", 2),
        ("CLICKHOUSE(TABLE berth)", "DIRECT()", "SETTINGS(limit = 1)", 1),
        ("NULL()", "HASHED()", "LIFETIME(5)", 0),
    ],
)
async def test_the_sources_of_a_dictionary(cluster, source, layout, lifetime, rows):
    await cluster.start("r1")
    await cluster.sql(BERTH + DICTIONARY.format(source, layout, lifetime))
    await scan(cluster, "d")
    await cluster.sql("INSERT INTO berth VALUES (2, 'b')")
    await asyncio.sleep(5)
    assert await scan(cluster, "d") == [(1, "a"), (2, "b")][:rows]


@pytest.mark.parametrize(
    "source", ["MYSQL(HOST '127.0.0.1' ", "CLICKHOUSE(HOST 'other.invalid' ", "HTTP(URL 'http://u:fish@127.0.0.1' "]
)
async def test_an_external_source_is_stored_without_its_password_and_never_read(cluster, source):
    await cluster.start("r1")
    await cluster.sql(BERTH + DICTIONARY.format(source + "TABLE berth PASSWORD 'fish')", "FLAT()", "LIFETIME(0)"))
    ((statement,),) = await cluster.sql("SHOW CREATE DICTIONARY d")
    assert "PASSWORD '[HIDDEN]'" in statement
    assert "fish" not in statement
    with pytest.raises(ClickHouseError, match="nothing connects anywhere"):
        await scan(cluster, "d")


async def test_a_dictionary_takes_a_comment_but_its_columns_do_not(cluster):
    await cluster.start("r1")
    await cluster.sql(DICTIONARY.format("NULL()", "FLAT()", "LIFETIME(0); ALTER TABLE d MODIFY COMMENT 'new'"))
    assert (
        await refusal(cluster, "ALTER TABLE d MODIFY COMMENT 'newer', COMMENT COLUMN id 'key'") == "NOT_IMPLEMENTED"
    )
    assert (await shown(cluster, "d")).endswith("COMMENT 'new'")


async def test_statements_about_a_dictionary(cluster):
    await cluster.start("r1")
    create = DICTIONARY.format("CLICKHOUSE(TABLE 'berth')", "FLAT()", "LIFETIME(0) COMMENT 'c';")
    await cluster.sql(BERTH + create + create.replace(" d ", " e ").replace("'c'", "'other'"))
    await restart(cluster)
    await cluster.sql("EXCHANGE DICTIONARIES d AND e")
    assert await shown(cluster, "e") == (
        "CREATE DICTIONARY default.e (`id` UInt64, `label` String) PRIMARY KEY id SOURCE(CLICKHOUSE(TABLE 'berth')) "
        "LIFETIME(MIN 0 MAX 0) LAYOUT(FLAT()) COMMENT 'c'"
    )
    assert await cluster.sql("SHOW DICTIONARIES") == [("d",), ("e",)]
    assert [await cluster.sql(f"EXISTS DICTIONARY {name}") for name in ("d", "berth")] == [[(1,)], [(0,)]]
    for sql in ("DROP TABLE berth", "RENAME TABLE berth TO b", "DETACH TABLE berth PERMANENTLY"):
        assert await refusal(cluster, sql) == "HAVE_DEPENDENT_OBJECTS"
    assert await refusal(cluster, "DROP TABLE d") == "CANNOT_DETACH_DICTIONARY_AS_TABLE"
    assert await refusal(cluster, "DROP DICTIONARY berth") == "INCORRECT_QUERY"
    assert await refusal(cluster, create.replace("KEY id", "KEY other")) == "INCORRECT_DICTIONARY_DEFINITION"
    await cluster.sql("DROP DICTIONARY d; DROP DICTIONARY IF EXISTS e; DROP DICTIONARY IF EXISTS e; DROP TABLE berth")


async def test_queries_views_and_mutations_look_rows_up(cluster):
    await cluster.start("r1")
    await cluster.sql(
        BERTH
        + DICTIONARY.format("CLICKHOUSE(TABLE 'berth')", "HASHED()", "LIFETIME(0);")
        + "CREATE TABLE j AS berth ENGINE = Join(ANY, LEFT, id); INSERT INTO j VALUES (1, 'j');"
        "CREATE TABLE s (id UInt8) ENGINE = Set; INSERT INTO s VALUES (1);"
        "CREATE TABLE m ENGINE = Merge('', 'berth'); CREATE TABLE raw (k UInt8) ENGINE = Null;"
    )
    value = "concat(dictGet('d', 'label', k), joinGet('j', 'label', k), k IN s, (SELECT count() FROM m))"
    assert await cluster.sql(f"SELECT {value} FROM (SELECT 1 AS k)") == [("aj11",)]
    await cluster.sql(
        "CREATE TABLE out (k UInt8, v String) ENGINE = MergeTree ORDER BY k;"
        f"CREATE MATERIALIZED VIEW v TO out AS SELECT k, {value} AS v FROM raw; INSERT INTO raw VALUES (1), (2)"
    )
    assert await scan(cluster, "out") == [(1, "aj11"), (2, "01")]
    await cluster.sql("ALTER TABLE out UPDATE v = dictGet(d, 'label', k) WHERE 1 SETTINGS mutations_sync = 1")
    assert await scan(cluster, "out") == [(1, "a"), (2, "")]
    await cluster.sql(f"ALTER TABLE out UPDATE v = {value} WHERE k IN s SETTINGS mutations_sync = 1")
    assert await scan(cluster, "out") == [(1, "aj11"), (2, "")]
    for default in ("DEFAULT dictGet('default.d', 'label', k)", "MATERIALIZED k IN default.s"):
        with pytest.raises(ClickHouseError, match="cannot read another table"):
            await cluster.sql(f"ALTER TABLE out ADD COLUMN w String {default}")
