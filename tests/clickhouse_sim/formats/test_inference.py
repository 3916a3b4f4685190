"""The columns that `chsim insert --create` infers, and the values that they then hold."""

import gzip
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from clickhouse_sim.formats.files import Reading, read_blocks
from clickhouse_sim.formats.inference.columns import infer_schema
from replica.api.errors import ClickHouseError


@pytest.fixture
def load(tmp_path):
    """Return a function that gives a file's columns as {name: (type, values)}."""

    def load(data, extension="csv", **options):
        path, reading = tmp_path / f"rows.{extension}", Reading(100_000, **options)
        path.write_bytes(data.encode() if isinstance(data, str) else data)
        schema = infer_schema(path, reading, lambda _: None)
        rows = pa.concat_tables(read_blocks(path, schema, reading, warn=lambda _: None))
        return {column.name: (column.type.text, rows[column.name].to_pylist()) for column in schema.columns}

    return load


@pytest.mark.parametrize(
    "fields",
    [
        "1 007",
        "1 +4930",
        "1 1e5",
        "1 true",
        f"1 {2**64}",
        f"-1 {2**63}",
        f"0.5 {2**53 + 1}",
        "0.1234567890123456789",
        "1.0e999",
        "01/02/2024",
        "2023-02-30",
        "9999-12-31",
        "2024-01-01T00:00:00+02:00",
    ],
)
def test_values_that_another_type_would_change_stay_text(load, fields):
    assert load("\n".join(["a", *fields.split()])) == {"a": ("String", fields.encode().split())}


@pytest.mark.parametrize(
    ("fields", "type_name", "values"),
    [
        (["1", str(2**63)], "UInt64", [1, 2**63]),
        (["1", "2.50", "1e-05"], "Float64", [1, 2.5, 1e-5]),
        (["-1", "", '""', "NA"], "Nullable(Int64)", [-1, None, None, None]),
        (["x", ""], "String", [b"x", b""]),
        (["x", "\\N"], "Nullable(String)", [b"x", None]),
        (["TRUE", '"false"', ""], "Nullable(Bool)", [True, False, None]),
        (["2024-01-02", "1969/12/31"], "Date32", [date(2024, 1, 2), date(1969, 12, 31)]),
        (["2024-01-02T03:04:05.5Z"], "DateTime64(3, 'UTC')", [datetime(2024, 1, 2, 3, 4, 5, 500_000, UTC)]),
    ],
)
def test_csv_types(load, fields, type_name, values):
    text = "k,a\n" + "".join(f"1,{field}\n" for field in fields)
    assert load(text, null_texts=["NA"])["a"] == (type_name, values)


def test_a_warning_names_the_value_that_forced_string(tmp_path):
    path, warnings = tmp_path / "rows.csv", []
    path.write_text("a,b,c\nn/a,1,x\n2,?,y\n")
    infer_schema(path, Reading(10), warnings.append)
    assert warnings == [
        "Column 'a' is a String, to keep 'n/a' unchanged.",
        "Column 'b' is a String, to keep '?' unchanged.",
        "If 'n/a' in column 'a' is a missing value, use --null 'n/a'.",
    ]


@pytest.mark.parametrize(
    ("name", "text", "warning"),
    [
        ("rows.tsv", "a\tb\n\\N\tC:\\temp\n", "Column 'b' has backslashes"),
        ("rows.csv", "a,b\nC:\\temp,2024-01-05T10:00:00-05:00\n", "Column 'b' is a String"),
        ("rows.json", '{"a": {"0": 1, "1": 2}}', "The file is one row"),
    ],
)
def test_a_surprising_reading_gets_a_warning(tmp_path, name, text, warning):
    path, warnings = tmp_path / name, []
    path.write_text(text)
    infer_schema(path, Reading(10), warnings.append)
    assert [found[: len(warning)] for found in warnings] == [warning]


def test_the_last_batch_counts(load):
    type_name, values = load("a,b\n" + f"1,{'x' * 100}\n" * 25_000 + "007,x\n")["a"]
    assert (type_name, values[-1]) == ("String", b"007")


@pytest.mark.parametrize(
    ("data", "extension"),
    [
        ("id;name\r\n1;a,b\r\n;\r\n".encode("utf-16"), "csv"),
        (gzip.compress(b'"id","name"\n"1","a,b"', mtime=0), "csv.gz"),
        ('Report,\n,\nid,name\n1,"a,b"\n', "csv"),
        ('Exported,today\n\nid,name\n1,"a,b"\n', "csv"),
        ("sep=;\nid ;name ;\n1;a,b;\n", "csv"),
        ("id\tname\n1\ta,b\n", "tsv"),
        ('"id"\t"name"\n"1"\t"a,b"\n', "tsv"),
        ('[{"id": 1, "name": "a,b"}]', "json"),
    ],
)
def test_the_table_does_not_depend_on_how_the_file_was_saved(load, data, extension):
    assert load(data, extension) == {"id": ("Int64", [1]), "name": ("String", [b"a,b"])}


def test_data_is_not_taken_for_a_header(load):
    assert load("tags\na|b\nc|d\n") == {"tags": ("String", [b"a|b", b"c|d"])}
    assert list(load("a,b\n\nx,y\nz,w\n")) == ["a", "b"]
    assert list(load(",b\nx,y\nz,1\n")) == ["c1", "b"]


def test_unnamed_columns_are_named_by_position(load):
    assert load(",a\n5,x\n") == {"c1": ("Int64", [5]), "a": ("String", [b"x"])}
    assert load("5;x\n", header=False) == {"c1": ("Int64", [5]), "c2": ("String", [b"x"])}


def test_json_types(load):
    text = '{"s": "12", "a": [], "mixed": 1.50} {"s": "3", "a": [1, null], "mixed": {"k": 1}, "late": 1e5}'
    assert load(text, "jsonl") == {
        "s": ("String", [b"12", b"3"]),
        "a": ("Array(Nullable(Int64))", [[], [1, None]]),
        "mixed": ("String", [b"1.50", b'{"k": 1}']),
        "late": ("Nullable(Float64)", [None, 1e5]),
    }


def test_parquet_is_nullable_only_where_it_has_nulls(load):
    expected = {
        "s": ("String", [b"1", b"2"]),
        "d": ("Nullable(Decimal(3, 2))", [Decimal("1.25"), None]),
        "t": ("Tuple(`a b` Array(Nullable(Int64)))", [{"a b": [1]}, {"a b": [None]}]),
    }
    file = pa.BufferOutputStream()
    pq.write_table(pa.table({name: values for name, (_, values) in expected.items()}), file)
    assert load(file.getvalue().to_pybytes(), "parquet") == expected


@pytest.mark.parametrize(
    ("data", "extension", "message"),
    [
        ("", "csv", "no rows"),
        ("a,b\n", "csv", "no rows"),
        ("[]", "json", "no rows"),
        ("a,a\n1,2\n", "csv", "'a' twice"),
        ("a,b\n1,2,3\n", "csv", "Row 1 has 3 fields"),
        ("a;b\n1;2;3\n", "csv", "Row 1 has 3 fields"),
        ('{"a": 1}{"a": }', "jsonl", "Row 2 is not a JSON object"),
        ('{"a": 1, "a": 2}', "jsonl", "Row 1 has the key 'a' twice"),
        ("text", "parquet", "corrupted Parquet"),
    ],
)
def test_refused_files(load, data, extension, message):
    with pytest.raises(ClickHouseError, match=message):
        load(data, extension)
