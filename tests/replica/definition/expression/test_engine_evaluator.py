"""Expressions that need the SQL engine, and the Arrow fast path compared with the engine."""

import itertools

import pyarrow as pa
import pytest

from replica.api.commands import ColumnDefinition
from replica.api.errors import ClickHouseError
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.compiled import Modulo
from replica.definition.expression.defaults import check_defaults, complete
from replica.definition.expression.engine_evaluator import compile_in_engine, evaluate_in_engine
from replica.definition.expression.key import compile_key, sort_block
from replica.definition.metadata.partition import PartitionKey
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import column_list, create_table, insert_rows
from replica.schema import TableSchema, conform
from replica.schema.table import Column
from replica.schema.types import parse_type

pytestmark = pytest.mark.slow

COLUMNS = {
    "i": ("Int32", [-199, 7, 2**31 - 1]),
    "u": ("UInt64", [3, 2**64 - 1, 250]),
    "f": ("Float64", [-1.5, 0.25, 100.0]),
    "n": ("Nullable(Int8)", [None, -128, 5]),
    "s": ("LowCardinality(String)", ["B", "a", "é"]),
    "t": ("DateTime('Asia/Tokyo')", ["2024-01-01 03:00:00", "1999-12-31 23:59:59", "2030-06-15 12:00:00"]),
    "a": ("Array(UInt8)", [[], [2, 1], [1]]),
    "$a": ("UInt8", [3, 2, 1]),
}
SCHEMA = TableSchema.from_definitions(ColumnDefinition(name, kind) for name, (kind, _) in COLUMNS.items())
BLOCK = conform(
    pa.table({n: pa.array(v, pa.uint64() if n == "u" else None) for n, (_, v) in COLUMNS.items()}), SCHEMA
)
PLAIN = [
    *map(" ".join, itertools.product("iun", "+-*/%<", ["f", "200"])),
    *(f"{function}(t)" for function in ("toDate", "toYYYYMM", "toYYYYMMDD", "toMonday", "toStartOfMonth")),
    *("-u", "s = 'a'", "t + 1", "`$a` + 1 * i"),
]


@pytest.mark.parametrize("text", PLAIN)
def test_the_fast_path_equals_the_engine(text):
    for modulo in Modulo if "%" in text else [Modulo.MODERN]:
        fast, engine = compile_expression(text, SCHEMA, modulo), compile_in_engine(text, SCHEMA, modulo)
        assert not fast.uses_engine
        assert (fast.text, fast.full_type, fast.columns) == (engine.text, engine.full_type, engine.columns)
        assert fast.evaluate(BLOCK) == engine.evaluate(BLOCK)


@pytest.mark.parametrize(
    "key",
    [
        *("toStartOfHour(t)", "toStartOfInterval(t, INTERVAL 3 DAY)", "toStartOfWeek(t)", "cityHash64(s) % 8"),
        *("toInt32(i) % 200", "mod(i, 200)", "MOD(toInt32(i), 200)", "(lower(s), i % 200)", "(i, (u, s))"),
        *("arrayMap(i -> i + 1, a)", "length(s)", "toDate(length(s))", "abs(n)", "$a", "$a + 1", "sipHash128(s)"),
        *("toDateTime64(t, 3)", "i > 0 AND u IN (3, 250)", "toBool(i)", "toDecimal64(f, 2)", "i DIV 3", "i::String"),
    ],
)
def test_partition_ids_and_order_equal_the_engines(key):
    with connect() as connection:
        engine = f"MergeTree PARTITION BY {key} ORDER BY () SETTINGS allow_nullable_key = 1"
        create_table(connection, "x", column_list(SCHEMA), engine)
        insert_rows(connection, "x", BLOCK, SCHEMA)
        ids = connection.query("SELECT i, _partition_id FROM x").text.splitlines()
        order = connection.query(f"SELECT i FROM x ORDER BY {key}, i").text.split()
    pieces = PartitionKey.compile(key, SCHEMA, allow_nullable=True).split(BLOCK)
    assert {f"{i}\t{partition}" for partition, rows in pieces for i in rows["i"]} == set(ids)
    assert list(map(str, sort_block(BLOCK, compile_key(key, SCHEMA, True))["i"])) == order


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("toYYYYMM(t)", "toYYYYMM(toDate('2023-12-05') + INTERVAL 1 MONTH)"),
        ("(lower(s), abs(i))", "(lower('B'), 200 - 1)"),
        ("(a, i)", "([], -199)"),
        ("n", "NULL"),
        ("toStartOfDay(t)", "'2024-01-01 00:00:00'"),
    ],
)
def test_a_partition_is_named_by_constant_expressions(key, value):
    compiled = PartitionKey.compile(key, SCHEMA, allow_nullable=True)
    assert compiled.id_of(value) == compiled.split(BLOCK)[0][0]


@pytest.mark.parametrize(
    ("key", "code"), [("i + rand()", 36), ("t < NOW()", 36), ("arrayJoin(a)", 44), ("sum(i)", 184), ("file(s)", 497)]
)
def test_a_key_must_be_a_function_of_the_row(key, code):
    for compiler in (compile_key, PartitionKey.compile):
        with pytest.raises(ClickHouseError) as refusal:
            compiler(key, SCHEMA)
        assert refusal.value.code == code


@pytest.mark.parametrize(
    ("default", "kind"),
    [
        *(("i", "UInt8"), ("f", "Int16"), ("u", "String"), ("u", "Float32"), ("f", "String"), ("t", "Date")),
        *(("[]", "Array(String)"), ("map()", "Map(String, UUID)"), ("'[1]'", "Array(UInt8)"), ("1", "DateTime64(3)")),
        *(
            ("'x'", "Enum8('x' = 4)"),
            ("i", "LowCardinality(String)"),
            ("a.size0", "UInt8"),
            ("'1.5'", "Decimal(9, 2)"),
        ),
        ("arrayMap(x -> x + i, a)", "Array(Int64)"),
        pytest.param("+".join("i" * 300), "Int64", id="long chain"),
    ],
)
def test_a_default_is_cast_as_by_the_engine(default, kind):
    column = Column("x", parse_type(kind), default)
    (expected,) = evaluate_in_engine([column], BLOCK, SCHEMA)
    assert complete(BLOCK, TableSchema((*SCHEMA.columns, column)))["x"].to_pylist() == expected.to_pylist()


def test_a_stored_table_loads_even_if_the_engine_cannot_cast_its_default():
    schema = TableSchema((*SCHEMA.columns, Column("x", parse_type("IPv4"), "n")))
    assert check_defaults(schema) == schema
