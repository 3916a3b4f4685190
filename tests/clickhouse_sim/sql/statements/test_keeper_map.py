"""KeeperMap tables on several servers."""

import asyncio

import pytest

from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.simulation.runners.runner import simulate
from replica.api.errors import BadArguments, KeeperException, LimitExceeded
from replica.api.rows import Scan

CREATE = "CREATE TABLE latch (holder String, name String) ENGINE = KeeperMap('/latch', 3) PRIMARY KEY name;"
LOCK = "INSERT INTO latch SETTINGS keeper_map_strict_mode = 1 VALUES ('{}', '{}')"
ROOT = "/keeper_map_tables/latch"


async def holders(cluster, replica="r2"):
    rows = (await cluster.server(replica).scan(Scan("default", "latch"))).to_pylist()
    return {row["name"].decode(): row["holder"].decode() for row in rows}


async def test_rows_are_znodes_that_all_tables_of_a_path_share(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(CREATE + "INSERT INTO latch VALUES ('x', 'a'), ('y', 'a'), ('y', 'b')")
    await cluster.sql("INSERT INTO latch VALUES ('z', 'b'), ('z', 'c')", "r2")
    assert await holders(cluster) == {"a": "y", "b": "z", "c": "z"}
    session = await cluster.observer()
    assert (await session.get(f"{ROOT}/data/AWE="))[0] == b"\x01y"
    with pytest.raises(LimitExceeded):
        await cluster.sql("INSERT INTO latch VALUES ('z', 'd')")
    await cluster.sql("ALTER TABLE latch UPDATE holder = name WHERE name = 'b'; DELETE FROM latch WHERE holder = 'z'")
    assert await holders(cluster) == {"a": "y", "b": "b"}
    assert (await session.get(f"{ROOT}/data/AWE="))[1].version == 0
    with pytest.raises(BadArguments, match="Primary key cannot be updated"):
        await cluster.sql("ALTER TABLE latch UPDATE name = '' WHERE 1")
    with pytest.raises(BadArguments, match="already used with another definition"):
        await cluster.sql(CREATE.replace("latch (holder", "other (owner"))
    await cluster.sql("TRUNCATE latch")
    assert await holders(cluster) == {}


async def test_the_last_drop_removes_the_rows_even_after_a_crash(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(CREATE + LOCK.format("x", "a"))
    await cluster.sql("DROP TABLE latch SYNC", "r1")
    assert await holders(cluster) == {"a": "x"}
    session = await cluster.observer()
    dropping = asyncio.create_task(cluster.sql("DROP TABLE latch SYNC", "r2"))
    while not await session.exists(f"{ROOT}/metadata/dropped"):
        assert not dropping.done()
    await cluster.kill("r2")
    dropping.cancel()
    await cluster.start("r2")
    await asyncio.sleep(60)
    assert await session.children(ROOT) == []
    await cluster.sql(CREATE)
    assert await holders(cluster) == {}


@pytest.mark.parametrize("loses_messages", [False, True])
async def test_at_most_one_strict_insert_of_a_key_succeeds(cluster, loses_messages):
    await cluster.start("r1", "r2", "r3")
    await cluster.sql(CREATE.replace(", 3", ""))

    async def lock(replica, name):
        try:
            await cluster.sql(LOCK.format(replica, name), replica)
        except KeeperException as error:
            if "Node exists" not in error.message:
                raise
            return None
        return replica

    lost = []

    def loses(label):
        if "Multi" in label and len(lost) < 3 and cluster.tape.choose("lose", range(2)):
            lost.append(label)
        return label in lost

    cluster.loses = loses if loses_messages else None
    for name in "abc":
        winners = [*filter(None, await asyncio.gather(*(lock(each, name) for each in cluster.replicas)))]
        holder = (await holders(cluster))[name]
        assert winners == [holder] or (lost and not winners)  # the holder's retry found its own row
    assert bool(lost) == loses_messages


def test_locks_survive_the_faults_of_the_simulator():
    report = simulate(1, ALL_PLANS["keeper-map"])
    assert report.metrics["acknowledged"]
    assert report.faults


async def test_a_strict_update_does_not_overwrite_a_concurrent_change(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(CREATE + LOCK.format("", "a"))
    update = "ALTER TABLE latch UPDATE holder = holder || 'x' WHERE 1 SETTINGS keeper_map_strict_mode = 1"
    outcomes = await asyncio.gather(*(cluster.sql(update, each) for each in ("r1", "r2") * 3), return_exceptions=True)
    failures = [each for each in outcomes if isinstance(each, KeeperException)]
    assert failures
    assert await holders(cluster) == {"a": "x" * (len(outcomes) - len(failures))}
