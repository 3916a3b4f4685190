"""Parts that keep an old column type. conformance/clickhouse_26/test_column_types.py has the real cases."""

from dataclasses import replace

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.parts.column_types import always_casts
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from tests.support.inspected import Tree, mutate

KIND = "column-not-converted"
MODIFY = "(MODIFY COLUMN `s` UInt64)"


def retyped(stored=("String", "UInt64"), columns="s"):
    tree = Tree(age=10)
    for root in ("", "replicas/r1/", "replicas/r2/"):
        tree.put(f"{root}columns", "".join(f"`{column}` UInt64\tDEFAULT\t1\n" for column in columns))
    for replica in ("r1", "r2"):
        for column in columns:
            for name in stored:
                tree.report(replica, "parts_columns", column=column, type=name)
    return tree


def severities(snapshot):
    return [found.severity for found in Diagnosis(snapshot).root_causes() if found.kind == KIND]


def test_one_finding_for_each_column_also_from_a_file(tmp_path):
    save(retyped(columns="sz").snapshot(), tmp_path / "file")
    first, second = Diagnosis(load(tmp_path / "file")).root_causes()
    assert (first.severity, first.kind, first.steps, len(first.also)) == ("warning", KIND, (), 1)
    assert "SELECT count() FROM db.t WHERE NOT ignore(z)" in second.remedy
    assert [(each.steps[0].value, each.risk) for each in first.alternatives] == [
        ("ALTER TABLE db.t MODIFY COLUMN s String", ""),
        ("ALTER TABLE db.t UPDATE s = s WHERE 1", ""),
    ]


def test_the_old_type_is_not_guessed_among_several():
    (found,) = Diagnosis(retyped(("String", "Float64")).snapshot()).root_causes()
    assert "MODIFY COLUMN s <old type>" in found.remedy


@pytest.mark.parametrize(
    ("commands", "is_done", "expected"),
    [
        (MODIFY, False, []),
        ("(RENAME COLUMN z TO s)", False, []),
        ("(MODIFY COLUMN `s2` UInt64)", False, ["warning"]),
        ("DELETE WHERE s = 1", False, ["warning"]),
        (MODIFY, True, ["unknown"]),
        ("(MODIFY COLUMN `s` String)", True, ["warning"]),
    ],
)
def test_only_a_mutation_of_the_column_excuses_it(commands, is_done, expected):
    tree = retyped().mutation(commands=commands)
    for replica in ("r1", "r2"):
        tree.report(replica, "mutations", mutation_id="0000000000", is_done=is_done)
    assert severities(tree.snapshot()) == expected


def test_an_alter_during_the_read_is_no_alarm_and_no_all_clear():
    assert severities(retyped().put("columns", "`s` UUID\n").snapshot()) == []

    snapshot = retyped().snapshot()
    snapshot.changed = [f"/tables/01/t/replicas/{replica}/columns" for replica in ("r1", "r2")]
    assert [found.kind for found in Diagnosis(snapshot).root_causes()] == ["table-busy"]


def test_a_mutation_that_starts_during_the_read_hides_nothing():
    tree = retyped()
    for replica in ("r1", "r2"):
        tree.report(replica, "mutations", mutation_id="0000000000", is_done=0)
    assert severities(tree.snapshot()) == ["warning"]


def test_a_table_whose_types_were_left_out_is_unknown():
    tree = Tree().report("r1", "parts", name="all_0_0_0", active=1, rows=1)
    assert tree.check() == []  # the release has no system.parts_columns
    tree.servers["r1"]["parts_columns"] = []
    (found,) = tree.check()
    assert (found.severity, found.kind) == ("unknown", "table-too-large")
    assert "chsim check db.t" in found.remedy


@pytest.mark.parametrize(("too_large", "expected"), [(["t"], ["unknown"]), (["other"], []), ([], [])])
def test_a_table_that_was_emptied_between_two_queries_is_not_too_large(too_large, expected):
    tree = Tree().report("r1", "parts", name="all_0_0_0", active=1, rows=1)
    tree.servers["r1"]["parts_columns"] = []
    snapshot = tree.snapshot()
    snapshot.servers = [replace(server, too_large=too_large) for server in snapshot.servers]
    assert [found.severity for found in Diagnosis(snapshot).findings()] == expected


def test_an_entry_that_still_fails_is_reported_once():
    tree, exception = retyped(), "Cannot convert column `s` from String to UInt64"
    for replica in ("r1", "r2"):
        tree.queue(replica, mutate("all_0_0_0", "all_0_0_0_5"), last_exception=exception, num_tries=20)
    assert [found.kind for found in Diagnosis(tree.snapshot()).root_causes()] == ["mutation-killed"]


@pytest.mark.parametrize(
    ("stored", "declared", "expected"),
    [
        ("String", "UInt64", False),
        ("UInt64", "String", True),
        ("UInt8", "UInt64", True),
        ("Float64", "Int64", False),
        ("String", "Nullable(String)", True),
        ("Nullable(String)", "String", False),
        ("String", "LowCardinality(Nullable(String))", True),
        ("LowCardinality(String)", "UUID", False),
        ("FixedString(4)", "FixedString(2)", False),
        ("Enum8('a' = 1)", "Enum8('a, (' = 1, 'b' = 2)", True),
        ("Enum8('a' = 1, 'b' = 2)", "Enum8('a' = 1)", False),
        ("Int8", "Enum8('a' = 1)", False),
        ("DateTime", "DateTime('UTC')", True),
        ("Decimal(12, 2)", "Decimal(10, 2)", True),
        ("Decimal(12, 2)", "Decimal(9, 2)", False),
        ("Map(String, String)", "Map(String, UInt8)", False),
        ("Tuple(a UInt8)", "Tuple(b String, a UInt8)", True),
        ("Tuple(a String)", "Tuple(b String, a UInt8)", False),
        ("Array(Tuple(a UInt8))", "Nested(a UInt8)", True),
        ("Variant(String, UInt8)", "Variant(String)", False),
        ("JSON", "JSON(a UInt32)", True),
        ("String", "JSON", False),
        ("String", "Nullable(", False),
    ],
)
def test_casts(stored, declared, expected):
    assert always_casts(stored, declared) is expected
