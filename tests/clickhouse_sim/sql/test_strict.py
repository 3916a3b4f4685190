"""The server setting `strict`. The outcomes with it are those of ClickHouse 26.11."""

from dataclasses import replace

import pytest

from clickhouse_sim.sql.context import STRICT
from clickhouse_sim.sql.session import Session
from clickhouse_sim.sql.statements import parse_script
from replica.api.errors import ClickHouseError, Readonly
from replica.protocol.configured import Configured, UserProfile
from replica.protocol.topology import Topology
from tests.support.cluster import PATIENT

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


async def start(cluster, *names, strict=True):
    cluster.settings = replace(PATIENT, strict=strict)
    await cluster.start(*names)


async def code_of(cluster, sql, replica="r1"):
    try:
        await cluster.sql(sql, replica)
    except ClickHouseError as error:
        return error.code
    return 0


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize("sql", REFUSED)
async def test_only_a_strict_server_refuses(cluster, sql, strict):
    await start(cluster, "r1", strict=strict)
    await cluster.sql(TABLES, "r1")
    assert await code_of(cluster, sql) == (REFUSED[sql] if strict else 0)


async def test_it_accepts_what_clickhouse_accepts(cluster):
    await start(cluster, "r1")
    assert await cluster.sql(TABLES + ACCEPTED, "r1") == [(1,)]


async def test_other_servers_follow_the_initiator(cluster):
    await start(cluster, "r1", "r2")
    await cluster.sql("CREATE DATABASE d ON CLUSTER default ENGINE = Replicated('/d', '{shard}', '{replica}')")
    table = "(x LowCardinality(UInt8)) ENGINE = ReplicatedMergeTree ORDER BY x"
    allowed = "SETTINGS allow_suspicious_low_cardinality_types = 1"
    await cluster.sql(f"CREATE TABLE d.t {table} {allowed}; ALTER TABLE d.t ADD COLUMN y UInt8", "r1")
    assert await cluster.sql("SELECT name FROM system.columns WHERE database = 'd'", "r2") == [("x",), ("y",)]


async def test_stored_tables_load_and_can_be_altered(cluster):
    await start(cluster, "r1", strict=False)
    await cluster.sql(f"{TABLES} {VIEW} SELECT * FROM s FINAL; CREATE TABLE b {DIMENSIONS}")
    await cluster.sql("ALTER TABLE b ADD COLUMN low LowCardinality(UInt8)")
    await cluster.stop("r1")
    await start(cluster, "r1")
    await cluster.sql("DETACH TABLE b; ATTACH TABLE b; ALTER TABLE b ADD COLUMN z UInt8; INSERT INTO s VALUES (1, 1)")
    assert await cluster.sql("SELECT count() FROM o") == [(2,)]


async def test_a_configuration_with_clusters_decides_which_names_exist(cluster):
    one = Topology.one_shard(["r1"])
    cluster.topology = replace(one, clusters={"main": one.shards})
    await start(cluster, "r1")
    create = "CREATE TABLE d (x UInt8) ENGINE = Distributed({}, default, t)"
    assert await code_of(cluster, create.format("mian")) == 701
    assert await code_of(cluster, "DROP TABLE IF EXISTS d ON CLUSTER mian") == 701
    assert await code_of(cluster, create.format("main")) == 0


def test_a_profile_can_make_a_setting_changeable_in_readonly():
    user = UserProfile({"readonly": "1"}, changeable_in_readonly=("max_threads",))
    context = Session(replace(STRICT, configured=Configured(profile=user))).context
    parse_script("SET max_threads = 3", context)
    with pytest.raises(Readonly, match="max_block_size"):
        parse_script("SET max_block_size = 3", context)


@pytest.mark.parametrize(
    ("strict", "template", "stored"),
    [
        (True, "SET insert_deduplication_token = '{0}'; INSERT INTO d VALUES ({0})", [1, 2, 2]),
        (True, "INSERT INTO d SETTINGS insert_deduplication_token = '{0}' VALUES ({0})", [1, 2]),
        (False, "SET insert_deduplication_token = '{0}'; INSERT INTO d VALUES ({0})", [1, 2]),
    ],
)
async def test_a_batch_through_a_local_shard_keeps_only_its_first_token(cluster, strict, template, stored):
    """Tokens in the text make separate batches."""
    await start(cluster, "r1", strict=strict)
    await cluster.sql(f"CREATE TABLE r (x UInt32) ENGINE = {REPLICATED} ORDER BY x")
    await cluster.sql("CREATE TABLE d AS r ENGINE = Distributed(default, default, r)")
    queued = "SET async_insert = 1, wait_for_async_insert = 0, async_insert_use_adaptive_busy_timeout = 0"
    flush = "SYSTEM FLUSH ASYNC INSERT QUEUE"
    await cluster.sql(f"{queued}, async_insert_busy_timeout_ms = 60000; {template.format(1)}; {template.format(2)}")
    await cluster.sql(f"{flush}; {queued}; {template.format(2)}; {flush}")
    assert await cluster.sql("SELECT x FROM r ORDER BY x") == [(x,) for x in stored]


QUORUM = "insert_quorum = 2, insert_quorum_timeout = 500"
SEQUENTIAL = f"{QUORUM}, insert_quorum_parallel = 0"


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize(
    ("first", "retry"),
    [("insert_quorum = 0", QUORUM), (QUORUM, "insert_quorum = 0"), (SEQUENTIAL, QUORUM), (QUORUM, QUORUM)],
)
async def test_a_retry_waits_only_for_the_same_kind_of_quorum(cluster, first, retry, strict):
    await start(cluster, "r1", "r2", strict=strict)
    await cluster.sql(f"CREATE TABLE r (x UInt32) ENGINE = {REPLICATED} ORDER BY x")
    await cluster.sql("SYSTEM STOP FETCHES r", "r2")
    await code_of(cluster, f"INSERT INTO r SETTINGS {first} VALUES (1)")
    code = await code_of(cluster, f"INSERT INTO r SETTINGS {retry} VALUES (1)")
    assert code == (0 if strict and first != retry else 319)


@pytest.mark.parametrize(("strict", "code"), [(True, 286), (False, 0)])
async def test_the_sequential_quorum_of_a_dropped_part_stays_pending(cluster, strict, code):
    await start(cluster, "r1", "r2", strict=strict)
    await cluster.sql(f"CREATE TABLE r (x UInt32) ENGINE = {REPLICATED} ORDER BY x")
    await cluster.sql("SYSTEM STOP FETCHES r", "r2")
    assert await code_of(cluster, f"INSERT INTO r SETTINGS {SEQUENTIAL} VALUES (1)") == 319
    await cluster.sql("TRUNCATE TABLE r SETTINGS alter_sync = 2")
    await cluster.sql("SYSTEM START FETCHES r", "r2")
    await cluster.settled()
    insert = "INSERT INTO r SETTINGS insert_quorum = 2, insert_quorum_parallel = 0 VALUES (2)"
    assert await code_of(cluster, insert) == code


@pytest.mark.parametrize(("strict", "code"), [(True, 319), (False, 0)])
async def test_a_majority_of_one_replica_times_out(cluster, strict, code):
    await start(cluster, "r1", strict=strict)
    await cluster.sql(f"CREATE TABLE r (x UInt32) ENGINE = {REPLICATED} ORDER BY x")
    assert await code_of(cluster, "INSERT INTO r SETTINGS insert_quorum = 'auto' VALUES (1)") == code
    assert await cluster.sql("SELECT x FROM r") == [(1,)]


@pytest.mark.parametrize(("strict", "keys"), [(True, [(2,)]), (False, [(2,), (3,)])])
async def test_a_duplicate_refreshes_the_cache_of_ids_too_late_for_its_own_block(cluster, strict, keys):
    """In ClickHouse 26.11 this is a race, which the refresh usually loses."""
    await start(cluster, "r1", "r2", strict=strict)
    engine = "ReplicatedMergeTree('/t', '{replica}') PARTITION BY p ORDER BY k"
    await cluster.sql(f"CREATE TABLE t (k UInt8, p UInt8) ENGINE = {engine}")
    insert = "INSERT INTO t SETTINGS async_insert = 1, insert_deduplication_token = 'a' VALUES"
    await cluster.sql(f"{insert} (1, 0)", "r2")
    await cluster.sql(f"{insert} (2, 1), (3, 0)", "r1")
    await cluster.sql("ALTER TABLE t DROP PARTITION 0 SETTINGS alter_sync = 2", "r2")
    await cluster.sql(f"{insert} (2, 1), (3, 0)", "r1")
    assert await cluster.sql("SELECT k FROM t ORDER BY k", "r1") == keys
