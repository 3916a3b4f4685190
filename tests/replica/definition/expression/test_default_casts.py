"""Defaults that are computed without the SQL engine have ClickHouse's values."""

import pyarrow as pa
import pytest

from replica.definition.expression.defaults import complete
from replica.schema import Column, TableSchema, conform, parse_type


@pytest.mark.parametrize(
    ("given", "texts", "omitted", "expected"),
    [
        (Column("b", parse_type("Bool")), ["true", "false"], Column("f", parse_type("Float32"), "b"), [1.0, 0.0]),
        (
            Column("n.x", parse_type("Array(UInt8)")),
            ["[1,2]", "[]"],
            Column("n.y", parse_type("SimpleAggregateFunction(groupArrayArray, Array(String))")),
            [[b"", b""], []],
        ),
    ],
    ids=["Bool as a float", "Nested sibling in a wrapper type"],
)
def test_an_omitted_column(given, texts, omitted, expected):
    schema = TableSchema((given, omitted))
    rows = complete(conform(pa.table({given.name: texts}), schema), schema)
    assert rows[omitted.name].to_pylist() == expected
