"""Random writes, ALTERs and queries give the same results and errors as on the engine's own tables."""

import random

import pytest

from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import SqlEngine
from tests.support.sql_session import SqlSession

ENGINES = ("MergeTree", "ReplacingMergeTree", "SummingMergeTree(v)", "CollapsingMergeTree(sign)")
TABLE = """
CREATE TABLE {name} (
    k UInt32, day Date, v Int64, s String, sign Int8 DEFAULT 1, m UInt64 MATERIALIZED k * 2, a String ALIAS upper(s),
    INDEX words s TYPE text(tokenizer = ngrams(2)), INDEX span v TYPE minmax GRANULARITY 1
) ENGINE = {engine} PARTITION BY toYYYYMM(day) ORDER BY (k, intHash32(k)) SAMPLE BY intHash32(k)
SETTINGS index_granularity = 4, max_bytes_to_merge_at_max_space_in_pool = 0
"""
SCHEMA = (
    "CREATE VIEW everything AS SELECT * FROM t1",
    "CREATE VIEW totals AS SELECT k, sum(v) AS v FROM t2 FINAL GROUP BY k",
)
WRITES = (
    *["INSERT INTO {t} (k, day, v, s) SELECT number * {n} % 23, {day} + number, number + {n}, hex(k) FROM {rows}"]
    * 5,
    "DELETE FROM {t} WHERE k % 5 = {n} % 5",
    "ALTER TABLE {t} DELETE WHERE v = {n} SETTINGS mutations_sync = 1",
    "ALTER TABLE {t} UPDATE s = concat(s, 'x') WHERE k < {n} SETTINGS mutations_sync = 1",
    "ALTER TABLE {t} DROP PARTITION 202502",
    "ALTER TABLE {t} ADD COLUMN IF NOT EXISTS extra Int32 DEFAULT {n}",
    "ALTER TABLE {t} DROP COLUMN IF EXISTS extra",
    "OPTIMIZE TABLE {t} FINAL",
    "EXCHANGE TABLES t1 AND t2",
)
QUERIES = (
    "SELECT *, m, a FROM {t} ORDER BY ALL",
    "SELECT * FROM {t} FINAL ORDER BY ALL",
    "SELECT count() FROM {t}",
    "SELECT count() FROM {t} SETTINGS apply_deleted_mask = 0, optimize_trivial_count_query = 0",
    "SELECT count() FROM (SELECT k FROM {t} LIMIT {n})",
    "SELECT count(), sum(v) FROM {t} SAMPLE 1 / 2 PREWHERE k > 3",
    "SELECT count() FROM {t} WHERE indexHint(k = {n} AND day >= {day})",
    "SELECT count() FROM {t} WHERE hasAllTokens(s, '0A')",
    "SELECT sum(v) FROM {t} WHERE k < {n} SETTINGS max_rows_to_read = 20",
    "SELECT count() FROM {t} WHERE v > 1 SETTINGS force_primary_key = 1",
    "SELECT count() FROM {t} WHERE v > 1 SETTINGS max_partitions_to_read = 1",
    "SELECT k, _partition_id, _partition_value, _part_offset, _part_granule_offset, _block_offset, _row_exists, "
    "_sample_factor, _table, _database, _disk_name, _part_uuid FROM {t} ORDER BY ALL",
    "SELECT _part_index, _part_starting_offset, count() FROM {t} GROUP BY ALL ORDER BY ALL",
    "SELECT * FROM everything ORDER BY ALL",
    "SELECT * FROM totals ORDER BY ALL",
    "SELECT _table, count() FROM merge('^t[0-9]') GROUP BY ALL ORDER BY ALL",
    "SELECT t1.k, t2.v FROM t1 LEFT JOIN t2 USING k WHERE t1.k IN (SELECT k FROM totals) ORDER BY ALL",
    "SELECT extra FROM {t} ORDER BY ALL",
)


def statements(rng, engine):
    def filled(template):
        n = rng.randrange(1, 23)
        day, rows = f"toDate('2025-01-{rng.randrange(10, 31)}')", f"(SELECT number, number AS k FROM numbers({n}))"
        return template.format(t=rng.choice(["t1", "t2"]), n=n, day=day, rows=rows)

    yield from (TABLE.format(name=name, engine=engine) for name in ("t1", "t2"))
    yield from SCHEMA
    for _ in range(20):
        yield filled(rng.choice(WRITES))
        yield from (filled(each) + " FORMAT TSVWithNamesAndTypes" for each in rng.sample(QUERIES, 4))


async def outcome(run, statement):
    try:
        result = await run(statement)
    except ClickHouseError as error:
        return error.name
    return result if statement.startswith("SELECT") else ""


@pytest.fixture(scope="module")
def engine():
    own = SqlEngine()  # not the one that holds the mirror
    yield own
    own.stop()


@pytest.mark.exhaustive
@pytest.mark.chdb
@pytest.mark.parametrize("number", range(len(ENGINES)))
async def test_random_statements(cluster, engine, number):
    ours = SqlSession((await cluster.start("r1")).server)
    kind, replicated = ENGINES[number % len(ENGINES)], "Replicated" if number % 3 == 0 else ""
    await ours("SET insert_deduplicate = 0, deduplicate_insert = 'disable', deduplicate_insert_select = 'disable'")
    with engine.connect() as reference:

        async def theirs(statement):
            return reference.query(
                statement.removesuffix(" FORMAT TSVWithNamesAndTypes"), "TSVWithNamesAndTypes"
            ).text

        reference.query("DROP TABLE IF EXISTS t1, t2, everything, totals; SET max_threads = 1")
        answered = 0
        for statement in statements(random.Random(number), kind):
            expected = await outcome(theirs, statement)
            assert await outcome(ours, statement.replace(f"= {kind}", f"= {replicated}{kind}")) == expected, statement
            answered += expected.count("\n") > 2
    assert answered > 30
