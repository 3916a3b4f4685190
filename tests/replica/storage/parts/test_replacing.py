"""The fast paths of a merge leave the rows that a temporary table of the SQL engine leaves."""

import random

import pyarrow as pa
import pytest

from replica.api.commands import ColumnDefinition, CreateTable, Engine, MergingMode
from replica.api.errors import ClickHouseError
from replica.definition.expression.key import sort_block
from replica.definition.metadata.table_structure import TableStructure
from replica.schema import conform
from replica.storage.parts import engine_merge
from replica.storage.parts.replacing import latest_rows

VALUES = {
    "UInt64": [0, 1, 2**64 - 1],
    "Int8": [-128, 0, 1],
    "Int128": ["-1", "0", str(2**100)],
    "Bool": [True, False],
    "Decimal(9, 2)": ["-1.5", "0", "0.01"],
    "Enum8('z' = -1, 'a' = 5)": ["z", "a"],
    "Date": ["1970-01-01", "2149-01-01"],
    "Date32": ["1900-01-01", "2024-01-01"],
    "DateTime": [0, 2**32 - 1],
    "DateTime64(3)": ["1960-01-01 00:00:00.5", "2024-01-01 00:00:00.001", "2024-01-01 00:00:00.002"],
    "String": [b"", b"a", b"a\0", b"\xff"],
    "LowCardinality(String)": ["b", "", "a"],
    "FixedString(2)": [b"a\0", b"\xff\0", b"ab"],
    "UUID": ["10000000-0000-0000-0000-000000000000", "00000000-0000-0000-0000-000000000001"],
    "IPv4": ["1.0.0.2", "200.0.0.1"],
    "IPv6": ["::1", "ff00::"],
    "Float64": [0.0, -0.0, 1.0],
    "Nullable(UInt8)": [None, 0, 1],
    "Array(UInt8)": [[], [1], [1, 0]],
}
KEYS = list(VALUES)[:-3]


def structure_of(key, version="UInt64", order_by="(k, j)", arguments=("v", "d"), mode=MergingMode.REPLACING):
    types = {"k": key, "j": "Int8", "v": version, "d": "UInt8", "n": "UInt32"}
    table = CreateTable(
        "default",
        "t",
        tuple(ColumnDefinition(*each) for each in types.items()),
        "",
        "",
        engine=Engine.MERGE_TREE,
        order_by=order_by,
        settings={"allow_nullable_key": "1", "allow_experimental_reverse_key": "1"},
        merging_mode=mode,
        merging_columns=arguments,
    )
    return TableStructure.from_definition(table)


def random_rows(structure, deleted=(0, 1), count=40):
    rng, schema = random.Random(0), structure.schema
    columns = {name: rng.choices(VALUES[schema.column(name).type.text], k=count) for name in "kjv"}
    columns = {n: pa.array(v, pa.uint64() if 2**64 - 1 in v else None) for n, v in columns.items()}
    return conform(pa.table({**columns, "d": rng.choices(deleted, k=count), "n": range(count)}), schema)


def outcome(structure, rows):
    try:
        return engine_merge.inserted_rows(structure, rows, 1)
    except ClickHouseError as error:
        return error.code, error.message


def is_merged_alike(structure, rows):
    """Return whether the rows were merged without the engine."""
    found = outcome(structure, rows)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine_merge, "latest_rows", lambda *_: None)
        patch.setattr(engine_merge, "inline_rows", lambda *_: "")
        assert found == outcome(structure, rows)
    return latest_rows(structure, rows) is not None


@pytest.mark.parametrize("key", VALUES)
def test_keys(key):
    structure = structure_of(key)
    assert is_merged_alike(structure, random_rows(structure)) == (key in KEYS)


@pytest.mark.parametrize("version", ["Int8", "Int128", "Date", "DateTime", "DateTime64(3)"])
def test_versions(version):
    structure = structure_of("String", version)
    assert is_merged_alike(structure, random_rows(structure))


@pytest.mark.parametrize("arguments", [(), ("v",)])
@pytest.mark.parametrize("count", [1, 40, 20_000])
def test_the_last_of_equal_versions_wins(arguments, count):
    structure = structure_of("String", arguments=arguments)
    assert is_merged_alike(structure, random_rows(structure, count=count))


@pytest.mark.parametrize(("order_by", "is_fast"), [("(j % 2, cityHash64(k))", True), ("(k DESC, j)", False)])
def test_key_expressions(order_by, is_fast):
    structure = structure_of("String", order_by=order_by)
    assert is_merged_alike(structure, random_rows(structure)) == is_fast


def test_the_engine_refuses_an_invalid_is_deleted():
    structure = structure_of("String")
    rows = random_rows(structure, deleted=(0, 2))
    assert not is_merged_alike(structure, rows)
    assert "is_deleted" in outcome(structure, rows)[1]


@pytest.mark.parametrize(
    ("mode", "arguments", "key", "cleanup"),
    [
        (MergingMode.REPLACING, (), "String", False),
        (MergingMode.REPLACING, ("v", "d"), "String", False),
        (MergingMode.REPLACING, ("v", "d"), "String", True),
        (MergingMode.REPLACING, ("v",), "Float64", False),
        (MergingMode.COLLAPSING, ("j",), "String", False),
        (MergingMode.VERSIONED_COLLAPSING, ("j", "v"), "String", False),
    ],
)
def test_a_merge_keeps_the_rows_that_the_engine_keeps_of_whole_parts(mode, arguments, key, cleanup, monkeypatch):
    structure = structure_of(key, order_by="(k, n % 7)", arguments=arguments, mode=mode)
    rows = random_rows(structure, count=90)
    signs = pa.array(random.Random(1).choices([-1, 1], k=90), pa.int8())
    rows = rows.set_column(1, rows.field("j"), signs)
    parts = [(level, sort_block(rows.slice(30 * level, 30), structure.sorting_key)) for level in (1, 0, 2)]
    found = engine_merge.combined_rows(structure, parts, cleanup=cleanup)
    monkeypatch.setattr(engine_merge, "_CHOOSING", ())
    assert found == engine_merge.combined_rows(structure, parts, cleanup=cleanup)
    assert 0 < len(found) < len(rows)
