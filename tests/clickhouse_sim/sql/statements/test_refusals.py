"""Statements that ClickHouse 26.11 refuses, with its error codes."""

from dataclasses import replace

import pytest

from clickhouse_sim.sql.session.context import CLI, CLICKHOUSE
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.throwaway.stored_schema import schema_profile
from replica.api.errors import ClickHouseError, Readonly
from replica.protocol.configured import Configured, UserProfile
from replica.protocol.topology import Topology

REPLICATED = "ReplicatedMergeTree('/t/r', '{replica}')"
BLOCK_COLUMNS = "enable_block_number_column = 1, enable_block_offset_column = 1"
DIMENSIONS = "(k UInt8, d String, c AggregateFunction(count)) ENGINE = AggregatingMergeTree ORDER BY k"
VIEW = "CREATE MATERIALIZED VIEW n TO o AS"
TABLES = f"""
    CREATE TABLE s (x UInt32, y UInt32) ENGINE = ReplacingMergeTree ORDER BY x;
    CREATE TABLE o (x UInt32, y UInt32) ENGINE = Memory;
    CREATE TABLE r (x UInt32, y UInt32) ENGINE = {REPLICATED} ORDER BY x SETTINGS {BLOCK_COLUMNS};
    CREATE MATERIALIZED VIEW v TO o AS SELECT * FROM s;
"""

REFUSED = {
    "CREATE TABLE n (x LowCardinality(UInt8)) ENGINE = MergeTree ORDER BY x": 455,
    "CREATE TABLE n (x LowCardinality(UInt8)) ENGINE = Distributed(default, default, s)": 455,
    "ALTER TABLE r ADD COLUMN z FixedString(300)": 44,
    "CREATE TABLE n (x UInt8, _block_number String) ENGINE = MergeTree ORDER BY x": 44,
    "CREATE TABLE n (x UInt8) ORDER BY x ENGINE = MergeTree": 62,
    f"CREATE TABLE n {DIMENSIONS}": 36,
    "CREATE TABLE n (x UInt8) ENGINE = ReplicatedMergeTree ORDER BY x": 36,
    f"DROP TABLE r; CREATE TABLE r (x UInt32, y UInt32) ENGINE = {REPLICATED} ORDER BY x": 253,
    f"{VIEW} SELECT * FROM s PREWHERE x > 0": 397,
    f"{VIEW} SELECT * FROM s EXCEPT SELECT 1, 1": 397,
    f"{VIEW} SELECT * FROM (SELECT * FROM s UNION ALL SELECT * FROM s FINAL)": 397,
    f"{VIEW} WITH c AS (SELECT * FROM s FINAL) SELECT * FROM c": 397,
    "ALTER TABLE v MODIFY QUERY SELECT * FROM s FINAL": 397,
    "UPDATE s SET y = 1 WHERE 1": 48,
    "CREATE TABLE n (index UInt8) ENGINE = Memory": 62,
    "CREATE TABLE n AS s; INSERT INTO s VALUES (1, 1); ALTER TABLE s REPLACE PARTITION tuple() FROM n": 36,
    "ALTER TABLE s DROP PARTITION toYYYYMM(today())": 62,
    "SELECT * FROM s, (SELECT 1 AS x)": 206,
    "CREATE TABLE n (x UInt8) PARTITION BY x ORDER BY x; INSERT INTO n SELECT number FROM numbers(101)": 252,
    "UPDATE o SET y = 1 WHERE 1": 48,
    "SET readonly = 1; SET max_threads = 3": 164,
    "SET readonly = 1; SELECT * FROM (SELECT 1 SETTINGS max_threads = 3)": 164,
}

ACCEPTED = f"""
    CREATE TABLE a (x LowCardinality(UInt8)) ORDER BY x SETTINGS allow_suspicious_low_cardinality_types = 1;
    ALTER TABLE a ADD COLUMN y UInt8;
    CREATE TABLE b {DIMENSIONS} SETTINGS allow_dimensions_outside_sorting_key = 1;
    CREATE TABLE e (k LowCardinality(UInt8)) ENGINE = AggregatingMergeTree ORDER BY k
        SETTINGS allow_suspicious_low_cardinality_types = 1;
    CREATE TABLE IF NOT EXISTS b {DIMENSIONS};
    CREATE TABLE c UUID '11111111-2222-3333-4444-555555555555' (x UInt8) ENGINE = ReplicatedMergeTree ORDER BY x;
    CREATE TABLE d (x UInt8) ENGINE = Distributed(undeclared, default, s);
    {VIEW} SELECT s.x AS x, j.y AS y FROM s JOIN s AS j FINAL USING x WHERE x IN (SELECT x FROM r PREWHERE y > 0);
    UPDATE r SET y = 1 WHERE 1;
    DROP TABLE r SYNC;
    CREATE TABLE r (x UInt32) ENGINE = {REPLICATED} ORDER BY x;
    SET readonly = 1, max_threads = 3;
    SELECT readonly FROM system.settings WHERE name = 'max_block_size' SETTINGS max_threads = 3
"""


async def code_of(cluster, sql, replica="r1"):
    try:
        await cluster.sql(sql, replica)
    except ClickHouseError as error:
        return error.code
    return 0


@pytest.mark.parametrize("sql", REFUSED)
async def test_it_refuses_what_clickhouse_refuses(cluster, sql):
    await cluster.start("r1")
    await cluster.sql(TABLES, "r1")
    assert await code_of(cluster, sql) == REFUSED[sql]


async def test_it_accepts_what_clickhouse_accepts(cluster):
    await cluster.start("r1")
    assert await cluster.sql(TABLES + ACCEPTED, "r1") == [(1,)]


async def test_other_servers_follow_the_initiator(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql("CREATE DATABASE d ON CLUSTER default ENGINE = Replicated('/d', '{shard}', '{replica}')")
    table = "(x LowCardinality(UInt8)) ENGINE = ReplicatedMergeTree ORDER BY x"
    allowed = "SETTINGS allow_suspicious_low_cardinality_types = 1"
    await cluster.sql(f"CREATE TABLE d.t {table} {allowed}; ALTER TABLE d.t ADD COLUMN y UInt8", "r1")
    assert await cluster.sql("SELECT name FROM system.columns WHERE database = 'd'", "r2") == [("x",), ("y",)]


async def test_stored_tables_load_and_can_be_altered(cluster):
    await cluster.start("r1")
    stored = f"{TABLES} {VIEW} SELECT * FROM s FINAL; CREATE TABLE b {DIMENSIONS}"
    await cluster.sql(f"{stored}; ALTER TABLE b ADD COLUMN low LowCardinality(UInt8)", profile=schema_profile(CLI))
    await cluster.stop("r1")
    await cluster.start("r1")
    await cluster.sql("DETACH TABLE b; ATTACH TABLE b; ALTER TABLE b ADD COLUMN z UInt8; INSERT INTO s VALUES (1, 1)")
    assert await cluster.sql("SELECT count() FROM o") == [(2,)]


async def test_a_configuration_with_clusters_decides_which_names_exist(cluster):
    one = Topology.one_shard(["r1"])
    cluster.topology = replace(one, clusters={"main": one.shards})
    await cluster.start("r1")
    create = "CREATE TABLE d (x UInt8) ENGINE = Distributed({}, default, t)"
    assert await code_of(cluster, create.format("mian")) == 701
    assert await code_of(cluster, "DROP TABLE IF EXISTS d ON CLUSTER mian") == 701
    assert await code_of(cluster, create.format("main")) == 0


def test_a_profile_can_make_a_setting_changeable_in_readonly():
    user = UserProfile({"readonly": "1"}, changeable_in_readonly=("max_threads",))
    context = Session(replace(CLICKHOUSE, configured=Configured(profile=user))).context
    parse_script("SET max_threads = 3", context)
    with pytest.raises(Readonly, match="max_block_size"):
        parse_script("SET max_block_size = 3", context)
