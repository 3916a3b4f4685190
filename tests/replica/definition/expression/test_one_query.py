"""An expression over a small block takes one query, and gives what it gives over a temporary table."""

import pyarrow as pa
import pytest

from replica.api.commands import ColumnDefinition
from replica.api.errors import ClickHouseError
from replica.definition.expression import engine_evaluator
from replica.definition.expression.settings import function_settings, may_change_input
from replica.definition.sql_engine.engine import connect
from replica.schema import Column, TableSchema, conform, parse_type

COLUMNS = {
    "a": ("UInt8", [0, 1, 255]),
    "A": ("Nullable(Int16)", [None, -1, 2]),
    "n.x": ("Array(Nullable(String))", [[], [None], ["b", "a"]]),
    "it's": ("LowCardinality(String)", ["[NULL]", "[1]", "[]"]),
    "l": ("LowCardinality(UInt8)", [1, 1, 2]),
    "t": ("DateTime64(3, 'Asia/Tokyo')", ["2024-01-01 03:00:00.5", "1900-01-01 00:00:00", "2299-06-15 12:00:00"]),
    "day": ("Date32", ["1800-01-01", "2024-01-01", "2400-01-01"]),
    "second": ("DateTime", [0, 1, 2**32 - 1]),
    "b": ("Bool", [True, False, True]),
    "e": ("Enum8('x' = -1, 'y' = 5)", ["x", "y", "x"]),
    "d": ("Decimal(9, 2)", ["1.5", "0", "-0.01"]),
    "ip": ("IPv6", ["::1", "::", "1::"]),
    "u": ("UUID", [f"0000000{digit}-0000-0000-0000-00000000000f" for digit in "123"]),
    "f": ("FixedString(2)", ["ab", "a", ""]),
    "p": ("Tuple(k UInt8, K String)", [{"k": 1, "K": "a"}, {"k": 2, "K": ""}, {"k": 3, "K": "c"}]),
}
SCHEMA = TableSchema.from_definitions(ColumnDefinition(name, text) for name, (text, _) in COLUMNS.items())
ROWS = conform(pa.table({name: values for name, (_, values) in COLUMNS.items()}), SCHEMA)


def evaluated(sql, names, settings=()):
    block = pa.concat_tables([ROWS[:1], ROWS[1:]]).select(names)
    try:
        return engine_evaluator.evaluate_in_engine([Column("", parse_type("String"), sql)], block, SCHEMA, settings)
    except ClickHouseError as error:
        return error.code, error.message


@pytest.mark.parametrize(
    ("sql", "names"),
    [
        *((f"toString(tuple(`{name}`, toTypeName(`{name}`)))", [name]) for name in COLUMNS),
        ("tuple(a, A, A.null)", ["A", "a"]),
        ("tuple(`n.x`.size0, p.K)", ["n.x", "p"]),
        ("CAST(`it's` AS Array(UInt8))", ["it's"]),
        ("tuple(rowNumberInAllBlocks(), isConstant(a))", ["a"]),
        ("hex(1)", []),
        ("intDiv(1, a)", ["a"]),
    ],
)
def test_same_values_and_errors(sql, names, monkeypatch):
    found = evaluated(sql, names)
    monkeypatch.setattr(engine_evaluator, "inline_rows", lambda *_: "")
    assert found == evaluated(sql, names)


def flipped_settings():
    with connect() as connection:
        rows = connection.query("SELECT name, 1 - toUInt8(value) FROM system.settings WHERE type = 'Bool'").text
    flipped = function_settings(tuple(row.split("\t")) for row in rows.splitlines())
    return tuple(each for each in flipped if not may_change_input((each,)))


@pytest.mark.parametrize(
    "settings",
    [
        flipped_settings,
        lambda: (("date_time_input_format", "basic"), ("bool_true_representation", "yes")),
        lambda: (("session_timezone", "Asia/Tokyo"),),
        lambda: (("date_time_overflow_behavior", "saturate"),),
    ],
)
def test_settings_apply_to_the_expression_and_not_to_its_input(settings, monkeypatch):
    sql = f"toString(tuple({', '.join(f'`{name}`' for name in COLUMNS)}, toHour(second), toDecimal32(1.5, 3)))"
    found = evaluated(sql, list(COLUMNS), settings())
    assert isinstance(found, list)
    monkeypatch.setattr(engine_evaluator, "inline_rows", lambda *_: "")
    assert found == evaluated(sql, list(COLUMNS), settings())


def test_settings_need_no_temporary_table(monkeypatch):
    monkeypatch.setattr(engine_evaluator, "create_table", None)
    (values,) = evaluated("toString(b)", ["b"], (("bool_true_representation", "yes"),))
    assert values.to_pylist() == [b"yes", b"false", b"yes"]
