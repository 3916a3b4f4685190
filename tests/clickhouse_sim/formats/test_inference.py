"""The columns that `chsim insert --create` infers, and the values that they then hold."""

import gzip
import json
import random
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from clickhouse_sim.formats.files import read_blocks
from clickhouse_sim.formats.inference import columns as inference
from clickhouse_sim.formats.inference.columns import infer_schema
from clickhouse_sim.formats.reading import AmbiguousText, Reading
from replica.api.errors import ClickHouseError


@pytest.fixture
def warnings():
    return []


@pytest.fixture
def load(tmp_path, warnings):
    """Return a function that gives a file's columns as {name: (type, values)}."""

    def load(data, extension="csv", **options):
        path, reading = tmp_path / f"rows.{extension}", Reading(100_000, **options)
        path.write_bytes(data.encode() if isinstance(data, str) else data)
        schema = infer_schema(path, reading, warnings.append)
        rows = pa.concat_tables(read_blocks(path, schema, reading, warn=warnings.append))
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
        "0.10000000000000004",
        "12345678901234567.0",
        f"{2**60}.0",
        "00.5",
        ". -.",
        "1.0e999",
        "1.0e-999",
        "2024.1-5",
        "2024/2/30",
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
        ([".25", "-.5", "5.", "5.e3"], "Float64", [0.25, -0.5, 5, 5000]),
        (["8.012160594895089", "0.10000000000000001"], "Float64", [8.012160594895089, 0.1]),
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


@pytest.mark.parametrize("separator", "-/._ ")
@pytest.mark.parametrize("extension", ["csv", "jsonl"])
def test_dates_that_start_with_the_year(load, separator, extension):
    row = '{{"d": "{}", "t": "{}"}}\n' if extension == "jsonl" else "{},{}\n"
    text = row.format("2024-1-2", "2024-1-2 3:04") + row.format("2024-11-03", "2024-11-03T13:04:05")
    text = text.replace("-", separator)
    assert load(text if extension == "jsonl" else f"d,t\n{text}", extension) == {
        "d": ("Date", [date(2024, 1, 2), date(2024, 11, 3)]),
        "t": ("DateTime('UTC')", [datetime(2024, 1, 2, 3, 4, 0, 0, UTC), datetime(2024, 11, 3, 13, 4, 5, 0, UTC)]),
    }


@pytest.mark.parametrize("form", ["{!r}", "{:.16g}", "{:.17g}", "{:.18e}"])
def test_printed_doubles_are_numbers(load, form):
    fields = [form.format((-7) ** power / 3) for power in range(-30, 15)]
    assert load("\n".join(["a", *fields])) == {"a": ("Float64", list(map(float, fields)))}


@pytest.mark.parametrize(
    ("delimiter", "price"),
    [(";", "19,99"), (";", "1,250"), (";", "1.200.000"), ("\t", "-1.234,5 €"), (",", '"0,250"'), ("|", "37,5%")],
)
def test_points_stay_text_in_a_file_with_decimal_commas(load, warnings, delimiter, price):
    text = "stock;price\n1.200;none\n3;PRICE\n".replace(";", delimiter).replace("PRICE", price)
    assert load(text)["stock"] == ("String", [b"1.200", b"3"])
    assert any("'stock'" in each and "may separate thousands" in each for each in warnings)


def test_a_decimal_comma_in_a_later_batch_counts(load):
    assert load("a;b\n" + f"1.200;{'x' * 100}\n" * 25_000 + "3;19,99\n")["a"][0] == "String"


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("a,b\n1.200,x\n", 1.2),
        ('a,b,c,d,e\n1.200,"x",1,5,"y"\n', 1.2),
        ("a;b\n1.200;10.100.200.123\n0.125;x\n", 1.2),
        ("a;b\n1.250;19,99\n2.5001;3\n", 1.25),
        ("a;b\n1.200;x\n", b"1.200"),
        ('a,b\n1.200,"1,250"\n', b"1.200"),
        ("a,b\n1.200,x\n950,y\n", b"1.200"),
        ("a\n3.1\n3.10\n", b"3.1"),
        ("a\n3.10\n3.11\n3.9\n", b"3.10"),
        ("a\n19.90\n5\n0.25\n", 19.9),
        ("a\n19.9\n5.0\n0.25\n", 19.9),
    ],
)
def test_numbers_whose_spelling_may_matter_stay_text(load, warnings, text, first):
    assert load(text)["a"][1][0] == first
    assert any("'a'" in each and "--decimal-mark point" in each for each in warnings) == isinstance(first, bytes)
    assert load(text, decimal_mark="point")["a"][1][0] == float(first)


def test_decimal_commas_on_request(load):
    assert load("a;b;c\n1.200;1.234,5;x,1\n950;-0,25;1,5\n", decimal_mark="comma") == {
        "a": ("Int64", [1200, 950]),
        "b": ("Float64", [1234.5, -0.25]),
        "c": ("String", [b"x,1", b"1,5"]),
    }


def test_each_cause_gets_one_note(load, warnings):
    load(f"a;b;c;d;e;f;g;h;i\nn/a;1;x;1,5;2,5;1/2/2024;2 Jan 2024 10:00;{2**64};007\n2;n/a;y;1;1;;;1;1\n")
    assert warnings == [
        "Chose String for columns 'a', 'b', because of 'n/a'. If that is a missing value, use --null 'n/a'.",
        "Chose String for columns 'd', 'e', because of '1,5', '2,5'. If commas separate decimals, use "
        "--decimal-mark comma. Otherwise: Write numbers with a decimal point and no thousands separators.",
        "Chose String for columns 'f', 'g', because of '1/2/2024', '2 Jan 2024 10:00'. Dates must start with the "
        "year, because other forms can be ambiguous. Write them as YYYY-MM-DD.",
        f"Chose String for column 'h', because of '{2**64}'. A Float64 would lose digits. For a Decimal or Int128, "
        "first create the table with chsim sql.",
        "Chose String for column 'i', because of '007'. No other inferred type fits every value. To choose one, "
        "first create the table with chsim sql.",
    ]


@pytest.mark.parametrize(
    ("extension", "text", "advice"),
    [
        ("csv", "id,score\n1,64\n2,#NULL!\n", "use --null '#NULL!'"),
        ("csv", "id,score\n" + "1,.\n" * 50 + "2,64\n", "use --null '.'"),
        ("csv", "a,b\nC:\\temp,2024-01-05T10:00:00-05:00\n", "No other inferred type"),
        ("json", '[{"code": "533"}]', "remove the quotes"),
    ],
)
def test_a_note_names_the_cause(load, warnings, extension, text, advice):
    load(text, extension)
    [note] = warnings
    assert advice in note


OPTIONS = {
    "--no-header": {"header": False},
    **{f"--header-line {line}": {"header_line": line} for line in (1, 2, 3, 4)},
    **{f"--delimiter '{each}'": {"delimiter": each} for each in ",;"},
    "--escapes": {"escapes": True},
    "--no-escapes": {"escapes": False},
    "--input-format csv": {"format": "csv"},
}


@pytest.mark.parametrize(
    ("extension", "text", "first_rows"),
    [
        (
            "csv",
            "1,Ann\n2,Bob\n",
            {"--no-header": {"c1": 1, "c2": b"Ann"}, "--header-line 1": {"1": 2, "Ann": b"Bob"}},
        ),
        ("csv", "Ann,1/2/2024\nBob,3/4/2024\n", {"--no-header": {"c1": b"Ann", "c2": b"1/2/2024"}}),
        ("csv", "Ann,2021,2022\nBob,2023,2024\n", {"--no-header": {"c1": b"Ann", "c2": 2021, "c3": 2022}}),
        (
            "csv",
            "Staff, London\nname,age\nAnn,30\n",
            {
                "--header-line 2": {"name": b"Ann", "age": 30},
                "--header-line 1": {"Staff": b"name", "London": b"age"},
            },
        ),
        ("csv", "\nStaff, London\n\nname,town\nAnn,Oslo\n", {"--header-line 4": {"name": b"Ann", "town": b"Oslo"}}),
        ("csv", "A, B, C\nD, E, F\na,b,c\nx,y,1\n", {"--header-line 3": {"a": b"x", "b": b"y", "c": 1}}),
        ("csv", "id,n\n1,x\n\nid,n\n2,y\n", {"--header-line 1": {"id": b"1", "n": b"x"}}),
        ("csv", "Report,today,\na,b,c\nx,y,z\n", {"--header-line 1": {"Report": b"a", "today": b"b", "c3": b"c"}}),
        ("csv", "tags\na|b\nc|d\n", {"--header-line 1": {"tags": b"a|b"}, "--header-line 2": {"a": b"c", "b": b"d"}}),
        ("tsv", "p\nC:\\new\n", {"--no-escapes": {"p": b"C:\\new"}, "--escapes": {"p": b"C:\new"}}),
        ("tsv", 'p\n"a\nb"\n', {"--input-format csv": {"p": b"a\nb"}}),
        ("tsv", "p\tn\nC:\\\t1\n", {"--no-escapes": {"p": b"C:\\", "n": 1}}),
        (
            "tsv",
            'n\tp\n1\t"a, b"\n',
            {"--input-format csv": {"n": 1, "p": b"a, b"}, "--no-escapes": {"n": 1, "p": b'"a, b"'}},
        ),
    ],
)
def test_an_ambiguous_file_is_refused_with_an_option_for_each_reading(load, extension, text, first_rows):
    with pytest.raises(AmbiguousText) as refusal:
        load(text, extension)
    for option, row in first_rows.items():
        assert option in refusal.value.message
        assert {name: values[0] for name, (_, values) in load(text, extension, **OPTIONS[option]).items()} == row


def test_two_delimiters_that_fit_are_refused(load):
    with pytest.raises(AmbiguousText, match="--delimiter ',' or --delimiter ';'"):
        load("Oslo;1,5\n", header=False)
    assert load("Oslo;1,5\n", header=False, delimiter=";")["c2"] == ("String", [b"1,5"])


SPELLINGS = [
    *("0", "7", "-7", "007", str(2**53), str(2**53 + 1), "8" * 16, "1" * 17, str(2**63), "95" + "0" * 17),
    *(
        "17" + "9" * 18,
        str(2**64),
        "-" + "8" * 19,
        "1.5",
        "1.0",
        "3.10",
        "3.11",
        "1.200",
        "1.234",
        "0.125",
        "1234.500",
    ),
    *("0.1234", "0.30000000000000004", "0.10000000000000004", "1.5e-05", "true", "null", "", "\\N", "x", "NA"),
    *("2024-01-31", "2023-02-29", "1969-12-31", "2150-01-01", "2024-01-31 10:00:00", "1950-01-31T10:00:00Z"),
    *("2024-01-31 10:00:00.123", "2024-01-31 10:00:00.1234567", "[]", "[1, 2]", "[1.5]", "[null]", "[[1]]", "{}"),
]


def _as_json(text):
    try:
        json.loads(text)
    except ValueError:
        return json.dumps(text)
    return text


@pytest.mark.parametrize("extension", ["csv", "tsv", "jsonl"])
@pytest.mark.parametrize("seeds", [range(10), pytest.param(range(10, 400), marks=pytest.mark.slow)])
def test_skipping_known_shapes_changes_no_type(tmp_path, monkeypatch, extension, seeds):
    def inferred():
        notes = []
        return infer_schema(path, Reading(), notes.append), notes

    path = tmp_path / f"rows.{extension}"
    for seed in seeds:
        draw = random.Random(seed)
        # Each column has a few spellings in the rows that are always read, and another one in the last.
        starts = [draw.randrange(len(SPELLINGS)) for _ in range(12)]
        rows = [[SPELLINGS[start - number % 2] for start in starts] for number in range(20)]
        for at, start in enumerate(starts):
            late = draw.choice([SPELLINGS[start - draw.randrange(6)], draw.choice(SPELLINGS)])
            rows.append([*rows[0][:at], late, *rows[0][at + 1 :]])
        if extension == "jsonl":
            members = ([f'"k é{at}": {_as_json(text)}' for at, text in enumerate(row) if text] for row in rows)
            lines = ["{" + ", ".join(each) + "}" for each in members]
        else:
            lines = ["\t".join(row) for row in [[f"k{at}" for at in range(12)], *rows]]
        path.write_text("\n".join(lines))
        with monkeypatch.context() as patch:
            patch.setattr(inference, "novel_rows", lambda rows, _: [range(len(rows))])
            expected = inferred()
        assert inferred() == expected, seed


@pytest.mark.parametrize(("delimiter", "extension"), [(",", "csv"), (";", "csv"), ("\t", "csv"), ("\t", "tsv")])
@pytest.mark.parametrize("title", ["Towns||", "Towns\n", "Towns||\nSource:|census|", "||\nTowns||\n||"])
@pytest.mark.parametrize("header", ["town|winter|summer", "town|2023|2024"])
def test_a_padded_title_is_skipped(load, delimiter, extension, title, header):
    columns = load(f"{title}\n{header}\nOslo|wet|dry\n".replace("|", delimiter), extension)
    assert list(columns) == header.split("|")
    assert columns["town"] == ("String", [b"Oslo"])


@pytest.mark.parametrize("title", ["Prices, net;", "Prices"])
def test_a_title_above_decimal_commas_is_skipped(load, title):
    assert list(load(f"{title}\ntown;price\nOslo;1,5\n")) == ["town", "price"]


def test_labels_with_values_above_years_are_a_title(load):
    text = '"Source","Census",\n\n"Updated","2024-06-28",\n\n"town","code","2021","2022",\n"Oslo","O","5","6",\n'
    assert list(load(text)) == ["town", "code", "2021", "2022"]


def test_a_comma_in_every_line_need_not_be_the_delimiter(load):
    assert load("town;price, net\nOslo;1,5\n")["price, net"] == ("String", [b"1,5"])
    assert list(load('town,"a;b"\nOslo,"x;y"\n')) == ["town", "a;b"]


@pytest.mark.parametrize("encoding", ["latin-1", "cp1252"])
def test_a_header_may_have_the_encoding_of_its_rows(load, warnings, encoding):
    name = "Année €" if encoding == "cp1252" else "Année"
    assert load(f"town;{name}\nGenève;2024\n".encode(encoding), encoding=encoding) == {
        "town": ("String", ["Genève".encode()]),
        name: ("Int64", [2024]),
    }
    assert warnings == []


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
    assert load("tags\na|b\nc\n") == {"tags": ("String", [b"a|b", b"c"])}
    assert list(load("a,b\n\nx,y\n\nz,w\n")) == ["a", "b"]
    assert list(load("a,b\nx,NA\nz,1\n")) == ["a", "b"]
    assert list(load("a,b\n1,x\nnone yet,y\n2,z\n")) == ["a", "b"]
    assert list(load("town,2024-01-01,2024-02-01\nOslo,1,2\n")) == ["town", "2024-01-01", "2024-02-01"]
    assert list(load(",b\nx,y\nz,w\n")) == ["c1", "b"]
    assert list(load(",b,\nx,y,\nz,w,\n")) == ["c1", "b"]
    assert list(load("a,\nx,\ny,\n")) == ["a"]


def test_empty_rows_at_the_end_are_padding(load):
    assert load("a,b\nx,y\n,\nz,w\n,\n,\n")["a"] == ("String", [b"x", b"", b"z"])
    assert load("a\tb\nx\ty\n\t\n", "tsv", escapes=True)["a"] == ("String", [b"x", b""])


def test_unnamed_columns_are_named_by_position(load):
    assert load(",a\n5,x\n") == {"c1": ("Int64", [5]), "a": ("String", [b"x"])}
    assert load("\ta\n5\tx\n") == {"c1": ("Int64", [5]), "a": ("String", [b"x"])}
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
        ('a\tb\n"x\ty"\t1\n', "tsv", "Use --input-format csv"),
        ('{"a": 1}{"a": }', "jsonl", "Row 2 is not a JSON object"),
        ('{"a": 1, "a": 2}', "jsonl", "Row 1 has the key 'a' twice"),
        ('{"a": {"0": 1, "1": 2}}', "json", 'orient="records"'),
        ("text", "parquet", "corrupted Parquet"),
    ],
)
def test_refused_files(load, data, extension, message):
    with pytest.raises(ClickHouseError, match=message):
        load(data, extension)


@pytest.mark.parametrize(
    ("text", "extension"),
    [('"id","s"\n"UInt64","Nullable(String)"\n1,"a"\n', "csv"), ("id\ts\nUInt64\tString\n1\ta\n", "tsv")],
)
def test_the_line_of_types_in_an_export_of_clickhouse_is_no_row(load, warnings, text, extension):
    assert load(text, extension) == {"id": ("Int64", [1]), "s": ("String", [b"a"])}
    assert any("Skipped the line of types" in each for each in warnings)


def test_other_lines_that_look_like_types_are_kept(load):
    assert load("a,b\nDate,String\nUUID,Int8\n")["a"] == ("String", [b"Date", b"UUID"])
    assert load("a,b\ndate,text\nx,y\n")["a"] == ("String", [b"date", b"x"])
    assert list(load("Report,\nDate,Time\n2024-01-01,5\n")) == ["Date", "Time"]
