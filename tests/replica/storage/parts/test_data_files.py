"""A wide part has a file for each column, and the header of a compact part with the same rows."""

from dataclasses import replace

import pyarrow as pa
import pytest

from replica.api.errors import ChecksumDoesntMatch, CorruptedData
from replica.definition.metadata.settings import MergeTreeSettings
from replica.schema import Column, TableSchema, parse_type
from replica.storage.parts.data_files import DataFiles
from replica.storage.parts.part_codec import ParquetCodec
from replica.storage.parts.part_files import build_part, in_part_order, read_batches, read_part, verified_part
from replica.storage.runtime.environment import PartFiles

CODEC = ParquetCodec()
NAMES = ["a", "A", "../" + "long" * 100, *(f"c{number}" for number in range(8))]
SCHEMA = TableSchema(tuple(Column(name, parse_type("Int64")) for name in NAMES))
ROWS = pa.table([range(start, start + 10) for start in range(len(NAMES))], schema=SCHEMA.arrow_schema)
WIDE = build_part(ROWS, SCHEMA, CODEC, settings=MergeTreeSettings(min_bytes_for_wide_part=0))
FILES = dict(WIDE.files.files)


@pytest.mark.parametrize(("min_bytes", "min_rows", "files"), [(880, 10, 14), (881, 10, 4), (880, 11, 4)])
def test_the_settings_choose_the_layout_and_not_the_header(min_bytes, min_rows, files):
    settings = MergeTreeSettings(min_bytes_for_wide_part=min_bytes, min_rows_for_wide_part=min_rows)
    image = build_part(ROWS, SCHEMA, CODEC, settings=settings)
    assert (len(image.files.files), image.header) == (files, WIDE.header)
    assert read_part(image.files, CODEC) == ROWS


def test_a_wide_part_has_version_2_and_numbered_files():
    assert FILES["checksums.txt"].startswith(b"part checksums format version: 2\n")
    assert list(FILES)[9:12] == ["column9.parquet", "column10.parquet", "columns.txt"]
    assert in_part_order(dict(sorted(FILES.items()))) == WIDE.files


@pytest.mark.parametrize("name", ["column0.parquet", "column10.parquet", "columns.txt", "count.txt", "checksums.txt"])
def test_any_changed_or_missing_file_is_detected(name):
    changed = {**FILES, name: FILES[name][:-1] + b"7"}
    missing = {other: content for other, content in FILES.items() if other != name}
    for files in (changed, missing):
        with pytest.raises((ChecksumDoesntMatch, CorruptedData)):
            verified_part(in_part_order(files), CODEC)


def test_a_read_verifies_the_files_of_its_columns():
    part = PartFiles(tuple({**FILES, "column1.parquet": FILES["column0.parquet"]}.items()))
    assert pa.concat_tables(read_batches(part, CODEC, ["c0", "a"], 4)) == ROWS.select(["c0", "a"])
    with pytest.raises(ChecksumDoesntMatch, match=r"column1\.parquet"):
        next(read_batches(part, CODEC, ["A"], 4))


def in_two_batches(rows, first):
    return DataFiles.of_batches([rows[:first], rows[first:]], rows.schema, CODEC, is_wide=True)


@pytest.mark.parametrize("max_rows", [1, 4, 100])
def test_files_with_different_row_groups_are_read_in_step(max_rows):
    one, other = in_two_batches(ROWS, 3), in_two_batches(ROWS, 7)
    data = replace(one, contents=(one.contents[0], *other.contents[1:]))
    assert pa.concat_tables(data.batches(NAMES, max_rows)) == ROWS == data.rows()


def test_files_of_different_lengths_are_refused():
    short, full = in_two_batches(ROWS[:7], 3), in_two_batches(ROWS, 7)
    data = replace(full, contents=(short.contents[0], *full.contents[1:]))
    for read in (data.rows, lambda: list(data.batches(NAMES, 4))):
        with pytest.raises(CorruptedData, match="rows"):
            read()
