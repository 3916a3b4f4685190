"""A query setting has the same effect as on the engine's own tables, or is refused by name."""

import json
import re
import socket
from contextlib import suppress

import pytest

from clickhouse_sim.sql.session.query_settings import checked_settings
from replica.api.errors import ClickHouseError, NotImplementedInModel
from replica.definition.sql_engine.engine import SqlEngine
from replica.definition.sql_engine.rows import assignments
from tests.support.sql_session import SqlSession

pytestmark = pytest.mark.chdb

REVIEWED_RELEASE, REVIEWED_NAMES = "26.11", "CEFD545AFCD35312"

TABLE = (
    "CREATE TABLE t (k UInt32, day Date, v Float64, u Tuple(a UInt8)) ENGINE = MergeTree ORDER BY k",
    "INSERT INTO t (k, day) VALUES (1, '2025-01-01'), (2, '2025-01-02'), (3, '2025-02-01')",
)
ROWS = "SELECT * FROM t ORDER BY ALL"
SYNC = "SETTINGS mutations_sync = 1"
FUNCTIONS = """
    toTypeName(CAST(toNullable(k) AS Int32)), toTypeName(toStartOfMonth(toDate32(k))), locate('a', 'ba'),
    formatDateTime(toDateTime(k), '%M %f %c'), least(k, NULL), splitByChar('a', '1a2a3', 2), toDateTime64(k, 6),
    JSON_VALUE('{"a":[1]}', '$.a'), toFloat64('1.7091'), NULL IN (NULL), toJSONString(toUInt64(k)),
    toTypeName(toTime(toDateTime(k))), toTypeName(arrayCount([1])), toTypeName(greatCircleDistance(1., 2., 3., 4.)),
    h3ToGeo(599686042433355775)
"""
# Statements that run with the settings. Those in a tuple run without them.
PROBE = [
    TABLE,
    (
        f"CREATE TABLE s (k UInt32, day Date, x String DEFAULT toString(({FUNCTIONS}))) ENGINE = MergeTree",
        "CREATE MATERIALIZED VIEW w ENGINE = Memory AS SELECT k, k / 2 AS half, toJSONString(toInt64(k)) AS j FROM s",
    ),
    "INSERT INTO s (k, day) VALUES (1, '2025-01-01')",
    "INSERT INTO s (k, day) SELECT k, day FROM t WHERE k = 1",
    ("SELECT * FROM s ORDER BY ALL", "SELECT * FROM w ORDER BY ALL"),
    f"ALTER TABLE t UPDATE v = k / 2 WHERE k > 1 {SYNC}",
    "DELETE FROM t WHERE k = 2",
    "SELECT count() FROM t",
    "SELECT k FROM t LIMIT 5",
    "EXISTS t",
    "DESCRIBE t",
    "ALTER TABLE t ADD COLUMN extra Int8 DEFAULT k / 2",
    "OPTIMIZE TABLE t FINAL",
    "CREATE TABLE n (k UInt32, c DEFAULT CAST(toNullable(1) AS Int8), h DEFAULT 1 / 2) ENGINE = Memory",
    (ROWS, "DESCRIBE n"),
    "TRUNCATE TABLE s",
    "DROP TABLE n",
    ("SELECT count() FROM s", "EXISTS n"),
]
# These make statements fail, which would hide the other settings of a group, or they delay or randomize them.
APART = re.compile(
    r"force_(primary|index|optimize_projection$)|allow_(ddl|non_metadata|hyperscan|simdjson)|enable_lightweight_delete"
    r"|async_insert|inject|fuzzer|distributed_plan|asterisk_|optimize_throw|jemalloc|implicit_|background"
)


@pytest.fixture(scope="module")
def engine():
    own = SqlEngine()  # not the one that holds the mirror
    yield own
    own.stop()


def query(engine, sql):
    with engine.connect() as connection:
        return [json.loads(line) for line in connection.query(sql, "JSONCompactEachRow").text.splitlines()]


async def compare(cluster, engine, settings, probe):
    """Assert equal outcomes, and return them. A setting that a statement refuses is reset on both sides."""
    server = (await cluster.start("r1")).server
    query(engine, "DROP TABLE IF EXISTS w, t, s, n SYNC")
    outcomes = []
    with engine.connect() as plain, engine.connect() as changed:
        sides = [(SqlSession(server), plain), (SqlSession(server), changed)]
        for _, theirs in sides:
            theirs.query("SET max_threads = 1, async_insert = 0")

        async def run(sql, ours, theirs):
            try:
                got = await ours(sql)
            except ClickHouseError as error:
                if refused := re.match(r"Setting (\w+) is not supported", error.message):
                    assert refused[1] in settings
                    await run(f"SET {refused[1]} = DEFAULT", ours, theirs)
                    await run(sql, ours, theirs)
                    return
                got = error.name
            try:
                expected = theirs.query(sql).text
            except ClickHouseError as error:
                expected = error.name
            assert got == expected, sql[:200]
            outcomes.append(got)

        await run(f"SET {assignments(settings)}", *sides[1])
        for step in probe:
            for sql in step if isinstance(step, tuple) else [step]:
                await run(sql, *sides[not isinstance(step, tuple)])
    return outcomes


def test_every_setting_has_been_reviewed(engine):
    """After an upgrade of the engine, give each new setting its place in `setting_rules.py` or `settings.py`."""
    ((names,),) = query(engine, "SELECT hex(sipHash64(arraySort(groupArray(name)))) FROM system.settings")
    new = query(
        engine,
        "SELECT arrayJoin(changes).name FROM system.settings_changes WHERE type = 'Session' AND "
        f"arrayMap(toUInt32, splitByChar('.', version)) > [{REVIEWED_RELEASE.replace('.', ', ')}]",
    )
    assert (new, names) == ([], REVIEWED_NAMES)


@pytest.mark.parametrize("group", range(3))
async def test_all_switches_in_groups(cluster, engine, group):
    switches = query(
        engine,
        "SELECT name, toString(default = '0') FROM system.settings WHERE type = 'Bool' AND alias_for = '' "
        f"AND NOT is_obsolete AND sipHash64(name) % 3 = {group}",
    )
    settings = {}
    for name, value in switches:
        with suppress(ClickHouseError):  # refused by every statement
            settings |= {} if APART.search(name) else checked_settings({name: value})
    assert len(settings) > 250
    outcomes = await compare(cluster, engine, settings, PROBE)
    assert [each for each in outcomes if re.fullmatch("[A-Z_]+", each)] == []


TOKYO = {"session_timezone": "Asia/Tokyo"}
TIMES = (
    "CREATE TABLE s (k UInt32, at DateTime DEFAULT 0, own UInt8 DEFAULT toHour(at), hour UInt8 DEFAULT "
    "toHour(toDateTime(k)), z DateTime DEFAULT '2025-01-01 00:00:00', CONSTRAINT c CHECK toHour(toDateTime(k)) < 10) "
    "ENGINE = {} "
)
CASES = {
    **{
        f"time zone of defaults and constraints in {engine}": (
            TOKYO,
            [
                (TIMES.format(engine),),
                "INSERT INTO s (k) VALUES (1)",
                "INSERT INTO s (k) VALUES (3600)",
                "INSERT INTO s (k, at) VALUES (2, 0)",
                ("SELECT * FROM s ORDER BY k",),
            ],
        )
        for engine in ("Memory", "MergeTree ORDER BY k")
    },
    "time zone of a view's target": (
        TOKYO,
        [
            (TIMES.format("Memory"), TABLE[0], "CREATE MATERIALIZED VIEW w TO s AS SELECT k FROM t"),
            "INSERT INTO t (k) VALUES (1)",
            ("SELECT * FROM s",),
        ],
    ),
    "Arrow output": (
        {"output_format_arrow_date_as_uint16": "1", "max_columns_to_read": "2"},
        [(TABLE[0],), "INSERT INTO t (k, day, v) SELECT 1, '2025-01-01', 2", (ROWS,)],
    ),
    "stored operators": (
        {"sql_compatible_division_for_integers": "1", "union_default_mode": "DISTINCT"},
        [
            TABLE,
            "CREATE VIEW w AS SELECT k / 2 FROM t UNION SELECT 1",
            ("SELECT * FROM w ORDER BY ALL", "DESCRIBE w"),
        ],
    ),
    "rows of DESCRIBE": ({"limit": "1", "offset": "1", "extremes": "1"}, [TABLE, "DESCRIBE t", "EXISTS t"]),
    "shortcuts": (
        {"force_primary_key": "1"},
        [TABLE, ("DELETE FROM t WHERE k = 1",), "SELECT count() FROM t", "SELECT k FROM t LIMIT 1"],
    ),
    "masked rows": ({"apply_deleted_mask": "0"}, [TABLE, ("DELETE FROM t WHERE k = 1",), "SELECT count() FROM t"]),
    "empty count": ({"empty_result_for_aggregation_by_empty_set": "1"}, [(TABLE[0],), "SELECT count() FROM t"]),
    "no rewrites": (
        {"allow_non_metadata_alters": "0"},
        [TABLE, f"ALTER TABLE t DELETE WHERE k = 1 {SYNC}", "DELETE FROM t WHERE k = 2", (ROWS,)],
    ),
    "forbidden function": (
        {"allow_hyperscan": "0"},
        [TABLE, f"ALTER TABLE t DELETE WHERE multiMatchAny(toString(k), ['1']) {SYNC}", (ROWS,)],
    ),
    "no default engine": ({"default_table_engine": "None"}, ["CREATE TABLE t (k UInt8)"]),
    "getSetting": (
        {"insert_quorum_timeout": "5", "insert_deduplicate": "0", "use_query_cache": "0"},
        ["SELECT getSetting('insert_deduplicate'), getSetting('async_insert'), getSetting('insert_quorum_timeout')"],
    ),
    "virtual column of an inserted block": (
        {"final": "0"},
        [(TABLE[0], "CREATE MATERIALIZED VIEW w ENGINE = Memory AS SELECT concat(_table, '') AS x FROM t"), TABLE[1]],
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_a_setting_works(cluster, engine, case):
    await compare(cluster, engine, *CASES[case])


REFUSED = {
    "parts_to_throw_insert = 1": "INSERT INTO t (k) VALUES (4)",
    "max_table_size_to_drop = 1": "TRUNCATE TABLE t",
    "ignore_drop_queries_probability = 1": "DROP TABLE t",
    "max_partition_size_to_drop = 1": "ALTER TABLE t DROP PARTITION ID 'all'",
    "session_timezone = 'Asia/Tokyo'": "ALTER TABLE t DROP PARTITION '2025-01-01 00:00:00'",
    "alter_update_mode = 'lightweight_force'": "ALTER TABLE t UPDATE v = 1 WHERE 1",
    "max_partitions_to_read = 1": "ALTER TABLE t DELETE WHERE k IN (SELECT k FROM t)",
    "default_normal_view_sql_security = 'NONE'": "CREATE VIEW w AS SELECT 1",
    "data_type_default_nullable = 1": "CREATE TABLE n (k DEFAULT 1) ENGINE = Memory",
    "max_temporary_tables = 1": "CREATE TEMPORARY TABLE n (k UInt8)",
    "allow_deprecated_syntax_for_merge_tree = 1": "CREATE TABLE n (d Date) ENGINE = MergeTree(d, d, 8192)",
    "distributed_group_by_no_merge = 1": "SELECT count() FROM clusterAllReplicas(default, default.t)",
    "system_events_show_zero_values = 1": "SELECT * FROM system.events",
}


async def test_a_setting_is_refused_only_where_it_matters(cluster):
    server = (await cluster.start("r1")).server
    for statement in TABLE:
        await SqlSession(server)(statement)
    for setting, statement in REFUSED.items():
        sql = SqlSession(server)
        await sql(f"SET {setting}")
        with pytest.raises(NotImplementedInModel, match=f"Setting {setting.split()[0]} "):
            await sql(statement)
        assert await sql("SELECT sum(k) FROM t") == "6\n"
    await sql("DROP TABLE t SETTINGS max_table_size_to_drop = 0")


async def test_what_only_the_engine_knows_is_refused(cluster):
    sql = SqlSession((await cluster.start("r1")).server)
    await sql(TABLE[0])
    for name, statement in {
        "serverUUID": "SELECT serverUUID()",
        "getMergeTreeSetting": "SELECT getMergeTreeSetting('index_granularity')",
        "queryID": "ALTER TABLE t ADD COLUMN origin String DEFAULT queryID()",
        "hostName": "DELETE FROM t WHERE hostName() = 'r1'",
        "_distance": "ALTER TABLE t UPDATE v = _distance WHERE 1",
    }.items():
        with pytest.raises(NotImplementedInModel, match=name):
            await sql(statement)


async def test_a_column_records_the_machine_and_the_default_user(cluster):
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE TABLE a (k Int8, h String DEFAULT hostName(), u String DEFAULT currentUser()) ENGINE = Memory")
    await sql("INSERT INTO a (k) VALUES (1)")
    assert await sql("SELECT h, u FROM a") == f"{socket.gethostname()}\tdefault\n"


async def test_a_view_cannot_join_masked_rows(cluster):
    sql = SqlSession((await cluster.start("r1")).server)
    for statement in (*TABLE, "CREATE TABLE s (k UInt32) ENGINE = Null"):
        await sql(statement)
    await sql("CREATE MATERIALIZED VIEW w ENGINE = Memory AS SELECT k, v FROM s JOIN t USING k")
    with pytest.raises(NotImplementedInModel, match="apply_deleted_mask"):
        await sql("INSERT INTO s SETTINGS apply_deleted_mask = 0 VALUES (1)")


async def test_settings_of_the_cluster(cluster):
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE TABLE t (k UInt8, m UInt8 MATERIALIZED 1) ENGINE = Memory")
    await sql("CREATE TABLE everywhere AS t ENGINE = Distributed(default, default, t)")
    await sql("INSERT INTO everywhere (k, m) SETTINGS insert_allow_materialized_columns = 1 VALUES (1, 7)")
    assert await sql("SELECT m FROM t") == "7\n"
    with pytest.raises(ClickHouseError, match="allow_distributed_ddl"):
        await sql("DROP TABLE t ON CLUSTER default SETTINGS allow_distributed_ddl = 0")
