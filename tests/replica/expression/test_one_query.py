"""An expression over a small block takes one query, and gives what it gives over a temporary table."""

import pyarrow as pa
import pytest

from replica.api.commands import ColumnDefinition
from replica.api.errors import ClickHouseError
from replica.expression import engine_evaluator
from replica.schema import Column, TableSchema, conform, parse_type

COLUMNS = {
    "a": ("UInt8", [0, 1, 255]),
    "A": ("Nullable(Int16)", [None, -1, 2]),
    "n.x": ("Array(Nullable(String))", [[], [None], ["b", "a"]]),
    "it's": ("LowCardinality(String)", ["[NULL]", "[1]", "[]"]),
    "l": ("LowCardinality(UInt8)", [1, 1, 2]),
    "t": ("DateTime64(3, 'Asia/Tokyo')", ["2024-01-01 03:00:00.5", "1900-01-01 00:00:00", "2299-06-15 12:00:00"]),
    "e": ("Enum8('x' = -1, 'y' = 5)", ["x", "y", "x"]),
    "d": ("Decimal(9, 2)", ["1.5", "0", "-0.01"]),
    "ip": ("IPv6", ["::1", "::", "1::"]),
    "u": ("UUID", [f"0000000{digit}-0000-0000-0000-00000000000f" for digit in "123"]),
    "f": ("FixedString(2)", ["ab", "a", ""]),
    "p": ("Tuple(k UInt8, K String)", [{"k": 1, "K": "a"}, {"k": 2, "K": ""}, {"k": 3, "K": "c"}]),
}
SCHEMA = TableSchema.from_definitions(ColumnDefinition(name, text) for name, (text, _) in COLUMNS.items())
ROWS = conform(pa.table({name: values for name, (_, values) in COLUMNS.items()}), SCHEMA)


def evaluated(sql, names):
    block = pa.concat_tables([ROWS[:1], ROWS[1:]]).select(names)
    try:
        return engine_evaluator.evaluate_in_engine([Column("", parse_type("String"), sql)], block, SCHEMA)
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
