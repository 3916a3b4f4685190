"""The file of `--migration`, the rows of the live writer, and the options that name them."""

import pytest

from clickhouse_sim import testing
from clickhouse_sim.verify.history.live_rows import LiveRows
from clickhouse_sim.verify.injection.live_writer import rows_like
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.statements.definitions import definitions_in


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "give the program and its arguments, or --migration"),
        ({"command": "true", "migration": __file__}, "stands in for the program"),
        ({"command": "true", "live": ["none", "events"]}, "no other client writes"),
        ({"command": "true", "second_copy": "true", "until_idle": 1}, "needs a program that exits"),
        (
            {"command": "true", "schedule": "lost-request@statement:1,second-copy@statement:2", "until_idle": 1},
            "that exits",
        ),
        ({"command": "true", "schedule": "live-insert@insert:1"}, "at a statement"),
    ],
)
def test_options_that_contradict_each_other(options, message):
    with pytest.raises(BadOptions, match=message):
        testing.verify(**options)


def defined(*statements):
    return [definition for each in definitions_in(statements).values() for definition in each]


def test_a_definition_ignores_only_its_zookeeper_path():
    create = "CREATE TABLE d.t (a UInt8, b UInt8) ENGINE = ReplicatedReplacingMergeTree('/{}', 'r', {}) ORDER BY a"
    assert defined(create.format("x", "b")) == defined(create.format("y", "b")) != defined(create.format("x", "a"))


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        ("UInt64", ("7", "8"), {"9", "10"}),
        ("LowCardinality(String)", ("a", "b"), {"a1", "b1"}),
        ("Date", ("2024-01-30", "2024-01-31"), {"2024-02-01", "2024-02-02"}),
        (
            "DateTime64(1)",
            ("2024-01-01 00:00:59.5", "2024-01-02 00:00:00.0"),
            {"2024-01-01 00:01:00.5", "2024-01-02 00:00:01.0"},
        ),
    ],
)
def test_a_live_row_changes_only_the_key_column_with_the_most_values(kind, old, new):
    types = {"tenant": "UInt8", "k": kind, "note": "String"}
    sample = LiveRows("d.t", types, (("1", old[0], "x"), ("1", old[1], "y")))
    rows = rows_like(sample, [("tenant", "k")]).rows
    assert ({row[1] for row in rows}, {row[::2] for row in rows}) == (new, {("1", "x"), ("1", "y")})


def test_a_rare_value_is_among_the_live_rows():
    rows = tuple((str(number), "refund" if number == 40 else "sale") for number in range(100))
    chosen = rows_like(LiveRows("d.t", {"id": "UInt8", "kind": "String"}, rows), []).rows
    assert {kind for _, kind in chosen} == {"refund", "sale"}
