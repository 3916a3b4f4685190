"""Which rows a dictionary holds, and when it loads them. The expected values are those of chdb."""

import pytest

from tests.clickhouse_sim.sql.statements.test_special_tables import refusal, scan

SOURCE = (
    "CREATE TABLE t (id UInt64, secret String, name String) ENGINE = MergeTree ORDER BY id;"
    "INSERT INTO t VALUES (1, 's', 'Ann');"
)
MORE = "INSERT INTO t VALUES (2, 's', 'Bo');"
COUNTS = "SELECT name, element_count FROM system.dictionaries ORDER BY name"


def dictionary(name, source="TABLE 't'", columns="id UInt64, name String", key="id", layout="HASHED"):
    return (
        f"CREATE DICTIONARY {name} ({columns}) PRIMARY KEY {key} SOURCE(CLICKHOUSE({source})) LAYOUT({layout}()) "
        "LIFETIME(0);"
    )


@pytest.mark.parametrize(
    ("create", "error"),
    [
        (dictionary("d", columns="id UInt64, nmae String"), "UNKNOWN_IDENTIFIER"),
        (dictionary("d", columns="k UInt64, name String", key="k"), "UNKNOWN_IDENTIFIER"),
        (dictionary("d", "QUERY 'SELECT id, nmae FROM t'"), "UNKNOWN_IDENTIFIER"),
        (dictionary("d", "QUERY 'SELECT id AS k, secret, 1 FROM t'"), "NUMBER_OF_COLUMNS_DOESNT_MATCH"),
        (dictionary("d", "QUERY 'SELECT id FROM t'"), "NUMBER_OF_COLUMNS_DOESNT_MATCH"),
    ],
)
async def test_a_column_that_the_source_lacks_is_an_error(cluster, create, error):
    await cluster.start("r1")
    await cluster.sql(SOURCE + create)
    assert await refusal(cluster, "SELECT * FROM d") == error


@pytest.mark.parametrize("change", ["RENAME COLUMN name TO label", "DROP COLUMN name"])
async def test_a_reload_without_a_column_fails_and_keeps_the_rows(cluster, change):
    await cluster.start("r1")
    await cluster.sql(SOURCE + dictionary("d") + f"SYSTEM RELOAD DICTIONARY d; ALTER TABLE t {change}")
    assert await refusal(cluster, "SYSTEM RELOAD DICTIONARY d") == "UNKNOWN_IDENTIFIER"
    assert await scan(cluster, "d") == [(1, "Ann")]


async def test_a_renamed_or_exchanged_dictionary_keeps_its_rows(cluster):
    await cluster.start("r1")
    await cluster.sql(SOURCE + dictionary("d") + dictionary("unused") + "SYSTEM RELOAD DICTIONARY d;" + MORE)
    await cluster.sql("RENAME DICTIONARY d TO e")
    assert await scan(cluster, "e") == [(1, "Ann")]
    await cluster.sql("EXCHANGE DICTIONARIES e AND unused")
    assert [len(await scan(cluster, name)) for name in ("unused", "e")] == [1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("reload", ["DICTIONARY a", "DICTIONARIES"])
@pytest.mark.parametrize(
    "source", ["TABLE 'z'", "TABLE 'v'", "QUERY 'SELECT id, dictGet(default.z, ''name'', id) FROM t'"]
)
async def test_a_reload_begins_with_the_dictionaries_that_the_source_reads(cluster, source, reload):
    await cluster.start("r1")
    await cluster.sql(SOURCE + dictionary("z") + "CREATE VIEW v AS SELECT * FROM z;" + dictionary("a", source))
    await cluster.sql(f"SELECT * FROM a; {MORE} SYSTEM RELOAD {reload}")
    assert await scan(cluster, "a") == await scan(cluster, "z") == [(1, "Ann"), (2, "Bo")]


async def test_element_count_counts_keys(cluster):
    await cluster.start("r1")
    await cluster.sql(SOURCE + MORE + "INSERT INTO t VALUES (1, 's', 'Cy');" + dictionary("a"))
    await cluster.sql(dictionary("b", key="id, name", layout="COMPLEX_KEY_HASHED"))
    await cluster.sql("SYSTEM RELOAD DICTIONARY a; SYSTEM RELOAD DICTIONARY b")
    assert await cluster.sql(COUNTS) == [("a", 2), ("b", 3)]


@pytest.mark.parametrize(
    ("view", "count"),
    [
        ("VIEW v AS SELECT dictGet('d', 'name', 1) AS x", 1),
        ("MATERIALIZED VIEW v ENGINE = Memory AS SELECT dictGet(d, 'name', toUInt64(1)) AS x FROM t", 1),
        ("VIEW v AS SELECT dictGet('d', 'name', id) AS x FROM t", 0),
        ("VIEW v AS SELECT * FROM d", 0),
    ],
)
async def test_a_new_view_loads_a_dictionary_that_it_looks_up_by_constants(cluster, view, count):
    await cluster.start("r1")
    await cluster.sql(f"{SOURCE} {dictionary('d')} CREATE {view}")
    assert await cluster.sql(COUNTS) == [("d", count)]
