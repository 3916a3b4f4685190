"""The one-query parser gives the rows of an INSERT into a temporary table, or leaves the data to it."""

import io
import random

import pytest

from clickhouse_sim.formats.small_data import MAX_BYTES, single_chunk
from clickhouse_sim.formats.staging import Staging
from clickhouse_sim.sql.session.context import Context, network_profile
from clickhouse_sim.sql.statements.insert.insert import parse_insert
from replica.api.commands import ColumnDefinition
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.syntax import parse
from replica.schema import TableSchema

COLUMNS = {
    "k": ("UInt8", "number"),
    "it's": ("String", "['', 'a,b', '\\n\\nSELECT 1', '\\\\N'][number % 4 + 1]"),
    "n": ("Nullable(Int16)", "nullIf(number % 3, 1)"),
    "t": ("DateTime", "number * 1000"),
    "d": ("Decimal(9, 2)", "number / 4"),
    "m": ("Map(LowCardinality(String), Array(Date))", "map('a', [toDate(number)])"),
}
FORMATS = ["Native", "RowBinary", "RowBinaryWithNamesAndTypes", "CSV", "TSVWithNames", "JSONEachRow"]


def schema_of(*columns):
    return TableSchema.from_definitions(ColumnDefinition(*each) for each in columns)


SCHEMA = schema_of(*((name, text) for name, (text, _) in COLUMNS.items()))
SHORT = schema_of(("k", "UInt8"), ("t", "DateTime"))


def body(format):
    columns = ", ".join(f"CAST({value} AS {text}) AS `{name}`" for name, (text, value) in COLUMNS.items())
    with connect() as connection:
        return connection.query(f"SELECT {columns} FROM numbers(5)", format).data


def staged(data, format, schema, settings):
    with connect() as connection:
        connection.set(settings)
        staging = Staging(connection)
        staging.load([data], format, schema)
        (chunk,) = staging.chunks(schema)
    return chunk


def is_parsed_alike(data, format, schema, settings):
    """Return whether the fast path took the data."""
    rows = single_chunk(data, format, schema, settings)
    if rows:
        assert rows.combine_chunks().to_batches() == [staged(data, format, schema, settings)], data
    return bool(rows)


@pytest.mark.slow
@pytest.mark.parametrize("format", FORMATS)
def test_valid_and_damaged_data(format):
    data, rng = body(format), random.Random(format)
    assert is_parsed_alike(data, format, SCHEMA, {})
    for _ in range(10):
        at = rng.randrange(len(data))
        for damaged in (data[:at], data[:at] + bytes([rng.choice(b'\0\1\n\t,"1-')]) + data[at + 1 :]):
            is_parsed_alike(damaged, format, SCHEMA, {})


@pytest.mark.parametrize(
    ("format", "data", "settings"),
    [
        ("CSV", b"\xef\xbb\xbfk,t\r\n300,\r\n", {}),
        ("CSV", b"1;2020-01-01 00:00:00", {"format_csv_delimiter": ";", "session_timezone": "Asia/Tokyo"}),
        ("CSV", b"1,\n2,\n3,", {"limit": "1", "offset": "1", "max_result_rows": "1", "extremes": "1"}),
        ("TSV", b"1\t2020-01-01\nx\t2020-01-02\n3\t2020-01-03", {"input_format_allow_errors_num": "1"}),
        ("CSVWithNames", b"t,other\n2020-01-01,6", {}),
        ("JSONEachRow", b'[{"k": null}, {"t": "2020-01-01T00:00:00Z", "other": 1}]', {}),
    ],
)
def test_settings_and_omitted_values(format, data, settings):
    assert is_parsed_alike(data, format, SHORT, settings)


@pytest.mark.parametrize(
    ("data", "schema", "settings"),
    [
        (b'{"k": "x"}', SHORT, {}),
        (b"{}" * MAX_BYTES, SHORT, {}),
        (b"{}{}", SHORT, {"max_insert_block_size": "1"}),
        (b"{}", schema_of(("k", "UInt8", "unlisted + 1")), {}),
        (b"{}", schema_of(("k", "UInt8", "dictGet('default.d', 'v', 1)")), {}),
        (b'{"n.a": [1], "n.b": []}', schema_of(("n.a", "Array(UInt8)"), ("n.b", "Array(UInt8)")), {}),
    ],
    ids=["invalid", "large", "chunked", "other column", "lookup", "nested"],
)
def test_other_data_is_left_to_an_insert(data, schema, settings):
    assert single_chunk(data, "JSONEachRow", schema, settings) is None


WITH_DEFAULTS = schema_of(
    ("k", "UInt8", "7"),
    ("n", "Nullable(UInt16)", "k + 1"),
    ("t", "DateTime", "toDateTime('2020-01-01 00:00:00') + ifNull(n, 0)"),
    ("s", "LowCardinality(String)", "toString(t)"),
    ("e", "Enum8('a' = 1, 'b' = 2)"),
)


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"session_timezone": "Asia/Tokyo"},
        {"input_format_null_as_default": "0"},
        {"input_format_defaults_for_omitted_fields": "0"},
        {"compatibility": "22.3"},
    ],
)
@pytest.mark.parametrize(
    ("format", "data"),
    [
        ("JSONEachRow", b'{"e": "b"} {"k": 1, "n": null, "e": 1} {"n": 5, "s": "x", "e": 1} {"t": 9, "e": 1}'),
        ("JSONEachRow", b'{} {"k": null, "s": null, "e": null}'),
        ("CSV", b",,,,\n1,\\N,,x,b\n"),
        ("TSVWithNames", b"n\te\n3\tb\n"),
        ("RowBinary", b"\1\1\0\0\0\0\0\2"),
        ("Native", b"\2\1\1k\5UInt8\3\1e\4Int8\1"),
    ],
)
def test_defaults(format, data, settings):
    assert is_parsed_alike(data, format, WITH_DEFAULTS, settings) or settings


def test_a_default_is_computed_again_for_each_insert():
    schema = schema_of(("r", "UInt64", "rand64()"))
    values = [single_chunk(b"{}{}", "JSONEachRow", schema, {})["r"].to_pylist() for _ in range(2)]
    assert len({*values[0], *values[1]}) == 4


def test_several_native_blocks_are_left_to_an_insert():
    assert single_chunk(body("Native") * 2, "Native", SCHEMA, {}) is None


@pytest.mark.parametrize("version", ["current", "24.8"])
def test_a_request_with_default_settings_needs_no_temporary_table(version, monkeypatch):
    monkeypatch.delattr(Staging, "load")
    statement = parse_insert(parse("INSERT INTO t FORMAT CSV"), Context(profile=network_profile(version)))
    (block,) = statement.blocks(SHORT, io.BytesIO(b"1,\n2,\n"))
    assert block["k"].to_pylist() == [1, 2]
