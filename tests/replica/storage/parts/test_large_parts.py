"""Large parts are merged and verified in batches, with the rows and checksums that the whole table gives."""

from __future__ import annotations

from dataclasses import replace

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replica.api.commands import ColumnDefinition
from replica.api.errors import ChecksumDoesntMatch
from replica.definition.expression.key import sort_block
from replica.definition.metadata.settings import MergeTreeSettings
from replica.definition.metadata.table_structure import TableStructure
from replica.schema import Column, TableSchema, parse_type
from replica.schema.types import converted
from replica.storage.parts import merged_part, part_files
from replica.storage.parts.checksums import PartChecksums
from replica.storage.parts.merged_part import MergeTask, NotSorted, merge_batches, merge_rows, merged_image
from replica.storage.parts.part_codec import ArrowCodec, ParquetCodec
from replica.storage.parts.part_files import build_large_part, build_part, read_part, verified_part
from replica.storage.runtime.environment import PartFiles
from tests.support.cluster import definition

BATCH = 8
TASK = MergeTask((), False, (), False, None)
STRUCTURE = TableStructure.from_definition(
    definition(
        columns=(ColumnDefinition("k", "Int64"), ColumnDefinition("f", "Float64"), ColumnDefinition("n", "Int64")),
        order_by="(k, f)",
    )
)
VALUES = {
    "UInt16": [1, 2],
    "Nullable(Int64)": [1, None],
    "Nullable(Bool)": [True, None, False],
    "Nullable(DateTime)": [5, None],
    "Nullable(Decimal(9, 2))": ["1.5", None],
    "Nullable(UUID)": ["00000000-0000-0001-0000-000000000002", None],
    "Int128": [-1, 7],
    "Enum8('a' = 1, 'b' = 5)": ["a", "b"],
    "Nullable(FixedString(2))": ["ab", None],
    "String": ["", "abc"],
    "Nullable(String)": ["x", None, ""],
    "LowCardinality(Nullable(String))": ["x", None, ""],
    "SimpleAggregateFunction(max, Nullable(String))": ["x", None],
    "Array(Array(Nullable(String)))": [[], [["a", None], []]],
    "Array(LowCardinality(String))": [[], ["a", "b"]],
    "Tuple(a String, b Array(UInt8))": [{"a": "x", "b": []}, {"a": "", "b": [1, 2]}],
    "Map(String, Array(UInt8))": pa.array([[], [("a", [1]), ("b", [])]], pa.map_(pa.string(), pa.list_(pa.uint8()))),
    "Variant(Array(UInt8), String)": [{"Array(UInt8)": [1]}, {"String": "x"}, None],
}


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch):
    for module in (part_files, merged_part):
        monkeypatch.setattr(module, "BATCH_ROWS", BATCH)


def cut(rows: pa.Table, size: int) -> list[pa.Table]:
    return [rows.slice(start, size) for start in range(0, len(rows), size)]


def table(keys: list[tuple[int, float]], source: int = 0) -> pa.Table:
    rows = [{"k": k, "f": f, "n": 1000 * source + number} for number, (k, f) in enumerate(keys)]
    return pa.Table.from_pylist(rows, STRUCTURE.schema.arrow_schema)


@pytest.mark.parametrize("codec", [ParquetCodec(), ArrowCodec()], ids=["parquet", "arrow"])
@pytest.mark.parametrize("is_wide", [False, True], ids=["compact", "wide"])
@pytest.mark.parametrize("text", VALUES)
def test_checksums_depend_on_neither_batches_nor_layout(text, codec, is_wide):
    data_type = parse_type(text)
    distinct = converted(pa.array(VALUES[text]), data_type)
    values = distinct.take([0] * BATCH + [row % len(distinct) for row in range(21)])
    schema = TableSchema((Column("c", data_type), Column("c.a", data_type)))  # Parquet also calls a field "c.a"
    rows = pa.table([values, values[::-1]], schema=schema.arrow_schema)
    whole = build_part(rows, schema, codec, settings=MergeTreeSettings(min_bytes_for_wide_part=0))
    batched = build_large_part(cut(rows, 5), len(rows), schema, codec, is_wide=is_wide)
    assert batched.header == whole.header == verified_part(whole.files, codec).header
    assert read_part(batched.files, codec) == rows
    assert pa.concat_tables(part_files.read_batches(batched.files, codec, schema.names, 3)) == rows


def test_rows_that_differ_from_the_column_checksums_are_refused():
    codec = ParquetCodec()
    one, other = (dict(build_part(table([(k, 0)] * 20), STRUCTURE.schema, codec).files.files) for k in (1, 2))
    ours, theirs = (PartChecksums.parse(each["checksums.txt"].decode()) for each in (one, other))
    one["checksums.txt"] = replace(ours, columns=theirs.columns).to_text().encode()
    with pytest.raises(ChecksumDoesntMatch, match=r"k\.bin"):
        verified_part(PartFiles(tuple(one.items())), codec)


KEYS = st.lists(st.tuples(st.integers(0, 6), st.sampled_from([0.0, -0.0, 1.0, float("nan")])), max_size=14)
KEY = STRUCTURE.sorting_key


@settings(max_examples=80, derandomize=True, deadline=None)
@given(
    st.lists(st.tuples(KEYS, st.integers(0, 5)), min_size=1, max_size=4),
    st.integers(1, 6),
    st.sampled_from([KEY, replace(KEY, descending=frozenset({0})), replace(KEY, expressions=())]),
)
def test_a_merge_in_batches_equals_a_stable_sort_or_reports_an_unsorted_source(sources, size, key):
    given_tables = [table(keys, number) for number, (keys, _) in enumerate(sources)]
    tables = [
        rows if way == 5 else sort_block(rows, key) for rows, (_, way) in zip(given_tables, sources, strict=True)
    ]
    merging = merge_batches([cut(rows, size) for rows in tables], tables[0].schema, key, size)
    if all(rows["n"] == sort_block(rows, key)["n"] for rows in tables):
        assert [n for rows in merging for n in rows["n"].to_pylist()] == merge_rows(tables, key)["n"].to_pylist()
    else:
        with pytest.raises(NotSorted):
            list(merging)


@pytest.mark.parametrize("is_sorted", [True, False])
def test_a_merge_decodes_whole_parts_only_if_one_is_not_sorted(is_sorted):
    decoded = []

    class Counting(ParquetCodec):
        def decode(self, data):
            decoded.append(data)
            return super().decode(data)

    codec, schema = Counting(), STRUCTURE.schema
    tables = [table([(k if is_sorted else k % 25, 0) for k in range(40)], source) for source in range(3)]
    image = merged_image(STRUCTURE, codec, TASK, [build_part(rows, schema, codec).files for rows in tables])
    assert verified_part(image.files, codec).header == build_part(merge_rows(tables, KEY), schema, codec).header
    assert len(decoded) == (0 if is_sorted else 3)
