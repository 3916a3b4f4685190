"""Random statements give the same rows in our tables and in the SQL engine's own."""

import random

import pytest

from replica.definition.sql_engine.engine import connect

pytestmark = pytest.mark.slow

COLUMNS = {
    "p UInt8": "{} % 2",
    "k UInt8": "{} % 4",
    "v UInt8": "{} % 3",
    "deleted UInt8": "{} % 4 = 0",
    "sign Int8": "if({} % 2, 1, -1)",
    "n Int8": "{} % 3 - 1",
    "f Float64": "{} % 1000 / 7",
    "s Nullable(String)": "toString(nullIf({} % 5, 0))",
    "d Date": "if({} % 3, '2100-01-01', '2001-01-01')",
}
STATES = {
    "m SimpleAggregateFunction(max, UInt8)": "{} % 100",
    "u AggregateFunction(uniqExact, String)": "initializeAggregation('uniqExactState', toString({} % 50))",
    "q AggregateFunction(avg, Float64)": "initializeAggregation('avgState', {} % 100 / 3)",
}
ENGINES = [
    "ReplacingMergeTree",
    "ReplacingMergeTree(v, deleted)",
    "SummingMergeTree",
    "SummingMergeTree(n)",
    "AggregatingMergeTree",
    "CollapsingMergeTree(sign)",
    "VersionedCollapsingMergeTree(sign, v)",
]
TTLS = ["d", "d WHERE n = 1, d + INTERVAL 1 DAY WHERE s = '2'", "d GROUP BY k SET n = sum(n), f = max(f)"]
SETTINGS = "SETTINGS max_bytes_to_merge_at_max_space_in_pool = 0, allow_dimensions_outside_sorting_key = 1"


def random_insert(rng, columns):
    values = ", ".join(each.format(f"sipHash64(number, {rng.getrandbits(32)})") for each in columns.values())
    return f"INSERT INTO t SETTINGS optimize_on_insert = {rng.randrange(2)} SELECT {values} FROM numbers(14)"


def assert_same(cluster, reference, shown, source="t"):
    select = f"SELECT toString(tuple({shown})) FROM {source} ORDER BY 1"
    assert [text for (text,) in cluster.sql(select, "r1")] == reference.query(select, "TSVRaw").text.splitlines()


def assert_each_replica_merged_the_same(cluster):
    cluster.wait_until_synced()
    parts = "SELECT name, hash_of_all_files FROM system.parts WHERE active"
    assert cluster.sql(parts, "r1") == cluster.sql(parts, "r2")
    errors = "SELECT DISTINCT error FROM system.part_log WHERE event_type = 'MergeParts'"
    assert cluster.sql(errors, "r1") == cluster.sql(errors, "r2") == [(0,)]


@pytest.mark.sample(2)
@pytest.mark.parametrize("engine", ENGINES)
def test_inserts_merges_and_final(cluster, replicated, engine):
    rng = random.Random(replicated + engine)
    has_states = engine in ("SummingMergeTree", "AggregatingMergeTree")
    columns = COLUMNS | STATES if has_states else COLUMNS
    shown = "* EXCEPT (u, q), finalizeAggregation(u), hex(q)" if has_states else "*"
    head, tail = f"TABLE t ({', '.join(columns)}) ENGINE = ", f"{engine} PARTITION BY p ORDER BY k {SETTINGS}"
    with connect() as reference:
        reference.query(f"CREATE TEMPORARY {head}{tail}")
        cluster.sql(f"CREATE {head}{replicated}{tail}")
        for _ in range(2):
            for statements in ([random_insert(rng, columns) for _ in range(2)], ["OPTIMIZE TABLE t FINAL"]):
                for statement in statements:
                    reference.query(statement)
                    cluster.sql(statement, "r1")
                cluster.wait_until_synced()
                assert_same(cluster, reference, shown)
                assert_same(cluster, reference, shown, "t FINAL")
    if replicated:
        assert_each_replica_merged_the_same(cluster)


@pytest.mark.sample(2)
@pytest.mark.parametrize("ttl", TTLS)
def test_ttl(cluster, replicated, ttl):
    rng = random.Random(replicated + ttl)
    columns = COLUMNS | {"c UInt8 DEFAULT k + 100 TTL d": "{} % 9"}
    head, tail = f"TABLE t ({', '.join(columns)}) ENGINE = ", f"MergeTree ORDER BY (k, d) TTL {ttl} {SETTINGS}"
    with connect() as reference:
        reference.query(f"CREATE TEMPORARY {head}{tail}, max_number_of_merges_with_ttl_in_pool = 0")
        cluster.sql(f"CREATE {head}{replicated}{tail}")
        for statement in (random_insert(rng, columns), random_insert(rng, columns), "OPTIMIZE TABLE t FINAL"):
            reference.query(statement)
            cluster.sql(statement, "r1")
            cluster.wait_until_synced()
            assert_same(cluster, reference, "*")
    if replicated:
        assert_each_replica_merged_the_same(cluster)


def test_ttl_groups_adjacent_expired_rows_at_every_merge(cluster, replicated):
    rows = "SELECT intDiv(number, 7), if(number % 4 = 2, '2100-01-01', '2001-01-01'), number, 1 FROM numbers(20)"
    head = "TABLE t (k UInt8, d Date, v UInt32, w UInt32) ENGINE = "
    tail = f"""MergeTree ORDER BY k TTL d GROUP BY k SET v = sum(v), w = max(v) + max(w)
        {SETTINGS}, max_number_of_merges_with_ttl_in_pool = 0"""
    with connect() as reference:
        reference.query(f"CREATE TEMPORARY {head}{tail}")
        cluster.sql(f"CREATE {head}{replicated}{tail}")
        for statement in (f"INSERT INTO t {rows}", "OPTIMIZE TABLE t FINAL", "OPTIMIZE TABLE t FINAL"):
            reference.query(statement)
            cluster.sql(statement, "r1")
            cluster.wait_until_synced()  # a replica that lacks the source would fetch the result instead
            assert_same(cluster, reference, "_part_offset, *")
    if replicated:
        assert_each_replica_merged_the_same(cluster)
