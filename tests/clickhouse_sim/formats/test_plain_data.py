"""Data that is read without the SQL engine gives the same blocks, ids and errors as with it."""

import io
import random
import re
import struct
import uuid
from unittest.mock import Mock

import pytest

from clickhouse_sim.formats import insert_data, plain_data, strict
from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from clickhouse_sim.formats.files import read_blocks
from clickhouse_sim.formats.native.binary import varints
from clickhouse_sim.formats.native.block import Block, EncodedColumn
from clickhouse_sim.formats.plain_data import plain_chunks
from clickhouse_sim.formats.reading import Reading
from replica.api.commands import ColumnDefinition
from replica.api.errors import ClickHouseError
from replica.dedup.chunk_number import chunk_number
from replica.dedup.column_stream import column_stream
from replica.hashing.chunks import gathered
from replica.schema import TableSchema

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(1, 6))]
INTEGERS = {f"{sign}Int{8 * size}": size for sign in ("", "U") for size in (1, 2, 4, 8)}
WIDTHS = INTEGERS | {"Float32": 4, "Float64": 8, "Date": 2, "DateTime": 4, "DateTime('Asia/Tokyo')": 4, "String": 0}
WIDTHS |= {"DateTime64(0)": 8, "DateTime64(3, 'Asia/Tokyo')": 8, "DateTime64(6)": 8, "DateTime64(9)": 8}
LITERAL_TYPES = [*INTEGERS, "Float64", "Bool", "String", "UUID", "Date", "DateTime", "DateTime('UTC')"]
LITERAL_TYPES += [
    "DateTime64(0)",
    "DateTime64(3)",
    "DateTime64(9)",
    "Decimal(9, 2)",
    "Decimal(4, 4)",
    "Decimal(30, 0)",
]
SETTINGS = [{}, {"async_insert": "0"}, {"async_insert_max_data_size": "20"}]


def schema_of(*types):
    return TableSchema.from_definitions(ColumnDefinition(f"c{at}", each) for at, each in enumerate(types))


def outcome(data, format, schema, settings, is_strict):
    """Return all that goes into block ids and the summary, or the error."""
    try:
        blocks = list(
            insert_data.read_insert_data(io.BytesIO(data), format, schema, (), settings, {}, strict=is_strict)
        )
    except ClickHouseError as error:
        return error.code, re.sub(r"_tmp_\S+", "", error.message)
    return [
        (
            block.schema,
            chunk_number(block),
            block.nbytes,
            [len(chunk) for chunk in block.to_batches()],
            [hashed(block[each.name].combine_chunks(), each.type) for each in schema.columns],
        )
        for block in blocks
    ]


def hashed(values, data_type):
    values.validate(full=True)
    return b"".join(gathered(piece).tobytes() for piece in column_stream(values, data_type))


def is_read_alike(data, format, schema, settings, is_strict=False):
    """Return whether the data was read without the engine."""
    found = outcome(data, format, schema, settings, is_strict)
    with pytest.MonkeyPatch.context() as patch:
        for module, name in ((insert_data, "plain_chunks"), (insert_data, "single_chunk"), (strict, "plain_chunks")):
            patch.setattr(module, name, lambda *_: None)
        assert found == outcome(data, format, schema, settings, is_strict), (data[:300], schema.to_text())
    return bool(plain_chunks(data, format, schema, schema, settings))


def damaged(data, rng, alphabet):
    at, byte = rng.randrange(len(data)), bytes([rng.choice(alphabet)])
    return rng.choice((data[:at], data[:at] + byte + data[at + 1 :], data[:at] + byte + data[at:], data + byte))


def wrapped(name, rng):
    forms = ["%s", "Nullable(%s)"]
    if name == "String":
        forms += ["LowCardinality(%s)", "LowCardinality(Nullable(%s))"]
    return rng.choice(forms) % name


def binary_value(width, rng):
    if width:
        return rng.choice((rng.randbytes(width), b"\xff" * width, bytes(width - 1) + b"\x80", b"\x01" * width))
    size = rng.choice((0, 0, 1, 1, 5, 127, 128))
    return varints(size) + rng.choice((rng.randbytes(size), b"\x01" * size))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("rows", [2, 900], ids=["small", "large"])
def test_row_binary(seed, rows):
    rng = random.Random(seed)
    for count in (len(WIDTHS) - 1, 1, 0):
        names = rng.sample([*rng.sample(list(WIDTHS), count), "String"], count + 1)
        types = [wrapped(name, rng) for name in names]
        data = b"".join(
            rng.choice((b"\x01", b"\x00" + value)) if "Nullable" in text else value
            for _ in range(rows)
            for name, text in zip(names, types, strict=True)
            for value in [binary_value(WIDTHS[name], rng)]
        )
        assert is_read_alike(data, "RowBinary", schema_of(*types), rng.choice(SETTINGS))
        for _ in range(4):
            is_read_alike(damaged(data, rng, b"\0\1\2\x7f\x80\xff"), "RowBinary", schema_of(*types), {})


@pytest.mark.parametrize("prefix", [b"", b"\x01" * 5000], ids=["small", "large"])
@pytest.mark.parametrize(
    "row", [b"\0", b"\2\0", b"\0\x80", b"\0\x80\0", b"\0\x81\0a", b"\0\xff\xff\xff\x7f", b"\0" + b"\xff" * 9 + b"\1"]
)
def test_odd_flags_and_lengths(prefix, row):
    is_read_alike(prefix + row, "RowBinary", schema_of("Nullable(String)"), {})


@pytest.mark.parametrize("extra", [0, 1])
def test_the_largest_chunk(extra):
    data, settings = bytes(2 * (MAX_INSERT_BLOCK_SIZE + extra)), {"async_insert": "0"}
    assert is_read_alike(data, "RowBinary", schema_of("UInt16"), settings) == (not extra)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("rows", [3, 5000], ids=["small", "large"])
def test_native(seed, rows):
    rng = random.Random(seed)
    names = [*rng.sample(list(WIDTHS), len(WIDTHS) if rows == 3 else 2), "String"]
    types = [rng.choice(("%s", "Nullable(%s)")) % name for name in names]
    columns = []
    for at, (name, text) in enumerate(zip(names, types, strict=True)):
        values = [binary_value(WIDTHS[name], rng) for _ in range(rows)]
        if name == "String":
            values[rng.randrange(rows)] = varints(2**14) + bytes(2**14)
        nulls = bytes(rng.choices((0, 0, 1), k=rows)) if "Nullable" in text else b""
        columns.append(EncodedColumn(f"c{at}", text, nulls + b"".join(values)))
    data, schema = Block(tuple(rng.sample(columns, len(columns))), rows).encoded(), schema_of(*types)
    assert is_read_alike(data, "Native", schema, rng.choice(SETTINGS))
    assert is_read_alike(data * 2, "Native", schema, rng.choice(SETTINGS))
    others = [
        Block(tuple(columns[1:]), rows).encoded(),
        Block((*columns, columns[0]), rows).encoded(),
        data + b"\0\0",
    ]
    for other in (*others, *(damaged(data, rng, b"\0\1\2c\xff") for _ in range(4))):
        is_read_alike(other, "Native", schema, {})


def dictionary(keys, indexes, width=0, flags=0x600):
    return b"".join(
        (
            struct.pack("<QQ", flags | width, len(keys)),
            *(varints(len(key)) + key for key in keys),
            struct.pack(f"<Q{len(indexes)}{'BHIQ'[width]}", len(indexes), *indexes),
        )
    )


def is_low_cardinality_read_alike(inner, rows, dictionaries, change=lambda data: data):
    text = f"LowCardinality({inner})"
    block = Block((EncodedColumn("c0", text, struct.pack("<Q", 1) + dictionaries),), rows)
    return is_read_alike(change(block.encoded()), "Native", schema_of(text), {})


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("inner", ["String", "Nullable(String)"])
def test_low_cardinality(seed, inner):
    rng = random.Random(seed)
    for width in range(4):
        keys = rng.choices((b"", b"a", b"\xff\0", b"free", bytes(128)), k=rng.randint(1, 6))
        data = dictionary(keys, [0, *rng.choices(range(len(keys)), k=6)], width, rng.choice((0x200, 0x600)))
        assert is_low_cardinality_read_alike(inner, 7, data)
        for _ in range(4):
            is_low_cardinality_read_alike(inner, 7, data, lambda data: damaged(data, rng, b"\0\1\2\7\xff"))


@pytest.mark.parametrize(
    ("rows", "dictionaries"),
    [
        (2, dictionary([b"a"], [0]) + dictionary([b"b"], [0])),
        (2, dictionary([b"a", b"b"], [0, 2])),
        (1, dictionary([], [0])),
        (1000, dictionary([bytes(1000)], [0] * 1000)),
    ],
    ids=["two dictionaries", "invalid index", "no keys", "much larger when decoded"],
)
def test_the_engine_reads_unusual_dictionaries(rows, dictionaries):
    assert not is_low_cardinality_read_alike("String", rows, dictionaries)


@pytest.mark.parametrize(("dictionaries", "is_plain"), [(1, True), (2, False)])
def test_dictionaries_share_the_room_that_the_whole_block_gives_them(dictionaries, is_plain):
    text, data = "LowCardinality(String)", struct.pack("<Q", 1) + dictionary([bytes(50)], [0] * 1000)
    columns = [EncodedColumn(f"c{at}", text, data) for at in range(dictionaries)]
    block = Block((*columns, EncodedColumn(f"c{dictionaries}", "UInt64", bytes(8000))), 1000)
    assert is_read_alike(block.encoded(), "Native", schema_of(*[text] * dictionaries, "UInt64"), {}) == is_plain


def test_the_engine_reads_a_scale_that_arrow_lacks():
    assert not is_read_alike(bytes(range(8)), "RowBinary", schema_of("DateTime64(2)"), {})


def digits(rng, most):
    return "".join(rng.choices("0123456789", k=rng.randint(1, most)))


def literal(name, rng):
    """Return a value that fits the type."""
    day = rng.choice(("1970-01-01", "2099-12-31", "2024-02-29", f"{rng.randint(1970, 2099)}-0{rng.randint(1, 9)}-28"))
    second = f"{day} {rng.choice(('00:00:00', '23:59:59', '02:30:07'))}"
    if name in INTEGERS:
        low = 0 if name[0] == "U" else -(256 ** INTEGERS[name]) // 2
        return str(low + rng.choice((0, 256 ** INTEGERS[name] - 1, rng.randrange(256 ** INTEGERS[name]))))
    return {
        "Float64": f"{rng.choice((1, -1)) * int(digits(rng, 20))}{rng.choice(('', '.' + digits(rng, 20)))}",
        "Bool": rng.choice(("true", "false")),
        "String": rng.choice(("''", "'NULL'", "'a, (b);\n{c:UInt8} -- \0'", "'\udcff é rand()'", "' 1 '")),
        "UUID": f"'{uuid.UUID(int=rng.getrandbits(128))}'",
        "Date": f"'{day}'",
        "DateTime64(3)": f"'{second}.{digits(rng, 3)}'",
        "DateTime64(9)": f"'{second}{rng.choice(('', '.' + digits(rng, 9)))}'",
        "Decimal(9, 2)": f"{rng.choice((1, -1)) * int(digits(rng, 7))}.{digits(rng, 2)}",
        "Decimal(4, 4)": f"0.{digits(rng, 4)}",
        "Decimal(30, 0)": str(int(digits(rng, 20))),
    }.get(name, f"'{second}'")


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("is_strict", [False, True])
def test_values(seed, is_strict):
    rng = random.Random(seed)
    for count, rows in ((len(LITERAL_TYPES), 30), (2, 2), (1, 1)):
        names = rng.sample(LITERAL_TYPES, count)
        types = [wrapped(name, rng) for name in names]
        cells = list(zip(names, types, strict=True))
        values = [
            ["NULL" if "Null" in text and rng.random() < 0.3 else literal(name, rng) for name, text in cells]
            for _ in range(rows)
        ]
        text = ",\n".join(f"({rng.choice((',', ' , ')).join(row)})" for row in values) + rng.choice(("", ";", " "))
        data = text.encode(errors="surrogateescape")
        assert is_read_alike(data, "Values", schema_of(*types), rng.choice(SETTINGS), is_strict)
        for _ in range(4 if rows < 30 else 0):
            is_read_alike(damaged(data, rng, b"0399-.,;'\\ ()"), "Values", schema_of(*types), {}, is_strict)


@pytest.mark.parametrize(
    ("data_type", "value", "settings"),
    [
        ("UInt8", "256", {}),
        ("UInt8", "-1", {}),
        ("UInt8", "NULL", {}),
        ("UInt64", str(2**64), {}),
        ("Decimal(3, 1)", "100.0", {}),
        ("Decimal(3, 1)", "1.25", {}),
        ("Date", "'2023-02-29'", {}),
        ("DateTime", "'2023-04-31 00:00:00'", {}),
        ("DateTime", "'2023-01-01 00:00:00'", {"session_timezone": "Asia/Tokyo"}),
        ("DateTime('Europe/Berlin')", "'2023-10-29 02:30:00'", {}),
        ("Float64", "0.1", {"compatibility": "24.8"}),
        ("String", "'it''s'", {}),
        ("String", r"'a\n'", {}),
        ("UInt8", "1), (2", {"max_insert_block_size": "1"}),
    ],
)
def test_other_values_are_left_to_the_engine(data_type, value, settings):
    schema = schema_of(data_type)
    assert plain_chunks(f"({value})".encode(), "Values", schema, schema, settings) == []


@pytest.mark.parametrize("seed", SEEDS)
def test_json_each_row(seed):
    rng = random.Random(seed)
    for count, rows in ((len(LITERAL_TYPES), 30), (2, 2), (1, 1)):
        names = rng.sample(LITERAL_TYPES, count)
        types, order = [wrapped(name, rng) for name in names], rng.sample(range(count), count)
        members = [
            [
                f"'c{at}': {'null' if 'Null' in types[at] and rng.random() < 0.3 else literal(names[at], rng)}"
                for at in order
            ]
            for _ in range(rows)
        ]
        objects = [f"{{{rng.choice((',', ' , ')).join(row)}}}" for row in members]
        text = rng.choice((rng.choice(("\n", "\r\n", "")).join(objects), f" [{', '.join(objects)}]\n"))
        data = text.replace("'", '"').encode(errors="surrogateescape")
        assert is_read_alike(data, "JSONEachRow", schema_of(*types), rng.choice(SETTINGS))
        for _ in range(4 if rows < 30 else 0):
            is_read_alike(damaged(data, rng, b'0399-.,;"\\ {}[]'), "JSONEachRow", schema_of(*types), {})


@pytest.mark.parametrize(
    "data",
    [
        b'{"c0":1}',
        b'{"c0":1,"c0":2}',
        b'{"c0":1,"c1":"a","c2":2}',
        b'{"c0":null,"c1":"a"}',
        b'{"c0":256,"c1":"a"}',
        rb'{"c0":1,"c1":"\u00e9"}',
        b'{"c0":1,"c1":"a"} {"c1":"a","c0":1}',
        b'{"c0":1,"c1":"a"} {',
    ],
)
def test_other_objects_are_left_to_the_engine(data):
    assert not is_read_alike(data, "JSONEachRow", schema_of("UInt8", "String"), {})


@pytest.mark.parametrize("seconds", [1_000_000_000, 2_025_010_110, 2**31, 3_999_999_999])
@pytest.mark.parametrize("data_type", ["DateTime", "Nullable(DateTime('UTC'))"])
def test_unix_time(seconds, data_type):
    assert is_read_alike(b'{"c0":%d}' % seconds, "JSONEachRow", schema_of(data_type), {})
    assert is_read_alike(b"(%d)" % seconds, "Values", schema_of(data_type), {})


def test_a_listed_default_does_not_replace_null_or_a_value():
    schema = TableSchema.from_definitions([ColumnDefinition(name, "Nullable(UInt8)", "7") for name in "ab"])
    assert is_read_alike(b'{"a":null,"b":0}', "JSONEachRow", schema, {})
    assert is_read_alike(b"(NULL, 0)", "Values", schema, {})
    assert is_read_alike(b"\1\0\0", "RowBinary", schema, {})


def test_a_null_flag_other_than_one():
    data = Block((EncodedColumn("c0", "Nullable(UInt8)", b"\2\0\7\7"),), 2).encoded()
    is_read_alike(data, "Native", schema_of("Nullable(UInt8)"), {})


def is_file_read_alike(path, data, schema):
    """Return whether `chsim insert` read the file without the engine."""

    def read():
        warnings = []
        try:
            reading = Reading(1000, escapes=True if path.suffix == ".tsv" else None)
            blocks = list(read_blocks(path, schema, reading, warnings.append, warnings.append))
        except ClickHouseError as error:
            return error.code, re.sub(r"_tmp_\S+", "", error.message)
        hashes = [hashed(block[c.name].combine_chunks(), c.type) for block in blocks for c in schema.columns]
        return [block.schema for block in blocks], hashes, warnings

    path.write_bytes(data)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(strict, "connect_for", connect := Mock(wraps=strict.connect_for))
        found = read()
        is_plain = not connect.called
        patch.setattr(strict._Parser, "_plain_chunks", lambda *_: [])
        assert found == read(), (data[:300], schema.to_text())
    return is_plain


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("name", "delimiter"), [("a.csv", ","), ("a.csv", ";"), ("a.csv", "|"), ("a.tsv", "\t")])
def test_files_of_lines(tmp_path, seed, name, delimiter):
    rng = random.Random(seed)

    def field(type_name):
        text = literal(type_name, rng)
        if type_name == "String":
            text = rng.choice(("'a b'", "'it's'", "'\udcff é'", "'null'", "'ᴺᵁᴸᴸ'", "'0'", "'String'"))
        if type_name == "DateTime" and rng.random() < 0.3:
            text = "'1700000000'"
        if not text.startswith("'"):
            return text
        return f'"{text[1:-1]}"' if name == "a.csv" and rng.random() < 0.5 else text[1:-1]

    for count, rows in ((len(LITERAL_TYPES), 30), (2, 2), (1, 1)):
        names = rng.sample(LITERAL_TYPES, count)
        schema, order = schema_of(*(wrapped(each, rng) for each in names)), rng.sample(range(count), count)
        lines = [[f"c{at}" for at in order], *([field(names[at]) for at in order] for _ in range(rows))]
        data = "".join(delimiter.join(line) + "\n" for line in lines).encode(errors="surrogateescape")
        assert is_file_read_alike(tmp_path / name, data, schema)
        for _ in range(4 if rows < 30 else 0):
            is_file_read_alike(tmp_path / name, damaged(data, rng, b"0399-.,;'\"\\ \t\r"), schema)


@pytest.mark.parametrize("name", ["a.csv", "a.tsv"])
@pytest.mark.parametrize("text", ["", "NULL", r"\N", " a", "a ", "'a'", 'a"', '"a""b"', '""', r"a\tb", "a\rb"])
def test_the_engine_reads_unusual_fields(tmp_path, name, text):
    data = f"c0,c1\n{text},1\n".replace(",", "\t" if name == "a.tsv" else ",").encode()
    assert not is_file_read_alike(tmp_path / name, data, schema_of("Nullable(String)", "UInt8"))


def test_a_file_of_json_lines(tmp_path):
    schema, path = schema_of("UInt8", "DateTime"), tmp_path / "a.jsonl"
    assert is_file_read_alike(path, b'{"c1": "2024-01-01 10:00:00", "c0": 1}\n', schema)
    assert not is_file_read_alike(path, b'{"c1": "2024-01-01 10:00:00", "c0": 1, "other": 2}\n', schema)
    assert not is_file_read_alike(path, b'{"c1": "2024-01-01 10:00:00", "c0": 256}\n', schema)


@pytest.fixture
def all_data_is_bulk(monkeypatch):
    monkeypatch.setattr(plain_data, "MAX_BYTES", 0)


@pytest.mark.usefixtures("all_data_is_bulk")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("format", ["TabSeparated", "CSV", "TSVWithNames", "CSVWithNames"])
def test_bulk_text(seed, format):
    rng, is_csv = random.Random(seed), format.startswith("CSV")
    types = [each for each in LITERAL_TYPES if each != "UUID"]

    def field(type_name, column):
        text = literal(type_name, rng)
        if type_name == "String":
            text = rng.choice(("'a b'", "'it's'", "'\udcff é'", "'null'", "'NULL'", "'ᴺᵁᴸᴸ'", "'0'", "'String'"))
        if column.type.nullable and rng.random() < 0.2:
            return r"\N"
        if not text.startswith("'"):
            return text
        return f'"{text[1:-1]}"' if is_csv and rng.random() < 0.5 else text[1:-1]

    for count, rows in ((len(types), 30), (2, 2), (1, 1)):
        names = rng.sample(types, count)
        schema = schema_of(*(wrapped(each, rng) for each in names))
        lines = [schema.names] if format.endswith("WithNames") else []
        lines += [list(map(field, names, schema.columns)) for _ in range(rows)]
        data = "".join(("," if is_csv else "\t").join(line) + "\n" for line in lines).encode(errors="surrogateescape")
        assert is_read_alike(data, format, schema, rng.choice(SETTINGS))
        for _ in range(4 if rows < 30 else 0):
            is_read_alike(damaged(data, rng, b"0399-.,;'\"\\ \t\r\n"), format, schema, {})


@pytest.mark.slow
@pytest.mark.usefixtures("all_data_is_bulk")
@pytest.mark.parametrize("format", ["TSV", "CSV", "TSVWithNames", "CSVWithNames"])
@pytest.mark.parametrize(
    ("type_name", "texts"),
    [
        ("Int8", ["0x10", "007", "-0", "+1", " 1", "128", "", r"\N", "1\r", '"1"']),
        ("UInt64", ["-1", str(2**64), str(2**64 - 1)]),
        ("Float64", ["-0.0", "-0.5", "1e5", "nan", "0.30000000000000004441", "9007199254740993"]),
        ("Decimal(3, 1)", ["99.9", "100", "1.25", "-0.5"]),
        ("Date", ["2023-02-29", "2099-12-31", "1969-12-31", "20240101"]),
        ("DateTime", ["1700000000", "2024-01-01", "2023-02-29 00:00:00"]),
        ("Bool", ["1", "True"]),
        ("String DEFAULT 'd'", ["", '""', " a ", "'a'", 'a"', '"a,""b"', r"\N", "c0", "C0", '"c0"', "\ufeffa"]),
        ("Nullable(String)", ["", '""', "NULL", r"\N", r'"\N"', "Nullable(String)", r"a\tb"]),
    ],
)
def test_unusual_bulk_text_is_read_as_by_the_engine(format, type_name, texts):
    type_name, _, default = type_name.partition(" DEFAULT ")
    schema = TableSchema.from_definitions([ColumnDefinition("c0", type_name, default or None)])
    header = "c0\n" if format.endswith("WithNames") else ""
    for text in texts:
        for data in (text, f"{text}\n", f"{text}\n{text}\n\n"):
            is_read_alike(f"{header}{data}".encode(), format, schema, {})


def test_bulk_text_of_several_pieces():
    data = b"".join(b"%d\tsome text\n" % number for number in range(100_000))
    assert is_read_alike(data, "TSV", schema_of("UInt32", "String"), {"async_insert": "0"})
