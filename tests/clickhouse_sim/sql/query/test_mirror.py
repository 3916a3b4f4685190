"""The mirror is only a cache: whatever it holds, a query sees one replica's active parts at one moment."""

import asyncio
import io
from dataclasses import replace

import pytest

from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from clickhouse_sim.sql.execute.request import Request, run_request
from clickhouse_sim.sql.query.mirror import cache
from clickhouse_sim.sql.query.select import parse_select
from clickhouse_sim.sql.query.sources.sources import ClusterSource
from clickhouse_sim.sql.servers import OneServer
from clickhouse_sim.sql.session.session import Session
from replica.api.commands import ColumnDefinition, CreateTable
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import ENGINE
from tests.support.sql_session import SqlSession

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE t (k UInt32, s String) ENGINE = MergeTree ORDER BY k"


@pytest.fixture
async def server(cluster):
    return (await cluster.start("r1")).server


@pytest.fixture
async def sql(server):
    sql = SqlSession(server)
    for statement in (
        TABLE,
        "SYSTEM STOP MERGES t",
        "INSERT INTO t VALUES (1, 'a')",
        "INSERT INTO t VALUES (2, 'b')",
    ):
        await sql(statement)
    return sql


@pytest.fixture
def read(server, sql, monkeypatch):
    """The names of the parts whose files were read."""
    store, names = server.table("default", "t").state.store, []
    files = store.files
    monkeypatch.setattr(store, "files", lambda name: names.append(str(name)) or files(name))
    return names


def part_folders():
    return {each.name for each in ENGINE.process.scratch.glob("parts/*")}


async def test_a_part_is_read_once_and_dropped_with_the_part(sql, read):
    await sql("SELECT sum(k) FROM t")
    before = part_folders()
    await sql("INSERT INTO t VALUES (4, 'c')")
    assert await sql("SELECT sum(k), max(s) FROM t") == "7\tc\n"
    assert read == ["all_1_1_0", "all_2_2_0", "all_3_3_0"]
    (added,) = part_folders() - before
    await sql("ALTER TABLE t DROP PART 'all_3_3_0'")
    assert await sql("SELECT sum(k) FROM t") == "3\n"
    assert added not in part_folders()


async def test_replicas_with_the_same_names_see_their_own_rows(cluster, sql):
    other = SqlSession((await cluster.start("r2")).server)
    for statement in (
        TABLE,
        "SYSTEM STOP MERGES t",
        "INSERT INTO t VALUES (8, 'a')",
        "INSERT INTO t VALUES (9, 'b')",
    ):
        await other(statement)
    query = "SELECT groupArray((_part, k)) FROM t"
    for _ in range(2):
        assert await sql(query) == "[('all_1_1_0',1),('all_2_2_0',2)]\n"
        assert await other(query) == "[('all_1_1_0',8),('all_2_2_0',9)]\n"


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM t",
        "SELECT 1 IN t",
        "SELECT * FROM merge('^t$')",
        "SELECT hasColumnInTable('default', 't', 'k')",
        "SELECT (WITH 1 AS t SELECT 1), (1, 'a') IN t",
        "SELECT * FROM (WITH t AS (SELECT 5) SELECT 1) AS x, t",
    ],
)
async def test_a_dropped_table_cannot_be_read_from_the_mirror(sql, query):
    await sql("SELECT * FROM t")
    await sql("RENAME TABLE t TO u")
    with pytest.raises(ClickHouseError):
        await sql(f"SELECT * FROM u, ({query}) AS old")  # with a lease, the session may read tables


async def test_a_merge_between_listing_and_reading_loses_and_repeats_nothing(server, sql, monkeypatch):
    scan, merged = sql.scan, []

    def merge_first(*arguments, **options):
        if not merged:
            merged.append(wait(SqlSession(server)("SYSTEM START MERGES t")))
            wait(SqlSession(server)("OPTIMIZE TABLE t FINAL"))
        return scan(*arguments, **options)

    monkeypatch.setattr(sql, "scan", merge_first)
    assert await sql("SELECT _part, k FROM t") == "all_1_2_1\t1\nall_1_2_1\t2\n"


async def test_an_unfinished_query_keeps_its_rows_and_does_not_block_a_newer_one(server, sql):
    def run():
        result = parse_select("SELECT sum(k) FROM t").result(ClusterSource(OneServer(sql)))
        with result.staged() as (connection, text):
            wait(sql("INSERT INTO t VALUES (4, 'c')"))
            return wait(sql("SELECT sum(k) FROM t")), connection.query(text).text

    assert await in_greenlet(run) == ("7\n", "3\n")


async def test_concurrent_queries_see_whole_inserts(server, sql):
    await sql("SYSTEM START MERGES t")

    async def write():
        for key in range(10):
            await SqlSession(server)(f"INSERT INTO t VALUES ({key}, 'x'), ({key}, 'y')")

    async def look():
        query = b"SELECT countIf(s = 'x'), (SELECT count() FROM t WHERE s = 'y') FROM t"
        for _ in range(5):
            request = Request(io.BytesIO(query), {})
            found = await in_greenlet(lambda r=request: b"".join(run_request(r, Session(), OneServer(sql)).chunks))
            assert len(set(found.split())) == 1

    await asyncio.gather(write(), look())


async def test_the_limit_evicts_tables_and_they_are_loaded_again(sql, read, monkeypatch):
    await sql("SELECT 1")
    monkeypatch.setattr(ENGINE.process, "limits", replace(ENGINE.limits, mirror_bytes=0))
    for _ in range(2):
        assert await sql("SELECT sum(k) FROM t") == "3\n"
        assert not part_folders()
    assert len(read) == 4
    with ENGINE.connect() as connection:
        assert connection.query("EXISTS TABLE default.t").text == "0\n"


async def test_an_idle_table_is_evicted(sql, monkeypatch):
    await sql("SELECT sum(k) FROM t")
    monkeypatch.setattr(cache, "IDLE_QUERIES", 0)
    await sql("SELECT rand()")  # a constant query may not reach the mirror
    assert not part_folders()


async def test_a_new_engine_starts_with_an_empty_mirror(sql):
    assert await sql("SELECT sum(k) FROM t") == "3\n"
    ENGINE.stop()
    assert await sql("SELECT sum(k) FROM t") == "3\n"


async def test_the_engine_neither_merges_nor_expires(sql):
    await sql("CREATE TABLE old (d Date) ENGINE = ReplacingMergeTree ORDER BY d TTL d + INTERVAL 1 DAY")
    await sql("SYSTEM STOP MERGES old")
    await sql("INSERT INTO old VALUES ('1971-01-01')")
    assert await sql("SELECT d FROM old") == "1971-01-01\n"
    with ENGINE.connect() as connection:
        definition = connection.query("SHOW CREATE TABLE default.old", "RawBLOB").text
    assert "TTL" not in definition
    assert "max_bytes_to_merge_at_max_space_in_pool = 0" in definition


async def test_columns_that_clickhouse_keeps_through_merges_are_refused(sql):
    assert await sql("SELECT _block_number FROM t") == "1\n2\n"
    await sql("ALTER TABLE t MODIFY SETTING enable_block_number_column = 1")
    with pytest.raises(ClickHouseError, match="_block_number is not supported"):
        await sql("SELECT _block_number FROM t")


async def test_errors_do_not_show_private_names(sql):
    with pytest.raises(ClickHouseError, match=r"FROM system\.parts") as raised:
        await sql("SELECT nothing FROM system.parts")
    assert "@" not in raised.value.message


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ("SELECT * FROM mergeTreeIndex(default, t)", "mergeTreeIndex is not supported"),
        ("SELECT * FROM nothing(1)", "Unknown table function or view nothing"),
        ("SELECT * FROM url('http://127.0.0.1:1')", "files or the network"),
        ("SELECT hasColumnInTable('127.0.0.1:1', 'default', 't', 'k')", "files or the network"),
        ("SELECT AIGenerate('x')", "files or the network"),
    ],
)
async def test_a_refusal_names_its_reason(sql, query, reason):
    with pytest.raises(ClickHouseError, match=reason):
        await sql(query)


async def test_a_stored_table_that_clickhouse_would_refuse_is_read_all_the_same(server, sql):
    columns = ColumnDefinition("k", "UInt8"), ColumnDefinition("_row_exists", "UInt8")
    await server.execute(CreateTable("default", "old", columns, "/old", "r1", order_by="k"))
    assert await sql("SELECT * FROM old") == ""
    await sql("INSERT INTO old VALUES (1, 0)")
    assert await sql("SELECT *, _part FROM old") == "1\t0\tall_0_0_0\n"


async def test_a_view_joins_a_table_with_its_indices_or_a_column_named_part(sql):
    await sql("CREATE TABLE own (k UInt32, _part String) ENGINE = MergeTree ORDER BY k")
    await sql(
        "CREATE TABLE texts (s String, INDEX i s TYPE text(tokenizer = ngrams(3))) ENGINE = MergeTree ORDER BY s"
    )
    await sql("INSERT INTO own VALUES (5, 'mine')")
    await sql("INSERT INTO texts VALUES ('anchored')")
    await sql(
        "CREATE MATERIALIZED VIEW v ENGINE = Memory AS SELECT own._part AS p, "
        "(SELECT count() FROM texts WHERE hasAllTokens(s, 'chor')) AS n FROM t JOIN own USING k"
    )
    await sql("INSERT INTO t VALUES (5, '')")
    assert await sql("SELECT * FROM v") == "mine\t1\n"


async def test_shard_numbers_and_names_behind_remote_tables(sql):
    await sql("CREATE TABLE d AS t ENGINE = Distributed(default, default, t)")
    for table in ("d", "cluster(default, default.t)", "clusterAllReplicas(default, default.t)"):
        assert await sql(f"SELECT DISTINCT shardNum(), shardCount() FROM {table}") == "1\t1\n"
        assert await sql(f"SELECT _shard_num, _table, _part FROM {table} WHERE k = 2") == "1\tt\tall_2_2_0\n"


async def test_explain_shows_the_parts_that_the_key_selects(sql):
    assert "Parts: 1/2" in await sql("EXPLAIN indexes = 1 SELECT s FROM t WHERE k = 2")


async def test_totals_of_a_view_are_not_taken_for_rows(sql):
    await sql("CREATE VIEW v AS SELECT k, count() AS n FROM t GROUP BY k WITH TOTALS ORDER BY k")
    assert await sql("SELECT * FROM v FORMAT TSVWithNames") == "k\tn\n1\t1\n2\t1\n\n0\t2\n"


async def test_totals_are_never_left_out_of_rows(cluster):
    await cluster.start("r1")
    grouped = "SELECT number % 2 AS k FROM numbers(4) GROUP BY k WITH TOTALS"
    with pytest.raises(ClickHouseError, match="WITH TOTALS is not supported"):
        await cluster.sql(grouped)
    assert await cluster.sql(f"SELECT 1 IN ({grouped})") == [(1,)]


async def test_an_expression_outside_a_query_cannot_read_stale_rows(sql):
    await sql("SELECT * FROM t")
    await sql("INSERT INTO t VALUES (3, 'c')")
    for expression in ("(SELECT max(k) FROM t)", "hasColumnInTable('default', 't', 'k')"):
        with pytest.raises(ClickHouseError, match="cannot be read here"):
            await sql(f"INSERT INTO t VALUES ({expression}, 'd')")


async def test_a_default_that_changes_is_computed_at_each_read_of_an_old_part(sql, read):
    await sql("ALTER TABLE t ADD COLUMN n UInt8 DEFAULT 7")
    assert {await sql("SELECT sum(n) FROM t") for _ in range(2)} == {"14\n"}
    assert len(read) == 2
    await sql("ALTER TABLE t ADD COLUMN u UUID DEFAULT generateUUIDv4()")
    assert len({await sql("SELECT max(u) FROM t") for _ in range(2)}) == 2


@pytest.mark.parametrize("call", ["merge('^t$')", "merge(currentDatabase(), '^t$')", "cluster(default, t)"])
async def test_a_view_reads_the_database_in_which_it_was_created(sql, call):
    for statement in (f"CREATE VIEW v AS SELECT count() FROM {call}", "CREATE DATABASE other", "USE other", TABLE):
        await sql(statement)
    assert await sql("SELECT * FROM default.v") == "2\n"


async def test_what_a_materialized_view_would_read_wrongly_is_refused(sql):
    await sql("CREATE VIEW total AS SELECT sum(k) AS n FROM t")
    for table, reason in (
        ("total", "through another view"),
        ("(SELECT 1 FROM merge('^t$')) AS m", r"merge\(\) is not"),
    ):
        with pytest.raises(ClickHouseError, match=reason):
            await sql(f"CREATE MATERIALIZED VIEW v ENGINE = Memory AS SELECT k FROM t CROSS JOIN {table}")


async def test_a_sql_function_has_its_own_scope_in_a_query(sql):
    await sql("CREATE FUNCTION known AS (k) -> k IN (SELECT k FROM t)")
    await sql("CREATE FUNCTION same AS (x) -> x")
    await sql("CREATE FUNCTION twice AS (x) -> same(x) * 2")
    assert await sql("SELECT known(2), known(3) FORMAT TSVWithNames") == "known(2)\tknown(3)\n1\t0\n"
    assert await sql("SELECT count() FROM numbers(twice(2)) WHERE known(number)") == "2\n"
    assert await sql("SELECT k, -k FROM t ORDER BY same(2), k") == "1\t-1\n2\t-2\n"
    assert await sql("SELECT arrayMap(twice, [1, 2]), * APPLY twice FROM (SELECT 4)") == "[2,4]\t8\n"
    await sql("INSERT INTO t SELECT number + 10, '' FROM numbers(5) WHERE known(number)")
    assert await sql("SELECT sum(k) FROM t") == "26\n"


async def test_a_table_that_could_not_be_evicted_is_replaced_when_it_changes(sql, monkeypatch):
    def fail(*_):
        raise ClickHouseError("out of memory")

    await sql("SELECT sum(k) FROM t")
    with monkeypatch.context() as patch:
        patch.setattr(cache, "IDLE_QUERIES", 0)
        patch.setattr(cache, "_replace", fail)
        await sql("SELECT 1")
    await sql("INSERT INTO t VALUES (4, 'c')")
    assert await sql("SELECT sum(k) FROM t") == "7\n"


async def test_a_lookup_through_aliases_reads_current_rows_or_is_refused(sql):
    await sql("CREATE TABLE j (k UInt32, v String) ENGINE = Join(ANY, LEFT, k)")
    await sql("INSERT INTO j VALUES (1, 'old')")
    assert await sql("SELECT joinGet(j, 'v', k) FROM t AS j LIMIT 1") == "old\n"
    await sql("TRUNCATE TABLE j")
    for query in (
        "SELECT (WITH 'j' AS n SELECT joinGet(n, 'v', 1::UInt32)), (WITH 't' AS n SELECT n)",
        "SELECT joinGet(j, 'v', k), (SELECT 't' AS j) FROM t",
    ):
        with pytest.raises(ClickHouseError):
            await sql(query)
    assert await sql("WITH 'j' AS a, a AS b SELECT joinGet(b, 'v', k) FROM t LIMIT 1") == "\n"
