"""Routing and the send queue of a Distributed table, compared with two shards of ClickHouse 18.16."""

import pytest

from benchmarks.processes import NotMeasured
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.protocol.topology import Shard, Topology
from tests.conformance.clickhouse_18.shards import real_shards
from tests.support.cluster import let_run, play
from tests.support.http_cluster import wait_until

pytestmark = pytest.mark.real

TOPOLOGY = Topology((Shard(("r1",), 3), Shard(("r2",), 4)))
VALUES = ", ".join(f"({k})" for k in range(-20, 20))
SELECT = "SELECT k FROM t ORDER BY k"


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    with real_shards(tmp_path_factory.mktemp("shards"), TOPOLOGY) as found:
        yield found


def schema(key):
    return [
        *(f"DROP TABLE IF EXISTS {name}" for name in "dt"),
        "CREATE TABLE t (k Int64) ENGINE = MergeTree ORDER BY k",
        f"CREATE TABLE d (k Int64) ENGINE = Distributed(default, default, t, {key})",
    ]


def real_keys(real, name):
    return [int(each) for each in real.servers[name].query(SELECT).split()]


async def our_keys(cluster, name):
    return [k for (k,) in await cluster.sql(SELECT, name)]


@pytest.mark.parametrize("key", ["k", "toInt8(k)", "toInt32(k)", "toUInt16(k)", "intHash32(k)", "cityHash64(k)"])
def test_rows_are_routed_by_key_and_weight(real, key):
    async def ours(cluster):
        await cluster.start_shards(TOPOLOGY)
        await cluster.sql(
            ";".join([*schema(key), "SET insert_distributed_sync = 1", f"INSERT INTO d VALUES {VALUES}"])
        )
        return [await our_keys(cluster, name) for name in real.servers]

    for statement in schema(key):
        real.everywhere(statement)
    real.servers["r1"].query(f"INSERT INTO d VALUES {VALUES}", {"insert_distributed_sync": 1})
    assert play(ours) == [real_keys(real, name) for name in real.servers]


def test_queued_rows_wait_for_their_shard_and_survive_a_kill(real):
    async def ours(cluster):
        await cluster.start_shards(TOPOLOGY)
        await cluster.sql(";".join(schema("k")))
        await cluster.kill("r2")
        with pytest.raises(ClickHouseError, match="All connection tries failed"):
            await cluster.sql("INSERT INTO d SETTINGS insert_distributed_sync = 1 VALUES (70), (73)")
        await cluster.sql(f"INSERT INTO d VALUES {VALUES}")
        files = (await cluster.server("r1").scan(Scan("system", "distribution_queue")))["data_files"].to_pylist()
        at_once = await our_keys(cluster, "r1")
        await cluster.kill("r1")
        await cluster.start("r1", "r2")
        await let_run(60)
        return sum(files), at_once, await our_keys(cluster, "r2")

    r1, r2 = real.servers.values()
    for statement in schema("k"):
        real.everywhere(statement)
    r2.kill()
    with pytest.raises(NotMeasured, match="All connection tries failed"):
        r1.query("INSERT INTO d VALUES (70), (73)", {"insert_distributed_sync": 1})
    r1.query(f"INSERT INTO d VALUES {VALUES}")
    files, at_once = len(list(real.folder.glob("r1/data/data/default/d/*/*.bin"))), real_keys(real, "r1")
    r1.kill()
    r1.start()
    r2.start()
    wait_until(lambda: real_keys(real, "r2"))
    assert play(ours) == (files, at_once, real_keys(real, "r2"))
