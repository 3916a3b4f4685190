"""MOVE PARTITION between non-replicated tables. The part names are those of ClickHouse 26.11."""

import asyncio

from replica.api.commands import MovePartition
from tests.support.cluster import play

FILLED = """
    CREATE TABLE a (k UInt8, p UInt8) ENGINE = MergeTree PARTITION BY p ORDER BY k
        SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1;
    CREATE TABLE b AS a;
    INSERT INTO a VALUES (1, 1), (1, 2);
    INSERT INTO a VALUES (2, 1)
"""
COUNTS = "SELECT (SELECT count() FROM a WHERE p = 1), (SELECT count() FROM b WHERE p = 1)"


def move(source, destination):
    return MovePartition("default", source, "default", destination, partition="1")


async def test_the_parts_get_new_numbers(cluster):
    await cluster.start("r1")
    await cluster.sql(f"{FILLED}; ALTER TABLE a MOVE PARTITION 1 TO TABLE b")
    await cluster.sql("ALTER TABLE a MOVE PARTITION 2 TO TABLE a")
    parts = await cluster.sql("SELECT table, name FROM system.parts WHERE active ORDER BY ALL")
    assert parts == [("a", "2_2_2_0"), ("b", "1_1_1_0"), ("b", "1_2_2_0")]


async def test_opposite_moves_both_finish(cluster):
    server = (await cluster.start("r1")).server
    await cluster.sql(FILLED)
    await asyncio.gather(server.execute(move("a", "b")), server.execute(move("b", "a")))
    assert await cluster.sql(COUNTS) in ([(2, 0)], [(0, 2)])


def test_a_power_loss_leaves_each_table_with_all_rows_or_none():
    async def history(cluster):
        server = (await cluster.start("r1")).server
        await cluster.sql(FILLED)
        moving = asyncio.create_task(server.execute(move("a", "b")))
        await asyncio.sleep(cluster.tape.choose("moment of the crash", range(100)) / 1000)
        cluster.world.crash("r1", lose_unsynced=True)
        moving.cancel()
        await cluster.start("r1")
        return (await cluster.sql(COUNTS))[0]

    assert {(2, 0), (0, 2)} <= {play(history, seed) for seed in range(12)} <= {(2, 0), (2, 2), (0, 2)}
