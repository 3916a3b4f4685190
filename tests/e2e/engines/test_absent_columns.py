"""Values of columns that an INSERT omitted or that a part lacks. The expected rows are ClickHouse's."""

import pytest

from replica.api.errors import ValueIsOutOfRangeOfDataType


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutation", "value"),
    [
        ("MODIFY COLUMN v UInt64", 7),
        ("UPDATE z = 3 WHERE 1", 7),
        ("DELETE WHERE k = 9", 7),
        ("DELETE WHERE k = 2", 1),
        ("UPDATE v = v + 1 WHERE 1", 2),
        ("MATERIALIZE COLUMN v", 1),
    ],
)
def test_an_added_column_follows_its_default_until_a_mutation_writes_it(cluster, mutation, value):
    script = f"""
        CREATE TABLE t (k UInt8, z UInt8) ENGINE = ReplicatedMergeTree ORDER BY k;
        INSERT INTO t VALUES (1, 1), (2, 2);
        ALTER TABLE t ADD COLUMN v UInt8 DEFAULT z; ALTER TABLE t {mutation} SETTINGS mutations_sync = 2;
        ALTER TABLE t MODIFY COLUMN v DEFAULT 7; SELECT v FROM t WHERE k = 1"""
    assert cluster.sql(script) == [(value,)]


def test_an_omitted_nested_column_gets_the_lengths_of_its_sibling(cluster):
    cluster.sql("CREATE TABLE t (k UInt8, n Nested(x UInt8, y String, z Nullable(Date), a Array(UInt8))) ORDER BY k")
    cluster.sql("INSERT INTO t (k, n.y) VALUES (1, ['a', 'b']), (2, []); INSERT INTO t (k, n.x) SELECT 3, [5]")
    assert cluster.sql("SELECT toString((n.x, n.y, n.z, n.a)) FROM t ORDER BY k") == [
        ("([0,0],['a','b'],[NULL,NULL],[[],[]])",),
        ("([],[],[],[])",),
        ("([5],[''],[NULL],[[]])",),
    ]


@pytest.mark.parametrize("rows", ["VALUES (rand64(), {})", "SELECT rand64(), {}"])
def test_only_random_values_are_exempt_from_the_range_check(cluster, rows):
    cluster.sql(f"CREATE TABLE t (r UInt8, n UInt8) ORDER BY n; INSERT INTO t {rows.format(1)}")
    with pytest.raises(ValueIsOutOfRangeOfDataType, match="'n'"):
        cluster.sql(f"INSERT INTO t {rows.format(300)}")
    assert cluster.sql("SELECT n FROM t") == [(1,)]


def test_rows_of_only_empty_tuples_are_returned(cluster):
    cluster.sql("CREATE TABLE t (a Tuple()) ORDER BY tuple(); INSERT INTO t VALUES (()), (())")
    assert cluster.sql("SELECT toString(a) FROM t") == [("()",)] * 2
