"""A lightweight DELETE masks rows. The expected values are those of chdb with a non-replicated table."""

import asyncio

import pytest

from replica.api.rows import Scan
from replica.storage.parts import merged_part
from replica.storage.parts.current_rows import read_as_current

PARTS = "SELECT rows, has_lightweight_delete FROM system.parts WHERE table = '{}' AND active ORDER BY name"
MASKED = [(0, 0, 0), (1, 1, 0), (2, 2, 1), (3, 3, 1)]


async def masked_table(cluster, engine="ReplicatedMergeTree ORDER BY k"):
    await cluster.start("r1")
    await cluster.sql(f"CREATE TABLE t (k UInt8, v Int32) ENGINE = {engine}")
    await cluster.sql("INSERT INTO t VALUES (0, 0), (1, 1), (2, 2), (3, 3); DELETE FROM t WHERE k < 2", "r1")


async def scanned(cluster, columns=("k", "v", "_row_exists"), table="t", replica="r1", **options):
    rows = await cluster.server(replica).scan(Scan("default", table, list(columns), **options))
    return [tuple(row.values()) for row in rows.to_pylist()]


@pytest.mark.parametrize("engine", ["ReplicatedMergeTree", "MergeTree"])
async def test_masked_rows_stay_in_the_part_until_it_is_merged(cluster, engine):
    await masked_table(cluster, f"{engine} ORDER BY k")
    await cluster.kill("r1")
    await cluster.start("r1")
    await cluster.settled()
    assert await cluster.sql(PARTS.format("t")) == [(4, 1)]
    assert await cluster.sql("SELECT total_rows FROM system.tables WHERE name = 't'") == [(4,)]
    assert await scanned(cluster, ["k", "_part_offset"]) == [(2, 2), (3, 3)]
    assert await scanned(cluster, ["_row_exists"]) == [(0,), (0,), (1,), (1,)]
    assert (await cluster.server("r1").scan(Scan("default", "t", []))).num_rows == 2
    await cluster.sql("OPTIMIZE TABLE t FINAL")
    assert await cluster.sql(PARTS.format("t")) == [(2, 0)]
    assert await scanned(cluster, ["k", "_part_offset", "_row_exists"]) == [(2, 0, 1), (3, 1, 1)]
    state = cluster.server("r1").stored_tables()[0]
    files = await state.store.files(state.store.active_parts()[0].name)
    mask = read_as_current(files, state.structure.schema, state.environment.codec, ["_row_exists"])
    assert mask.to_pydict() == {"_row_exists": [1, 1]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "rows"),
    [
        ("UPDATE v = 7 WHERE k = 0", MASKED),
        ("DELETE WHERE k = 0", MASKED),
        ("UPDATE _row_exists = 1 WHERE k = 0", MASKED),
        ("MODIFY COLUMN v Int64", MASKED),
        ("MODIFY TTL toDate('2100-01-01') + v", MASKED),
        ("UPDATE v = _part_offset + 10 WHERE 1", [(0, 10, 0), (1, 11, 0), (2, 12, 1), (3, 13, 1)]),
        ("UPDATE _row_exists = 0 WHERE _part_offset = 2", [(0, 0, 0), (1, 1, 0), (2, 2, 0), (3, 3, 1)]),
        ("UPDATE _row_exists = 1 WHERE 1", [(0, 0, 1), (1, 1, 1), (2, 2, 1), (3, 3, 1)]),
        ("CLEAR COLUMN v", [(0, 0, 0), (1, 0, 0), (2, 0, 1), (3, 0, 1)]),
        ("DELETE WHERE _part_offset = 3", [(2, 2, 1)]),
        ("APPLY DELETED MASK", MASKED[2:]),
        ("REWRITE PARTS", MASKED[2:]),
    ],
)
async def test_a_later_mutation(cluster, command, rows):
    await masked_table(cluster)
    await cluster.sql(f"ALTER TABLE t {command} SETTINGS mutations_sync = 2")
    assert await scanned(cluster) == rows
    assert await cluster.sql(PARTS.format("t")) == [(len(rows), len(rows) == 4)]


async def test_a_masked_part_is_fetched_attached_and_copied_with_its_mask(cluster):
    engine = "ReplicatedMergeTree('/t', '{replica}') ORDER BY k"
    await masked_table(cluster, engine)
    await cluster.start("r2")
    await cluster.sql(f"CREATE TABLE t (k UInt8, v Int32) ENGINE = {engine}", "r2")
    await cluster.sql("ALTER TABLE t DETACH PARTITION ALL; ALTER TABLE t ATTACH PARTITION tuple()", "r1")
    await cluster.settled()
    assert await scanned(cluster, replica="r2") == MASKED
    await cluster.sql("CREATE TABLE u (v Int32, k UInt8) ENGINE = MergeTree ORDER BY k", "r1")
    await cluster.sql("ALTER TABLE u ATTACH PARTITION tuple() FROM t", "r1")
    assert await scanned(cluster, table="u") == MASKED


async def test_a_fully_masked_part_stays_until_a_merge_empties_it(cluster, monkeypatch):
    monkeypatch.setattr(merged_part, "BATCH_ROWS", 2)
    await masked_table(cluster, "ReplicatedMergeTree PARTITION BY toString(k > 5) ORDER BY k")
    await cluster.sql("DELETE FROM t WHERE 1; INSERT INTO t VALUES (9, 9)")
    await cluster.kill("r1")
    await cluster.start("r1")
    await asyncio.sleep(600)
    assert await cluster.sql("SELECT partition, rows FROM system.parts WHERE active ORDER BY 1") == [
        ("0", 4),
        ("1", 1),
    ]
    assert await scanned(cluster, ["k"], enough_rows=1) == [(9,)]
    await cluster.sql("OPTIMIZE TABLE t FINAL")
    await asyncio.sleep(600)
    assert await cluster.sql(PARTS.format("t")) == [(1, 0)]


async def test_masked_rows_enter_no_sum(cluster):
    await masked_table(cluster, "ReplicatedSummingMergeTree ORDER BY k")
    await cluster.sql("INSERT INTO t VALUES (1, 10), (2, 10); OPTIMIZE TABLE t FINAL")
    assert await scanned(cluster, "kv") == [(1, 10), (2, 12), (3, 3)]


async def test_masked_rows_enter_no_group_of_a_ttl(cluster):
    await masked_table(cluster, "ReplicatedMergeTree ORDER BY k % 2")
    await cluster.sql(
        "ALTER TABLE t MODIFY TTL toDate('1971-01-01') + v GROUP BY k % 2 SET v = sum(v) SETTINGS mutations_sync = 2"
    )
    assert await scanned(cluster, "kv") == [(2, 2), (3, 3)]
