"""Definitions that a history of migrations leaves behind, and that ClickHouse 26.11 accepts."""

import pytest

from clickhouse_sim.verify.reading.column_roles import column_roles
from replica.api.commands import ColumnDefinition, CreateSpecialTable
from replica.api.errors import (
    ClickHouseError,
    IllegalTypeOfArgument,
    NotImplementedInModel,
    OnlyDeclared,
    UnknownIdentifier,
    UnknownTable,
)
from tests.support.cluster import Cluster
from tests.support.sql_session import SqlSession

PAGES = (
    "CREATE TABLE visits (page String, visitor UUID) ORDER BY page",
    "CREATE TABLE pages (page String, n SimpleAggregateFunction(sum, UInt64)) ENGINE = AggregatingMergeTree "
    "ORDER BY page",
    "CREATE MATERIALIZED VIEW pages_mv TO pages AS SELECT page, count() AS n FROM visits GROUP BY page",
)
VISIT = "INSERT INTO visits VALUES ('home', '00000000-0000-4000-8000-000000000001')"


async def session(cluster: Cluster, *statements: str) -> SqlSession:
    sql = SqlSession((await cluster.start("r1")).server)
    for statement in statements:
        await sql(statement)
    return sql


@pytest.mark.parametrize("engine", ["MergeTree", "ReplicatedMergeTree('/spans', 'r1')"])
async def test_an_ephemeral_column_may_have_a_codec(cluster: Cluster, engine: str) -> None:
    column = "String EPHEMERAL defaultValueOfTypeName('String') CODEC(ZSTD(1))"
    sql = await session(
        cluster,
        f"CREATE TABLE spans (id UInt64, first {column}) ENGINE = {engine} ORDER BY id",
        f"ALTER TABLE spans ADD COLUMN raw {column}",
        "ALTER TABLE spans ADD COLUMN size UInt64 DEFAULT length(raw)",
        "INSERT INTO spans (id, raw) VALUES (1, 'abc')",
    )
    assert await sql("SELECT * FROM spans") == "1\t3\n"
    assert f"`raw` {column}" in await sql("SHOW CREATE TABLE spans FORMAT TSVRaw")


async def test_the_columns_of_a_view_are_checked_only_when_they_are_read(cluster: Cluster) -> None:
    sql = await session(
        cluster,
        "CREATE TABLE visits (a UInt8) ORDER BY a",
        "CREATE VIEW all_visits (a String, b UInt8) AS SELECT * FROM visits",
        "CREATE VIEW orphan (a UInt8) AS SELECT a FROM dropped",
        "INSERT INTO visits VALUES (1)",
    )
    assert await sql("SELECT a, toTypeName(a) FROM all_visits") == "1\tString\n"
    with pytest.raises(UnknownIdentifier):
        await sql("SELECT * FROM all_visits")
    with pytest.raises(UnknownTable):
        await sql("SELECT * FROM orphan")
    await sql("ALTER TABLE visits ADD COLUMN b UInt8 DEFAULT 7, ADD COLUMN c UInt8")
    assert await sql("SELECT * FROM all_visits") == "1\t7\n"
    await sql("CREATE TABLE pings (k UInt8) ENGINE = Null")
    await sql("CREATE MATERIALIZED VIEW joined ENGINE = Memory AS SELECT a, b FROM pings, all_visits")
    await sql("INSERT INTO pings VALUES (1)")
    assert await sql("SELECT * FROM joined") == "1\t7\n"


@pytest.mark.parametrize(
    "view",
    [
        "TO pages (page String) AS SELECT dropped AS page FROM visits",
        "TO pages (page String) AS SELECT page FROM visits, dropped",
        "TO dropped (page String) AS SELECT page FROM visits",
    ],
)
async def test_a_stale_materialized_view_needs_a_setting_and_breaks_inserts(cluster: Cluster, view: str) -> None:
    sql = await session(cluster, *PAGES)
    with pytest.raises(ClickHouseError, match="dropped"):
        await sql(f"CREATE MATERIALIZED VIEW stale {view}")
    await sql("SET allow_materialized_view_with_bad_select = 1")
    await sql(f"CREATE MATERIALIZED VIEW stale {view}")
    with pytest.raises(ClickHouseError, match="dropped"):
        await sql(VISIT)


async def test_only_a_view_has_sql_security(cluster: Cluster) -> None:
    sql = await session(
        cluster,
        *PAGES,
        "CREATE VIEW plain AS SELECT page FROM pages",
        "ALTER TABLE pages_mv MODIFY SQL SECURITY DEFINER DEFINER = CURRENT_USER",
        "ALTER TABLE plain MODIFY SQL SECURITY INVOKER, MODIFY COMMENT 'kept'",
        VISIT,
    )
    assert await sql("SELECT * FROM plain") == "home\n"
    assert await sql("SELECT comment FROM system.tables WHERE name = 'plain'") == "kept\n"
    with pytest.raises(NotImplementedInModel):
        await sql("ALTER TABLE pages MODIFY SQL SECURITY DEFINER")
    for statement in (
        "ALTER TABLE pages_mv MODIFY SQL SECURITY INVOKER",
        "CREATE MATERIALIZED VIEW other TO pages SQL SECURITY INVOKER AS SELECT page FROM visits",
    ):
        with pytest.raises(ClickHouseError, match="INVOKER can't be specified"):
            await sql(statement)


@pytest.mark.parametrize(
    ("statement", "value"),
    [
        ("ALTER TABLE pages_mv MODIFY QUERY", "uniqState(visitor)"),
        ("ALTER TABLE pages_mv MODIFY QUERY", "[1]"),
        ("CREATE MATERIALIZED VIEW other TO pages AS", "uniqState(visitor)"),
    ],
)
async def test_a_type_that_misses_the_target_fails_in_the_insert(
    cluster: Cluster, statement: str, value: str
) -> None:
    sql = await session(cluster, *PAGES, f"{statement} SELECT page, {value} AS n FROM visits GROUP BY page")
    with pytest.raises(IllegalTypeOfArgument):
        await sql(VISIT)
    assert await sql("SELECT count() FROM visits") == "1\n"


async def test_a_new_view_cannot_select_an_array_into_a_number(cluster: Cluster) -> None:
    sql = await session(cluster, *PAGES)
    with pytest.raises(IllegalTypeOfArgument):
        await sql("CREATE MATERIALIZED VIEW other TO pages AS SELECT page, [1] AS n FROM visits")


@pytest.mark.parametrize(
    ("engine", "last"),
    [
        ("CoalescingMergeTree", "6"),
        ("ReplicatedCoalescingMergeTree('/t', 'r1')", "6"),
        ("ReplicatedCoalescingMergeTree('/t', 'r1', (a, b))", "3"),
    ],
)
async def test_a_coalescing_table_keeps_the_last_value_that_is_not_null(
    cluster: Cluster, engine: str, last: str
) -> None:
    sql = await session(
        cluster,
        f"CREATE TABLE t (k UInt8, a Nullable(UInt8), b Nullable(String), c UInt8) ENGINE = {engine} ORDER BY k",
        "INSERT INTO t VALUES (1, 1, 'old', 3), (2, NULL, NULL, 0)",
        "INSERT INTO t VALUES (1, NULL, 'new', 6)",
    )
    expected = f"1\t1\tnew\t{last}\n2\t\\N\t\\N\t0\n"
    assert await sql("SELECT * FROM t FINAL ORDER BY k") == expected
    await sql("OPTIMIZE TABLE t FINAL")
    assert await sql("SELECT * FROM t ORDER BY k") == expected


async def test_a_coalescing_table_merges_aggregates_so_a_duplicate_shows_in_them(cluster: Cluster) -> None:
    types = {"k": "UInt8", "last": "UInt8", "n": "SimpleAggregateFunction(sum, UInt64)"}
    columns = ", ".join(map(" ".join, types.items()))
    insert = "INSERT INTO t VALUES (1, 2, 3)"
    sql = await session(
        cluster, f"CREATE TABLE t ({columns}) ENGINE = CoalescingMergeTree ORDER BY k", insert, insert
    )
    assert await sql("SELECT * FROM t FINAL") == "1\t2\t6\n"
    assert column_roles("Coalescing", (), "k", types).counters == ("n",)
    assert not column_roles("Coalescing", (), "k", {"k": "UInt8", "last": "UInt8"}).sums


@pytest.mark.parametrize(
    ("select", "column"),
    [
        ("s.a FROM source AS s", "a"),
        ("* FROM source", "a"),
        ("COLUMNS('^a') FROM source", "a"),
        ("list.size0 AS size FROM source", "list"),
        ("each.x AS x FROM source ARRAY JOIN n AS each", "n.x"),
    ],
)
async def test_a_column_that_a_view_reads_in_any_way_cannot_be_dropped(
    cluster: Cluster, select: str, column: str
) -> None:
    sql = await session(
        cluster,
        "CREATE TABLE source (k UInt8, a UInt8, list Array(UInt8), n Nested(x UInt8, y UInt8)) ORDER BY k",
        f"CREATE MATERIALIZED VIEW v ENGINE = Null AS SELECT k, {select}".replace("k, *", "*"),
    )
    with pytest.raises(ClickHouseError, match="referenced by materialized view"):
        await sql(f"ALTER TABLE source DROP COLUMN `{column}`")


@pytest.mark.parametrize(
    ("value", "results"),
    [
        ("k + 1", 1),
        ("rand64()", 2),
        ("drawn", 2),
        ("(SELECT x FROM generateRandom('x UInt64') LIMIT 1)", 2),
        ("(SELECT count() FROM seen)", 2),
    ],
)
async def test_a_view_gives_equal_rows_the_same_result_only_if_it_must(
    cluster: Cluster, value: str, results: int
) -> None:
    sql = await session(
        cluster,
        "CREATE TABLE source (k UInt8, drawn UInt64 ALIAS rand64()) ENGINE = Null",
        "CREATE TABLE seen (v UInt64) ENGINE = Memory",
        f"CREATE MATERIALIZED VIEW v TO seen AS SELECT {value} AS v FROM source",
        *["INSERT INTO source VALUES (1)"] * 2,
    )
    assert await sql("SELECT count(), uniqExact(v) FROM seen") == f"2\t{results}\n"


async def test_a_coalescing_table_that_an_earlier_release_only_declared_still_loads(cluster: Cluster) -> None:
    engine, columns = "CoalescingMergeTree", (ColumnDefinition("k", "UInt8"),)
    table = CreateSpecialTable("default", "t", columns, engine=engine, clauses=f"{engine} ORDER BY k", arguments={})
    await (await cluster.start("r1")).server.execute(table)
    await cluster.kill("r1")
    sql = await session(cluster)
    with pytest.raises(OnlyDeclared):
        await sql("INSERT INTO t VALUES (1)")
    await sql("DROP TABLE t")
