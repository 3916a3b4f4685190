"""A damaged CSV, TSV or JSON file gives rows or a ClickHouse error, the same however it is cut into blocks."""

from __future__ import annotations

import io
from itertools import chain, repeat

import pyarrow as pa
import pytest

from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.files import file_batches, read_blocks
from clickhouse_sim.formats.reading import Reading
from replica.api.commands import ColumnDefinition
from replica.api.errors import CannotParseText, ClickHouseError
from replica.schema import TableSchema
from tests.support.fuzzing import mutations

TYPES = {
    "id": "UInt8",
    "name": "Nullable(String)",
    "at": "DateTime64(3)",
    "day": "Date",
    "price": "Decimal(9, 2)",
    "ok": "Bool",
    "tags": "Array(Int16)",
    "pair": "Tuple(a Int8, b String)",
}
SCHEMA = TableSchema.from_definitions([ColumnDefinition(*each) for each in TYPES.items()])
CORPUS = {
    "csv": [
        b"id,name,at,day,price,ok,tags,pair\n"
        b'1,"a ""b""",2024-01-02 03:04:05.678,2024-01-02,1.50,true,"[1,2]","(1,\'x\')"\n2,\\N,,,,,,\n',
        b'Title\r\nID;name;other\r\n1;x;y\r\n\r\n2;"two\nlines";\r\n',
    ],
    "tsv": [b"id\tname\tday\ttags\n1\ta\\tb\t2024-01-02\t[1]\n2\t\\N\t\t[]\n"],
    "jsonl": [
        b'{"id":1,"name":"a\\u00e9","at":"2024-01-02T03:04:05Z","price":1.5,"ok":true,"tags":[1]}\n{"id":2}\n',
        b'[{"id":1,"other":{"id":[2]},"pair":{"a":1,"b":"x","c":0}},\n {"ID":2,"day":"2024-01-02","at":1700000000}]',
    ],
}
TOKENS = [
    *(bytes([each]) for each in b"\"',;:\t\r\n\\{}[]() -.e\0\xff"),
    *(b"null", b"nan", b"\\N", b"1e999", b"9" * 40, b"\\ud800", b"\\x", b"\xef\xbb\xbf", b"\xff\xfe", b"\x1f\x8b"),
]


def inputs(seed, count):
    streams = (zip(repeat(name), mutations(corpus, TOKENS, seed, count)) for name, corpus in CORPUS.items())
    return chain.from_iterable(zip(*streams, strict=True))


def split(case) -> bool:
    """Run the code that finds records and cells. It needs no engine, so it can take many more inputs."""
    format, data = case
    target = Target(SCHEMA, lambda _: None, lambda _: None)
    try:
        for batch in file_batches(io.BytesIO(data), format, target, Reading(1000, null_texts=["x"])):
            for at in range(len(batch.rows)):
                assert all(name in SCHEMA for name, _, _ in batch.slice(at, at + 1).cells())
    except ClickHouseError:
        return False
    return True


def rows_of(path, block_rows):
    try:
        blocks = list(read_blocks(path, SCHEMA, Reading(block_rows), warn=lambda _: None))
    except ClickHouseError as error:
        error.message.encode()
        return None
    return pa.concat_tables(blocks) if blocks else []


def read(case, folder) -> bool:
    format, data = case
    (path := folder / f"rows.{format}").write_bytes(data)
    rows = rows_of(path, 1000)
    assert rows == rows_of(path, 1), case
    return rows is not None


@pytest.mark.slow
def test_splitting_damaged_files():
    assert set(map(split, inputs(0, 1000))) == {True, False}


@pytest.mark.slow
def test_reading_damaged_files(tmp_path):
    assert {read(each, tmp_path) for each in inputs(0, 6)} == {True, False}


@pytest.mark.parametrize("row", ['{"id": 1, "glaze": "blue",}', '{"id": 1, "glaze": {"name": nan}}'])
def test_invalid_json_with_an_unknown_key(row, tmp_path):
    (path := tmp_path / "rows.jsonl").write_text(row)
    with pytest.raises(CannotParseText, match="Row 1 is not a JSON object"):
        list(read_blocks(path, SCHEMA, Reading(10), warn=lambda _: None))
