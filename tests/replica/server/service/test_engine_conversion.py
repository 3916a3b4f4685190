"""ATTACH TABLE … AS REPLICATED and AS NOT REPLICATED. Names and codes are those of ClickHouse 26.11."""

import asyncio

import pytest

from replica.api.commands import AttachTable
from replica.api.errors import ClickHouseError, TableIsReadOnly
from tests.support.cluster import play

FILLED = """
    CREATE TABLE t (k UInt32, v UInt32) ENGINE = ReplacingMergeTree(v) ORDER BY k
        SETTINGS non_replicated_deduplication_window = 10, max_bytes_to_merge_at_max_space_in_pool = 1;
    INSERT INTO t VALUES (1, 1);
    INSERT INTO t VALUES (2, 1);
    ALTER TABLE t ADD COLUMN a UInt8 DEFAULT 3;
    ALTER TABLE t RENAME COLUMN a TO b;
    ALTER TABLE t UPDATE b = b + 1 WHERE k = 1 SETTINGS mutations_sync = 1;
    DETACH TABLE t
"""
ROWS = [(1, 1, 4), (2, 1, 3)]
SELECT = "SELECT * FROM t ORDER BY k"
ENGINE = "SELECT engine FROM system.tables WHERE name = 't'"


async def test_a_converted_table_is_restored_and_gets_a_second_replica(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(f"{FILLED}; ATTACH TABLE t AS REPLICATED", "r1")
    assert await cluster.sql(SELECT, "r1") == ROWS
    with pytest.raises(TableIsReadOnly, match="SYSTEM RESTORE REPLICA"):
        await cluster.sql("INSERT INTO t VALUES (3, 1, 1)", "r1")
    await cluster.sql("SYSTEM RESTORE REPLICA t", "r1")
    assert await cluster.replicas["r1"].active_parts() == ["all_0_0_1", "all_1_1_1"]
    [(path,)] = await cluster.sql("SELECT zookeeper_path FROM system.replicas", "r1")
    columns = "k UInt32, v UInt32, b UInt8 DEFAULT 3"
    engine = f"ReplicatedReplacingMergeTree('{path}', '{{replica}}', v)"
    await cluster.sql(f"CREATE TABLE t ({columns}) ENGINE = {engine} ORDER BY k", "r2")
    await cluster.settled()
    assert await cluster.sql(SELECT, "r2") == ROWS


async def test_converting_back_revives_neither_old_mutations_nor_old_ids(cluster):
    await cluster.start("r1")
    await cluster.sql(f"{FILLED}; ATTACH TABLE t AS REPLICATED; SYSTEM RESTORE REPLICA t")
    await cluster.sql("DETACH TABLE t PERMANENTLY; ATTACH TABLE t AS NOT REPLICATED")
    await cluster.stop("r1")
    await cluster.start("r1")
    await asyncio.sleep(60)
    assert await cluster.sql(ENGINE) == [("ReplacingMergeTree",)]
    assert await cluster.sql(SELECT) == ROWS
    assert not cluster.server("r1").table("default", "t").state.known_blocks.last_block_number()


@pytest.mark.parametrize(
    ("sql", "code"),
    [
        ("ATTACH TABLE t AS NOT REPLICATED", 80),
        ("ATTACH TABLE t AS REPLICATED; DETACH TABLE t; ATTACH TABLE t AS REPLICATED", 80),
        ("ATTACH TABLE t; ATTACH TABLE IF NOT EXISTS t AS REPLICATED", 57),
        ("ATTACH TABLE t AS REPLICATED ON CLUSTER default", 344),
        ("ATTACH TABLE other AS REPLICATED", 390),
        ("CREATE TABLE m (k UInt8) ENGINE = Memory; DETACH TABLE m; ATTACH TABLE m AS REPLICATED", 48),
    ],
)
async def test_refusals(cluster, sql, code):
    await cluster.start("r1")
    await cluster.sql(FILLED)
    with pytest.raises(ClickHouseError) as refusal:
        await cluster.sql(sql)
    assert refusal.value.code == code


async def _lose_power_during_conversion(cluster):
    """Return the engine that the table has afterwards."""
    await cluster.start("r1")
    await cluster.sql(FILLED)
    attaching = asyncio.create_task(cluster.server("r1").execute(AttachTable("default", "t", as_replicated=True)))
    await asyncio.sleep(cluster.tape.choose("moment of the crash", range(8)) ** 3 / 1000)
    cluster.world.crash("r1", lose_unsynced=True)
    attaching.cancel()
    await cluster.start("r1")
    [(engine,)] = await cluster.sql(ENGINE)
    assert await cluster.sql(SELECT) == ROWS
    return engine


def test_a_power_loss_leaves_either_engine_and_all_rows():
    engines = {play(_lose_power_during_conversion, seed) for seed in range(8)}
    assert engines == {"ReplacingMergeTree", "ReplicatedReplacingMergeTree"}
