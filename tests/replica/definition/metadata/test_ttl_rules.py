"""The times at which TTL rules expire rows."""

from datetime import datetime

import pyarrow as pa
import pytest

from replica.definition.metadata.ttl import ttl_rules
from replica.schema import Column, TableSchema, conform, parse_type

START = "2024-01-01 00:00:00"


def times(ttl, column_type, values, column_ttl=""):
    column = Column("t", parse_type(column_type))
    rows = conform(pa.table({"t": values}), TableSchema((column,)))
    (rule,) = ttl_rules(ttl, TableSchema((column, Column("v", parse_type("UInt8"), ttl=column_ttl))))
    return rule.times(rows).tolist()


def seconds(text):
    return int(datetime.fromisoformat(f"{text}T00:00Z" if len(text) == 10 else text).timestamp())


@pytest.mark.parametrize(
    ("column_type", "value", "ttl", "expected"),
    [
        ("DateTime", START, "t + INTERVAL 100 YEAR", "2124-01-01"),
        ("DateTime", START, "t + 4000000000", "2150-10-03T07:06:40Z"),
        ("DateTime('Asia/Tokyo')", START, "t + INTERVAL 1201 MONTH", "2124-02-01T00:00+09:00"),
        ("Date", "2024-01-01", "t + INTERVAL 200 YEAR", "2224-01-01"),
        ("LowCardinality(Date)", "2024-01-01", "t + 60000", "2188-04-10"),
        ("Nullable(DateTime)", START, "ifNull(t, toDateTime(0)) + INTERVAL 100 YEAR", "2124-01-01"),
        ("SimpleAggregateFunction(max, DateTime)", START, "t + INTERVAL 100 YEAR", "2124-01-01"),
        ("Array(DateTime)", f"['{START}']", "t[1] + INTERVAL 100 YEAR", "2124-01-01"),
        ("Tuple(at DateTime, n UInt8)", f"('{START}',1)", "t.at + INTERVAL 100 YEAR", "2124-01-01"),
        ("Map(String, Date)", "{'a':'2024-01-01'}", "t['a'] + INTERVAL 200 YEAR", "2224-01-01"),
    ],
)
def test_a_distant_time_does_not_wrap_around(column_type, value, ttl, expected):
    assert times(ttl, column_type, [value]) == [seconds(expected)]
    assert times("", column_type, [value], ttl) == [seconds(expected)]


def test_a_function_that_refuses_wide_types_gets_the_declared_ones():
    assert times("tumbleStart(t, INTERVAL 1 DAY) + INTERVAL 1 YEAR", "DateTime", [START]) == [seconds("2025-01-01")]


def test_the_condition_reads_the_declared_types():
    ttl = "t + INTERVAL 100 YEAR WHERE toTypeName(t) = 'DateTime' AND toDayOfMonth(t) = 2"
    assert times(ttl, "DateTime", [START, "2024-01-02 00:00:00"]) == [0, seconds("2124-01-02")]
    assert times(ttl, "DateTime", [START]) == [0]
