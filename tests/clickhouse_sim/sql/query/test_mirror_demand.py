"""A query loads only the partitions and columns that it reads, and answers as if it had loaded everything."""

import random
import re

import pytest

from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from clickhouse_sim.sql.query.mirror import cache, held_parts, objects
from clickhouse_sim.sql.query.select import parse_select
from clickhouse_sim.sql.query.sources.sources import ClusterSource
from clickhouse_sim.sql.servers import OneServer
from replica.api.errors import ClickHouseError
from replica.protocol.part_name import PartName
from tests.support.sql_session import SqlSession

pytestmark = pytest.mark.slow

COLUMNS = "(d Date, p Int16, k UInt8, v Int8, s String, n Nested(a UInt8), twice Int16 ALIAS v * 2, z Nullable(Int8))"
EVERYTHING = "SETTINGS max_rows_to_read = 1000000"  # the mirror does not know this setting, so it loads all


@pytest.fixture
async def sql(cluster, monkeypatch):
    monkeypatch.setattr(objects, "LARGE_ROWS", 1)
    monkeypatch.setattr(cache, "_FEW_PARTS", 0)
    return SqlSession((await cluster.start("r1")).server)


@pytest.fixture
def loaded(monkeypatch):
    """The name and the columns of each part that the engine has written."""
    found, write = [], held_parts.write_parts

    def noting(connection, scratch, table, parts, rows, **options):
        found.extend((str(part.name), " ".join(each.column_names)) for part, each in zip(parts, rows, strict=True))
        return write(connection, scratch, table, parts, rows, **options)

    monkeypatch.setattr(held_parts, "write_parts", noting)
    return found


async def months(sql, engine="MergeTree"):
    await sql(
        f"CREATE TABLE t (d Date, k UInt8, v UInt8, s String) ENGINE = {engine} PARTITION BY toYYYYMM(d) ORDER BY k"
    )
    await sql("SYSTEM STOP MERGES t")
    await sql(
        "INSERT INTO t SELECT toDate('2024-01-10') + toIntervalMonth(number % 6), number, 1, 'x' FROM numbers(12)"
    )


@pytest.mark.parametrize(
    "where",
    [
        "d = '2024-02-10'",
        "t.d BETWEEN '2024-02-01' AND '2024-02-20' AND v > 0",
        "toYYYYMM(d) % 100 = 2 AND rand() >= 0",
        "d IN ('2024-02-10', '2030-01-01')",
    ],
)
async def test_only_the_named_partition_and_columns_are_loaded(sql, loaded, where):
    await months(sql)
    assert await sql(f"SELECT sum(v) FROM t WHERE {where}") == "2\n"
    assert loaded == [("202402_2_2_0", "d k v")]


@pytest.mark.parametrize(
    ("query", "rows"),
    [
        ("SELECT toDate('2024-02-10') AS d FROM t WHERE d = '2024-02-10'", 12),
        ("SELECT * REPLACE (toDate('2024-02-10') AS d) FROM t WHERE d = '2024-02-10'", 12),
        ("SELECT k FROM t WHERE d = '2024-02-10' UNION ALL SELECT k FROM t", 14),
        ("SELECT k FROM t WHERE d = '2024-02-10' AND (SELECT sum(v) FROM t) = 12", 2),
    ],
)
async def test_a_condition_that_only_seems_to_exclude_partitions(sql, query, rows):
    await months(sql)
    assert len((await sql(query)).splitlines()) == rows


async def test_columns_add_up_so_that_two_queries_do_not_replace_each_others(sql, loaded):
    await months(sql)
    for column in "vsvs":
        await sql(f"SELECT max({column}) FROM t WHERE d = '2024-02-10'")
    assert [columns for _, columns in loaded] == ["d k v", "d k v s"]


async def test_a_new_part_is_added_without_attaching_the_table_again(sql, loaded, monkeypatch):
    await months(sql)
    assert await sql("SELECT sum(v) FROM t") == "12\n"
    loaded.clear()
    with monkeypatch.context() as patch:
        patch.setattr(held_parts, "attach_statement", None)
        await sql("INSERT INTO t VALUES ('2024-03-01', 0, 5, '')")
        assert await sql("SELECT sum(v) FROM t") == "17\n"
        await sql("ALTER TABLE t DROP PARTITION 202401")
        assert await sql("SELECT sum(v) FROM t") == "15\n"
    assert await sql("SELECT _part FROM t WHERE v = 5") == "202403_7_7_0\n"
    assert [name for name, _ in loaded] == ["202403_7_7_0"]


async def test_values_of_partitions_are_read_again_after_a_restart(sql, loaded):
    await months(sql)
    await sql("DETACH TABLE t")
    await sql("ATTACH TABLE t")
    assert await sql("SELECT sum(v) FROM t WHERE d > '2024-06-01'") == "2\n"
    assert [name for name, _ in loaded] == ["202406_6_6_0"]


@pytest.mark.parametrize("other", ["SELECT max(s) FROM t", "SELECT sum(v) FROM t", "SELECT max(_part) FROM t"])
async def test_a_query_with_other_needs_leaves_a_running_one_its_rows(sql, other):
    await months(sql)

    def run():
        query = parse_select("SELECT sum(v) FROM t WHERE d = '2024-02-10'")
        with query.result(ClusterSource(OneServer(sql))).staged() as (connection, text):
            return wait(sql(other)), connection.query(text).text

    assert await in_greenlet(run) == (await sql(f"{other} {EVERYTHING}"), "2\n")


def test_queries_of_different_owners_do_not_share_a_table():
    listed = [objects.Part(PartName.parse("all_1_1_0"), "key", 1)]
    one, other = (objects.Mirrored("TABLE", parts=objects.Parts(owner, listed, None)) for owner in ("r1", "r1 LIMIT"))
    assert one.key != other.key


async def test_masked_rows_are_loaded_only_for_a_query_that_can_tell(sql, loaded):
    await months(sql)
    await sql("SYSTEM START MERGES t")
    await sql("DELETE FROM t WHERE k IN (0, 1, 7)")
    assert await sql("SELECT k FROM t WHERE d < '2024-03-01'") == "6\n"
    assert await sql("SELECT k, _part_offset FROM t WHERE d < '2024-03-01'") == "6\t1\n"
    assert await sql("SELECT count() FROM t WHERE v = 1 SETTINGS apply_deleted_mask = 0") == "12\n"


async def test_the_blocks_of_insert_select_do_not_depend_on_earlier_queries(sql, loaded):
    await months(sql)
    await sql("CREATE TABLE copy (v UInt8) ENGINE = Memory")
    await sql("INSERT INTO copy SELECT v FROM t WHERE d = '2024-02-10'")
    assert loaded == [("202402_2_2_0", "d k v s")]


CONDITIONS = (
    *("p = {p}", "T.p >= {p}", "NOT (p = {p})", "p IN ({p}, 150)", "p % 200 = {p}", "p = {p} OR v = 1", "p = 'x'"),
    *("d = '{d}'", "d < '{d}' AND p != {p}", "toYYYYMM(d) = toYYYYMM(toDate('{d}'))", "toString(d) >= '{d}'"),
    *("z IS NULL", "z != 1", "NOT (z > 0)", "z NOT IN (0)", "twice = 2", "p IN (SELECT v FROM T)", "k = 1"),
)
QUERIES = (
    "SELECT v, k FROM T WHERE {where}",
    "SELECT 1 FROM T PREWHERE {where}",
    "SELECT * FROM T WHERE {where}",
    "SELECT twice, n.a FROM T WHERE {where}",
    "SELECT COLUMNS('^s') FROM T WHERE {where}",
    "SELECT v FROM T FINAL WHERE {where}",
    "SELECT k FROM T WHERE {where} SETTINGS final = 1",
    "SELECT k FROM (SELECT k FROM T WHERE {where} SETTINGS final = 1)",
    "SELECT v FROM T FINAL WHERE {where} SETTINGS do_not_merge_across_partitions_select_final = 1",
    "SELECT v AS p, v AS z FROM T WHERE {where}",
    "SELECT * REPLACE (v AS p) FROM T WHERE {where}",
    "SELECT k, (SELECT max(s) FROM T) FROM T WHERE {where}",
    "SELECT v FROM T WHERE {where} UNION ALL SELECT k FROM T WHERE d = '{d}'",
    "SELECT k, (SELECT max(x) FROM T_view) FROM T WHERE {where}",
    "SELECT k, (SELECT max(s) FROM merge('^T$')) FROM T WHERE {where}",
    "SELECT k FROM T ARRAY JOIN n WHERE {where}",
    "SELECT _part, _part_index, k FROM T WHERE {where}",
    "SELECT _part_offset, k FROM T WHERE {where}",
    "SELECT k FROM T WHERE {where} SETTINGS apply_deleted_mask = 0",
    "SELECT k FROM T WHERE {where} SETTINGS additional_table_filters = {{'T': 's != \\'0\\''}}",
)
CHANGES = (
    *["INSERT INTO T VALUES {rows}"] * 6,
    "ALTER TABLE T DELETE WHERE p = {p} SETTINGS mutations_sync = 1",
    "DELETE FROM T WHERE v = 0 AND d = '{d}'",
    "OPTIMIZE TABLE T FINAL",
)


async def outcome(sql, query):
    try:
        rows = (await sql(query)).splitlines()
    except ClickHouseError as error:
        return error.name
    return sorted(rows) if "UNION" in query else rows


@pytest.mark.parametrize(
    ("engine", "partition_by"),
    [
        ("MergeTree", "(toYYYYMM(d), p % 200)"),
        ("ReplacingMergeTree", "p"),
        ("SummingMergeTree", "(toMonday(d), toString(p))"),
        ("AggregatingMergeTree", "z"),
    ],
)
async def test_answers_equal_those_from_a_table_that_is_loaded_whole(sql, engine, partition_by):
    chance = random.Random(engine)

    def values():
        day = f"2024-0{chance.randint(1, 3)}-{chance.choice(['01', '28'])}"
        return {"p": chance.choice([-106, 0, 1, 150]), "d": day, "z": chance.choice(["NULL", 0, 1])}

    def row():
        k, v = chance.randrange(3), chance.randint(-1, 1)
        return "('{d}', {p}, {k}, {v}, '{v}', [{k}], {z})".format(k=k, v=v, **values())

    for table in ("lazy", "whole"):
        await sql(
            f"CREATE TABLE {table} {COLUMNS} ENGINE = {engine} PARTITION BY {partition_by} ORDER BY k "
            "SETTINGS allow_nullable_key = 1, max_bytes_to_merge_at_max_space_in_pool = 0"
        )
        await sql(f"CREATE VIEW {table}_view AS SELECT s AS x FROM {table} WHERE p = 1")
    answered = 0
    for _ in range(25):
        change = chance.choice(CHANGES).format(rows=", ".join(row() for _ in range(chance.randint(1, 9))), **values())
        for table in ("lazy", "whole"):
            await sql(change.replace(" T ", f" {table} "))
        for _ in range(3):
            query = chance.choice(QUERIES).format(where=chance.choice(CONDITIONS).format(**values()), **values())
            lazy, whole = (re.sub(r"\bT(?![A-Z])", table, query) for table in ("lazy", "whole"))
            whole += (
                f",{EVERYTHING.removeprefix('SETTINGS')}"
                if "SETTINGS" in whole and whole[-1] != ")"
                else f" {EVERYTHING}"
            )
            found = await outcome(sql, lazy)
            assert found == await outcome(sql, whole), lazy
            answered += isinstance(found, list) and bool(found)
    assert answered > 25
