"""Columns of system tables on which maintenance jobs act. The expected values are those of chdb."""

import asyncio

import pytest

from replica.api.errors import CorruptedData
from replica.api.rows import Scan
from replica.server.system_tables import parts

RANGE = "SELECT toString(min_date), toString(max_date), toUInt32(min_time), toUInt32(max_time) FROM system.parts"
NO_DATES, DATES = ("1970-01-01", "1970-01-01"), ("2025-01-02", "2025-01-09")
COLUMNS = "d Date, e Date, w Date32, n Nullable(Date), t DateTime, u DateTime64(3)"
ROWS = "('2025-01-09', 1, 1, 1, 100, '1970-01-01 00:00:07.9'), ('2025-01-02', 1, 1, 1, 200, '1970-01-01 00:00:09.9')"


async def table(cluster, key, rest=""):
    await cluster.start("r1")
    await cluster.sql(
        f"CREATE TABLE t ({COLUMNS}) ENGINE = MergeTree PARTITION BY {key} ORDER BY t {rest};"
        f"INSERT INTO t VALUES {ROWS}"
    )


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("(toYYYYMM(d), toDate(t))", (*DATES, 0, 0)),
        ("(toYYYYMM(d), e, toDate(t))", (*NO_DATES, 0, 0)),
        ("(w, n, toDate(t))", (*NO_DATES, 100, 200)),
        ("toDate(u)", (*NO_DATES, 7, 9)),
        ("(toDate(t), toDate(u))", (*NO_DATES, 0, 0)),
    ],
)
async def test_the_partition_key_selects_the_column(cluster, key, expected):
    await table(cluster, key, "SETTINGS allow_nullable_key = 1")
    assert await cluster.sql(RANGE) == [expected]


async def test_a_part_is_read_once_and_masked_rows_count(cluster, monkeypatch):
    await table(cluster, "toYYYYMM(d)")
    await cluster.sql("DELETE FROM t WHERE t = 100")
    assert await cluster.sql(f"{RANGE} WHERE active") == [(*DATES, 0, 0)]
    monkeypatch.delattr(parts, "_ranges")
    assert await cluster.sql(f"{RANGE} WHERE active") == [(*DATES, 0, 0)]


async def test_a_corrupted_part_does_not_look_expired(cluster):
    await table(cluster, "toYYYYMM(d)")
    await cluster.server("r1").stored_tables()[0].environment.disk.write("data/default/t/202501_1_1_0/x", b"")
    assert await cluster.sql("SELECT rows FROM system.parts") == [(2,)]
    with pytest.raises(CorruptedData, match=r"202501_1_1_0 of default\.t"):
        await cluster.sql(RANGE)
    assert (await cluster.server("r1").scan(Scan("system", "parts")))["max_date"].to_pylist() == [None]


async def test_what_follows_from_the_definition(cluster):
    await table(cluster, "(e, w)", "TTL t + 5 RECOMPRESS CODEC(ZSTD) SETTINGS min_bytes_for_wide_part = 0")
    await cluster.sql("ALTER TABLE t ADD PROJECTION `p q` (SELECT * ORDER BY d)")
    assert await cluster.sql(
        "SELECT part_type, projections[1], toUInt32(recompression_ttl_info.max[1]) FROM system.parts"
    ) == [("Wide", "p q", 205)]
    assert await cluster.sql("SELECT data_uncompressed_bytes FROM system.columns WHERE name = 'u'") == [(16,)]
    assert await cluster.sql("SELECT partition_key FROM system.tables WHERE database = 'default'") == [("(e, w)",)]


async def test_modification_times_and_the_totals_of_a_view(cluster):
    await table(cluster, "e")
    await cluster.sql("CREATE MATERIALIZED VIEW v ENGINE = Memory POPULATE AS SELECT d FROM t")
    await asyncio.sleep(100)
    await cluster.sql("ALTER TABLE t ADD COLUMN x UInt8")
    await asyncio.sleep(100)
    now = int(cluster.server("r1").stored_tables()[0].now())
    age = f"intDiv({now} + 50 - toUInt32(metadata_modification_time), 100)"
    rows = await cluster.sql(f"SELECT {age}, total_rows FROM system.tables WHERE name IN ('t', 'v') ORDER BY name")
    assert rows == [(1, 2), (2, 2)]
