"""Files as people save them, read by `chsim block-id`. The ids in tests/data/files are from ClickHouse 26.11."""

import gzip
import json
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest
from click.testing import CliRunner, Result

from clickhouse_sim.cli.main import main
from replica.definition.sql_engine.rows import arrow_stream
from tests.support.paths import ROOT

FILES = ROOT / "tests/data/files"
CLEAN = 'id,v\n1,é\n2,"a ""b"""\n'
Run = Callable[..., Result]


@pytest.fixture
def run(tmp_path: Path) -> Run:
    def block_id(
        name: str, content: str | bytes | None, columns: str = "id UInt32, v String", *options: str
    ) -> Result:
        file, ddl = (FILES if content is None else tmp_path) / name, tmp_path / "t.sql"
        if content is not None:
            file.write_bytes(content.encode() if isinstance(content, str) else content)
        ddl.write_text(f"CREATE TABLE t ({columns}) ENGINE = MergeTree ORDER BY tuple()")
        return CliRunner().invoke(main, ["block-id", str(file), "--ddl", str(ddl), *options], catch_exceptions=False)

    return block_id


def id_of(result: Result) -> str:
    assert result.exit_code == 0, result.stderr
    return json.loads(result.stdout)["block_id"]


@pytest.mark.parametrize("case", json.loads((FILES / "block_ids.json").read_text()), ids=lambda case: case["file"])
def test_ids_are_those_of_clickhouse(run: Run, case: dict[str, str]) -> None:
    result = run(case["file"], None, case["columns"], *(["--escapes"] if case["file"].endswith(".tsv") else []))
    assert id_of(result) == case["id"]
    assert ("Skipped columns" in result.stderr) == case["file"].startswith("extra-")


@pytest.mark.parametrize(
    ("name", "data_type", "message"),
    [
        ("array-as-text.jsonl", "Array(Int32)", "in column 'v' cannot be parsed"),
        ("null-fixed-string.parquet", "Nullable(FixedString(2))", "may compute other ids"),
        ("object-in-string.jsonl", "JSON", "may compute other ids"),
        ("object-in-string.jsonl", "Tuple(b UInt8)", "the key 'a', which its Tuple lacks"),
    ],
)
def test_messages(run: Run, name: str, data_type: str, message: str) -> None:
    assert message in run(name, None, f"id UInt32, v {data_type}").stderr


VARIANTS = {
    **{f"{each}.csv": CLEAN.encode(each) for each in ("utf-8-sig", "utf-16")},
    "utf-16-be.csv": f"\ufeff{CLEAN}".encode("utf-16-be"),
    "semicolons.csv": CLEAN.replace(",", ";"),
    "tabs.csv": CLEAN.replace(",", "\t"),
    "carriage-returns.csv": CLEAN.replace("\n", "\r"),
    "blank-rows.csv": CLEAN.replace("\n", "\r\n\r\n,\r\n \r\n"),
    "header.csv": CLEAN.replace("id,v", '" ID",V '),
    "title.csv": f'"Sales" by id\nv,2\n\n{CLEAN}',
    "members.csv.gz": gzip.compress(CLEAN[:7].encode()) + gzip.compress(CLEAN[7:].encode()),
    "windows.tsv": 'Title\r\nid\tv\r\n1\té\r\n\r\n2\ta "b"'.encode("utf-16"),
    "indented.json": json.dumps([{"ID": 1, "v": "é"}, {"id": 2, "v": 'a "b"'}], indent=2).encode("utf-8-sig"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", VARIANTS)
def test_variants_give_the_id_of_the_clean_file(run: Run, name: str) -> None:
    assert id_of(run(name, VARIANTS[name])) == id_of(run("clean.csv", CLEAN))


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16-be", "utf-32-le"])
def test_an_encoding_without_a_mark_must_be_named(run: Run, encoding: str) -> None:
    content, columns = CLEAN.encode(encoding), "id UInt32, v String"
    refused = run("a.csv", content)
    assert (refused.exit_code, refused.stdout, "--encoding" in refused.stderr) == (1, "", True)
    assert id_of(run("a.csv", content, columns, "--encoding", encoding)) == id_of(run("clean.csv", CLEAN))


@pytest.mark.parametrize(
    ("data_type", "name", "content", "plain"),
    [
        ("Bool DEFAULT true", "a.csv", 'k,v\n1,"False"\n2,', "1,0\n2,1"),
        ("Nullable(Bool)", "a.json", '{"k":1,"v":"true"}{"k":2}', "1,1\n2,\\N"),
        ("Float64", "a.json", '{"k":1,"v":NaN}', "1,nan"),
        ("Enum8('a' = 1)", "a.csv", "k,v\n1,", "1,a"),
        ("Enum8('a' = 1)", "a.json", '{"k":1}{"k":2,"v":null}', "1,a\n2,a"),
        ("Enum8('a' = 1)", "a.arrow", {"k": [1]}, "1,a"),
        ("DateTime64(3)", "a.json", '{"k":1,"v":1700000000123}', "1,2023-11-14 22:13:20.123"),
        ("DateTime64(3)", "a.arrow", {"k": [1], "v": [1700000000123]}, "1,2023-11-14 22:13:20.123"),
    ],
)
def test_other_spellings(run: Run, data_type: str, name: str, content: str | dict[str, object], plain: str) -> None:
    data = content if isinstance(content, str) else bytes(arrow_stream(pa.table(content)))
    columns = f"k UInt8, v {data_type}"
    assert id_of(run(name, data, columns)) == id_of(run("plain.csv", f"k,v\n{plain}", columns))


def test_a_tuple_is_one_field_or_one_for_each_element(run: Run) -> None:
    columns = "v Tuple(UInt8, String), id UInt8"
    assert id_of(run("a.csv", "v,id\n1,x,2\n", columns)) == id_of(run("b.csv", "v,id\n\"(1,'x')\",2\n", columns))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data_type", "good", "bad"),
    [
        ("UInt64", 2**64 - 1, 2**64),
        ("Nullable(Int64)", -(2**63), -(2**63) - 1),
        ("UInt256", 2**256 - 1, 2**256),
        ("Int8", "+1", "-"),
        ("Array(Array(Int8))", [[-128]], [[1], [128]]),
        ("Map(String, UInt8)", {"a": 255}, {"a": 256}),
        ("Enum8('a' = 1, '300' = 2)", "300", 257),
        ("Decimal(3, 1)", 99.9, 100),
        ("Date", "2149-06-06", "2149-06-07"),
        ("Date32", "2024-02-29", "2023-02-29"),
        ("Array(Date)", ["2024-04-30"], ["2024-04-31"]),
        ("Nullable(DateTime)", "1970-01-01 00:00:00", "1969-12-31 23:59:59"),
        ("DateTime", "13/02/2024 10:00:00", "01/02/2024 10:00:00"),
        ("DateTime64(3)", "2024-01-01 23:00:00", "2024-01-01 25:00:00"),
        ("Time", "100:59:00", "10:70:00"),
    ],
)
def test_text_that_the_engine_would_change_is_refused(run: Run, data_type: str, good: object, bad: object) -> None:
    files = {
        "a.csv": f'v\n"{good}"\n"{bad}"\n',
        "a.tsv": f"v\n{good}\n{bad}\n",
        "a.json": json.dumps([{"v": good}, {"v": bad}]),
    }
    for name, content in files.items():
        result = run(name, content, f"v {data_type}", "--block-rows", "1")
        assert (result.exit_code, len(result.stdout.splitlines())) == (1, 1), (name, result.stderr)
        assert "Row 2: " in result.stderr
        assert "in column 'v'" in result.stderr


@pytest.mark.parametrize(
    ("data_type", "values"),
    [
        ("UInt8", [None, 256]),
        ("UInt8", ["1", "256"]),
        ("Int32", [1.0, 1.5]),
        ("Bool", [1, 2]),
        ("Enum8('a' = 1)", ["a", None]),
        ("Array(UInt8)", [None, [-1]]),
        ("Tuple(a UInt8, b Int16)", [{"b": 300, "a": 1}, {"b": 1, "a": 300}]),
        ("Decimal(3, 1)", [1.5, 100.5]),
        ("Date", [1, 70_000]),
        ("DateTime", [1, 2**32]),
        ("DateTime", pa.array([1500, -5000], pa.timestamp("ms"))),
        ("DateTime64(3)", [1_772_619_630, 1_772_619_630_000_000]),
    ],
)
def test_arrow_values_that_the_engine_would_change_are_refused(run: Run, data_type: str, values: object) -> None:
    result = run("a.arrow", bytes(arrow_stream(pa.table({"v": values}))), f"v {data_type}")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "Row 2: " in result.stderr
    assert "in column 'v'" in result.stderr


@pytest.mark.parametrize("text", ["1.234.567", "01.02.2024", "-", ".", "...", "E", "1e"])
@pytest.mark.parametrize("data_type", ["Decimal(12, 2)", "Nullable(Decimal(9, 2))"])
def test_a_decimal_must_be_a_number(run: Run, data_type: str, text: str) -> None:
    for name, data in (("a.csv", f"v\n-.5e1\n{text}\n"), ("a.jsonl", f'{{"v": 1.256}}\n{{"v": "{text}"}}\n')):
        result = run(name, data, f"v {data_type}")
        assert (result.exit_code, result.stdout) == (1, "")
        assert "Row 2: " in result.stderr


@pytest.mark.parametrize("codec", ["gzip", "zstd", "lz4"])
def test_truncated_compression_gives_no_block(run: Run, codec: str) -> None:
    whole = pa.compress(CLEAN.encode(), codec, asbytes=True)
    assert id_of(run("a.csv", whole)) == id_of(run("a.csv", CLEAN))
    result = run("a.csv", whole[:-3])
    assert (result.exit_code, result.stdout) == (1, "")
    assert "truncated" in result.stderr
