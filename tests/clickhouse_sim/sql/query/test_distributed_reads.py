"""Which replicas a Distributed table reads, what each shard applies by itself, and what is refused."""

import pytest

from replica.api.errors import (
    AllConnectionTriesFailed,
    AllReplicasAreStale,
    ClickHouseError,
    NotImplementedInModel,
    UnknownTable,
)
from replica.protocol.topology import Shard, Topology
from tests.support.cluster import let_run

pytestmark = pytest.mark.slow

LOCAL = """
    CREATE TABLE t (k UInt8, v UInt8) ENGINE = ReplicatedReplacingMergeTree('/t/{shard}', '{replica}', v) ORDER BY k
"""
DISTRIBUTED = "CREATE TABLE d (k UInt8, v UInt8) ENGINE = Distributed(default, default, t, k)"
HOSTS = "SELECT DISTINCT hostName() AS host FROM d ORDER BY host SETTINGS load_balancing = 'in_order'"


@pytest.fixture
async def shards(cluster):
    await cluster.start_shards(2, 2)
    await cluster.sql(f"{LOCAL}; {DISTRIBUTED}; SYSTEM STOP MERGES")
    await cluster.sql("INSERT INTO t VALUES (2, 1), (4, 1); INSERT INTO t VALUES (2, 2)", "r1")
    await cluster.sql("INSERT INTO t VALUES (1, 1), (2, 3)", "r3")
    await cluster.settled()
    return cluster


async def test_each_shard_is_read_once_and_applies_final_itself(shards):
    assert await shards.sql("SELECT count() FROM d") == [(5,)]
    for query in ("SELECT k, v FROM d FINAL ORDER BY ALL", "SELECT k, v FROM d ORDER BY ALL SETTINGS final = 1"):
        assert await shards.sql(query) == [(1, 1), (2, 2), (2, 3), (4, 1)]
    await shards.sql("CREATE TABLE a ENGINE = Alias(d)")
    assert await shards.sql("SELECT count() FROM a FINAL") == [(4,)]
    assert await shards.sql("SELECT count() FROM cluster(default, default.t)", "r4") == [(5,)]
    everywhere = "SELECT _shard_num, count() FROM clusterAllReplicas(default, default.t) GROUP BY 1 ORDER BY 1"
    assert await shards.sql(everywhere) == [(1, 3), (2, 3), (3, 2), (4, 2)]


async def test_load_balancing_and_failover(shards):
    assert await shards.sql(HOSTS, "r2") == [("r2",), ("r3",)]
    assert await shards.sql(f"{HOSTS}, prefer_localhost_replica = 0", "r2") == [("r1",), ("r3",)]
    turns = HOSTS.replace("in_order", "round_robin")
    assert {(await shards.sql(turns, "r1"))[1] for _ in range(2)} == {("r3",), ("r4",)}
    await shards.kill("r3")
    assert await shards.sql(HOSTS, "r1") == [("r1",), ("r4",)]
    await shards.kill("r4")
    with pytest.raises(AllConnectionTriesFailed, match="shard 2"):
        await shards.sql("SELECT count() FROM d")
    assert await shards.sql("SELECT count() FROM d SETTINGS skip_unavailable_shards = 1") == [(3,)]
    await shards.sql(f"{DISTRIBUTED.replace(' d ', ' e ')} SETTINGS skip_unavailable_shards = 1", "r1")
    assert await shards.sql("SELECT count() FROM e") == [(3,)]


async def test_a_stale_replica_is_avoided(shards):
    await shards.sql("SYSTEM STOP FETCHES", "r1")
    await shards.sql("INSERT INTO t VALUES (6, 1)", "r2")
    await let_run(20)
    assert await shards.sql("SELECT count() FROM d", "r1") == [(5,)]
    recent = "SELECT count() FROM d SETTINGS max_replica_delay_for_distributed_queries = 10"
    assert await shards.sql(recent, "r1") == await shards.sql(recent, "r3") == [(6,)]
    await shards.kill("r2")
    assert await shards.sql(recent, "r1") == [(5,)]
    with pytest.raises(AllReplicasAreStale):
        await shards.sql(f"{recent}, fallback_to_stale_replicas_for_distributed_queries = 0", "r1")


async def test_a_server_without_the_local_table_can_read(cluster):
    await cluster.start_shards(Topology((Shard(("r1",)), Shard(("r2",))), {"far": (Shard(("r2",)),)}))
    await cluster.sql(f"{LOCAL}; INSERT INTO t VALUES (1, 1)", "r2")
    await cluster.sql(f"{DISTRIBUTED}; {DISTRIBUTED.replace(' d ', ' e ').replace('(default,', '(far,')}", "r1")
    await cluster.sql("CREATE VIEW keys AS SELECT k FROM e", "r1")
    assert await cluster.sql("SELECT * FROM keys", "r1") == [(1,)]
    with pytest.raises(UnknownTable, match="On r1"):
        await cluster.sql("SELECT * FROM d", "r1")
    assert await cluster.sql("SELECT * FROM d SETTINGS skip_unavailable_shards = 1", "r1") == [(1, 1)]


async def test_dictionaries_and_views_on_a_server_read_all_shards(shards):
    await shards.sql(
        """
        CREATE DICTIONARY names (k UInt64, v UInt8) PRIMARY KEY k
            SOURCE(CLICKHOUSE(TABLE d)) LAYOUT(FLAT()) LIFETIME(0);
        CREATE TABLE source (k UInt8) ENGINE = Memory;
        CREATE MATERIALIZED VIEW known ENGINE = Memory AS SELECT k FROM source WHERE k IN (SELECT k FROM d);
        INSERT INTO source VALUES (1), (3), (4)
        """,
        "r1",
    )
    assert await shards.sql("SELECT dictHas(names, 1), dictHas(names, 4)", "r1") == [(1, 1)]
    assert await shards.sql("SELECT * FROM known ORDER BY k", "r1") == [(1,), (4,)]
    with pytest.raises(NotImplementedInModel, match="FINAL"):
        await shards.sql("CREATE MATERIALIZED VIEW v ENGINE = Memory AS SELECT k FROM source JOIN d FINAL USING k")


async def test_what_would_differ_is_refused(shards):
    await shards.sql(
        "CREATE TABLE m AS t ENGINE = Merge(default, '^d$');"
        "CREATE TABLE dd AS t ENGINE = Distributed(default, default, d);"
        "CREATE TABLE s (k UInt8) ENGINE = Set; INSERT INTO s VALUES (1)"
    )
    for query, reason in {
        "SELECT * FROM d RIGHT JOIN t USING k": "RIGHT JOIN",
        "SELECT * FROM d GLOBAL ANY JOIN t USING k": "ANY INNER JOIN",
        "SELECT tuple(*) FROM d JOIN t USING k": "name the columns",
        "SELECT * FROM d SETTINGS asterisk_include_alias_columns = 1": "asterisk_include_alias_columns",
        "SELECT rowNumberInAllBlocks() FROM d": "rowNumberInAllBlocks",
        "SELECT k IN (SELECT k FROM t), count() OVER () FROM d": "window",
        "SELECT * FROM d WHERE k IN s": "differs between the servers",
        "SELECT * FROM m FINAL": "Merge table",
        "SELECT * FROM merge('^d$') WHERE k IN (SELECT k FROM t)": "Merge table",
        "SELECT _shard_num FROM dd": "itself a Distributed table",
        "WITH hostName() AS h SELECT * FROM (SELECT h FROM d)": "outer WITH",
        "SELECT * FROM d SETTINGS distributed_group_by_no_merge = 1": "distributed_group_by_no_merge",
        "SELECT * FROM d WHERE k = 2 SETTINGS optimize_skip_unused_shards = 1": "1 rows on shard 2",
        "SELECT * FROM d AS a WHERE EXISTS (SELECT 1 FROM t WHERE t.k = a.k)": "correlated",
    }.items():
        with pytest.raises(ClickHouseError, match=reason):
            await shards.sql(query)
    assert await shards.sql("SELECT count() FROM dd") == [(10,)]
    await shards.sql("DELETE FROM t WHERE k = 2", "r3")
    await shards.settled()
    assert await shards.sql("SELECT count() FROM d WHERE k = 2 SETTINGS optimize_skip_unused_shards = 1") == [(2,)]
