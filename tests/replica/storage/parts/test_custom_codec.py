"""A codec without the batch methods still works for large parts."""

from types import SimpleNamespace

import pyarrow as pa

from replica.schema import Column, TableSchema, parse_type
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import build_large_part, build_part, verified_part


def test_a_large_part_gets_the_same_header():
    full = ArrowCodec()
    custom = SimpleNamespace(file_name=full.file_name, encode=full.encode, decode=full.decode)
    schema = TableSchema((Column("n", parse_type("Int64")),))
    rows = pa.table([pa.arange(0, 300_000)], schema=schema.arrow_schema)
    part = build_large_part([rows[:1000], rows[1000:]], len(rows), schema, custom)
    assert verified_part(part.files, custom).header == build_part(rows, schema, full).header
