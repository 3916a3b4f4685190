"""Schema changes ON CLUSTER, as seen through Distributed tables."""

import pytest

from replica.api.errors import ClickHouseError
from tests.support.cluster import eventually

pytestmark = pytest.mark.slow

EVERYWHERE = "ON CLUSTER '{cluster}'"
REPLICATED = "ReplicatedMergeTree('/{layer}/{shard}/visits', '{replica}')"


async def on_all(cluster, query):
    return [await cluster.sql(query, name) for name in cluster.replicas]


@pytest.mark.parametrize("engine", ["MergeTree", REPLICATED], ids=["plain", "replicated"])
async def test_alters_and_partition_commands_reach_every_shard(cluster, engine):
    await cluster.start_shards(2, 1 + (engine == REPLICATED))
    first, *_, last = cluster.replicas
    await cluster.sql(
        f"""
        CREATE TABLE visits {EVERYWHERE} (week UInt8, n Int16) ENGINE = {engine} PARTITION BY week ORDER BY week;
        CREATE TABLE ahead {EVERYWHERE} (week UInt8, n Int64, label String)
            ENGINE = Distributed('{{cluster}}', default, visits, n);
        INSERT INTO visits VALUES (1, 10), (2, 20)
        """,
        first,
    )
    await cluster.sql("INSERT INTO visits VALUES (1, 11), (2, 21)", last)
    await cluster.settled()
    assert await cluster.sql("SELECT sum(n), any(toTypeName(n)) FROM ahead", first) == [(62, "Int64")]
    for action in ("MODIFY COLUMN n Int64", "ADD COLUMN label String DEFAULT hex(n)", "DETACH PARTITION 2"):
        await cluster.sql(f"ALTER TABLE visits {EVERYWHERE} {action}", last)
    await cluster.sql(f"OPTIMIZE TABLE visits {EVERYWHERE} FINAL", first)
    await cluster.settled()
    for rows in await on_all(cluster, "SELECT n, label FROM ahead ORDER BY n"):
        assert rows == [(10, "0A"), (11, "0B")]
    await cluster.sql(f"TRUNCATE TABLE visits {EVERYWHERE}", last)
    await cluster.settled()
    assert not any(await on_all(cluster, "SELECT n FROM visits"))
    tasks = "SELECT uniqExact(entry), countIf(status != 'Finished') FROM system.distributed_ddl_queue"
    assert await cluster.sql(tasks, first) == [(7, 0)]


async def test_a_renamed_distributed_table_keeps_its_queue_and_defaults(cluster):
    await cluster.start_shards(2, 2)
    routed = f"{EVERYWHERE} AS visits ENGINE = Distributed(default, default, visits, n)"
    await cluster.sql(
        f"""
        CREATE TABLE visits {EVERYWHERE} (n UInt8, era String DEFAULT 'before') ENGINE = {REPLICATED} ORDER BY n;
        CREATE TABLE front {routed};
        ALTER TABLE visits {EVERYWHERE} MODIFY COLUMN era String DEFAULT 'after';
        CREATE TABLE next {routed};
        SYSTEM STOP DISTRIBUTED SENDS front;
        INSERT INTO front (n) VALUES (1), (2);
        RENAME TABLE front TO retired, next TO front {EVERYWHERE};
        INSERT INTO front (n) VALUES (3), (4);
        SYSTEM FLUSH DISTRIBUTED front
        """,
        "r1",
    )
    await cluster.settled()
    assert await cluster.sql("SELECT * FROM front ORDER BY n", "r1") == [(2, "before"), (3, "after"), (4, "after")]
    await cluster.sql("SYSTEM FLUSH DISTRIBUTED retired", "r1")
    await cluster.settled()
    assert await cluster.sql("SELECT era FROM front WHERE n = 1", "r1") == [("before",)]


async def test_each_server_has_its_own_dictionary_and_memory_table(cluster):
    await cluster.start_shards(2, 1)
    await cluster.sql(f"CREATE TABLE own {EVERYWHERE} (k UInt64, host String) ENGINE = Memory", "r1")
    await on_all(cluster, "INSERT INTO own SELECT 1, hostName()")
    source = "SOURCE(CLICKHOUSE(TABLE own)) LAYOUT(FLAT()) LIFETIME(0)"
    await cluster.sql(f"CREATE DICTIONARY hosts {EVERYWHERE} (k UInt64, host String) PRIMARY KEY k {source}", "r1")
    lookup = "SELECT dictGet(hosts, 'host', 1)"
    assert await on_all(cluster, lookup) == [[("r1",)], [("r2",)]]
    assert await cluster.sql("SELECT host FROM cluster('{cluster}', default.own) ORDER BY 1") == [("r1",), ("r2",)]
    await cluster.sql(f"DETACH DICTIONARY hosts {EVERYWHERE}", "r1")
    with pytest.raises(ClickHouseError):
        await cluster.sql(lookup, "r2")
    await cluster.sql(f"ATTACH DICTIONARY hosts {EVERYWHERE}", "r1")
    assert await on_all(cluster, lookup) == [[("r1",)], [("r2",)]]
    await on_all(cluster, "ALTER TABLE own UPDATE host = 'changed' WHERE 1")
    await cluster.sql(f"SYSTEM RELOAD DICTIONARY {EVERYWHERE} hosts", "r1")
    assert await on_all(cluster, lookup) == [[("changed",)]] * 2


async def test_an_alter_waits_for_a_replica_that_may_lead(cluster):
    await cluster.start_shards(1, 2)
    create = f"CREATE TABLE t (k UInt8, v String) ENGINE = {REPLICATED} ORDER BY k"
    await cluster.sql(create, "r1")
    await cluster.sql(f"{create} SETTINGS replicated_can_become_leader = 0", "r2")
    await cluster.stop("r1")
    with pytest.raises(ClickHouseError):
        await cluster.sql(
            f"SET distributed_ddl_task_timeout = 5; ALTER TABLE t {EVERYWHERE} MODIFY COLUMN v UInt8", "r2"
        )
    await cluster.start("r1")

    async def is_altered():
        return (
            await on_all(cluster, "SELECT type FROM system.columns WHERE table = 't' AND name = 'v'")
            == [[("UInt8",)]] * 2
        )

    await eventually(is_altered, 300)
