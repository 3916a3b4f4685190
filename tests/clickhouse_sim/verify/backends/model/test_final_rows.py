"""The rows that verify reads without the mirror are those of SELECT, with and without FINAL."""

import random

import pytest

from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.backends.model.tables import contents

COLUMNS = "(k UInt8, p UInt8, v UInt8, d UInt8, n UInt32, s LowCardinality(Nullable(String)), t DateTime64(3))"
KEYS = "PARTITION BY p ORDER BY k"


@pytest.fixture(scope="module")
def shared():
    with ThrowawayCluster(1) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.reset()
    return shared


def insert(cluster, table, rng):
    values = ", ".join(
        f"({rng.randrange(8)}, {rng.choice((2, 10, 1))}, {rng.randrange(2)}, {int(rng.random() < 0.3)}, "
        f"{rng.getrandbits(32)}, {rng.choice(('NULL', repr(chr(9) + 'é')))}, {rng.getrandbits(30) + 10**9})"
        for _ in range(8)
    )
    cluster.sql(f"INSERT INTO {table} VALUES {values}")


def is_read_alike(cluster):
    """Return whether the table `t` was read without the mirror."""
    mirrored, read_rows = [], contents.read_rows
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(contents, "read_rows", lambda *a, **k: mirrored.append(a[1].table) or read_rows(*a, **k))
        found = contents.read_tables(cluster)
        is_fast = "t" not in mirrored
        patch.setattr(contents, "latest_rows", lambda *_: None)
        patch.setattr(contents, "inline_rows", lambda *_: "")
        assert found == contents.read_tables(cluster)
    return is_fast


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(1, 12))])
@pytest.mark.parametrize("arguments", ["", "v", "v, d"])
def test_keys_that_repeat_across_parts_and_partitions(cluster, arguments, seed):
    rng = random.Random(seed)
    cluster.sql(f"CREATE TABLE t {COLUMNS} ENGINE = ReplacingMergeTree({arguments}) {KEYS}")
    insert(cluster, "t", rng)
    insert(cluster, "t", rng)
    cluster.sql("DELETE FROM t WHERE n % 4 = 0; SYSTEM STOP MERGES t")
    for _ in range(3):
        insert(cluster, "t", rng)
    assert is_read_alike(cluster)


def test_a_merged_part_that_repeats_a_key_takes_the_mirror(cluster):
    cluster.sql(f"""
        CREATE TABLE t {COLUMNS} ENGINE = ReplacingMergeTree(v) {KEYS};
        CREATE TABLE plain {COLUMNS} ENGINE = MergeTree {KEYS};
        INSERT INTO plain (k, n) VALUES (1, 1), (1, 2);
        INSERT INTO plain (k, n) VALUES (1, 3);
        OPTIMIZE TABLE plain FINAL;
        ALTER TABLE t REPLACE PARTITION 0 FROM plain
    """)
    assert not is_read_alike(cluster)


def test_other_merging_engines_take_the_mirror(cluster):
    cluster.sql(f"CREATE TABLE t {COLUMNS} ENGINE = SummingMergeTree(n) {KEYS}")
    insert(cluster, "t", random.Random(0))
    assert not is_read_alike(cluster)


@pytest.mark.parametrize(
    "columns",
    [
        "a Nested(x UInt8, y String), b Map(String, Array(Nullable(Int8))), c Tuple(A UInt8, a Date), d Point",
        "a Float32, b Decimal(40, 3), c UInt256, d UUID, e IPv6, f IPv4, g Enum8('x' = -1), h Bool, i FixedString(3)",
        "a DateTime('Asia/Tokyo'), b DateTime64(2), c SimpleAggregateFunction(max, UInt8), d LowCardinality(UInt8)",
    ],
)
def test_types(cluster, columns):
    cluster.sql(f"""
        SET allow_suspicious_low_cardinality_types = 1;
        CREATE TABLE t (k UInt64, {columns}) ENGINE = MergeTree ORDER BY k;
        INSERT INTO t SELECT * FROM generateRandom('k UInt64, {columns.replace("'", "''")}', 1, 3, 1) LIMIT 1
    """)
    assert is_read_alike(cluster)
