"""The data of an INSERT: column kinds, expressions, and sources that fail."""

import io
from typing import Any

import pytest

from clickhouse_sim.formats.insert_data import read_insert_data
from replica.api.commands import ColumnDefinition
from replica.api.errors import (
    AccessDenied,
    ClickHouseError,
    IllegalColumn,
    NoSuchColumnInTable,
    ValueIsOutOfRangeOfDataType,
)
from replica.schema import TableSchema

SCHEMA = TableSchema.from_definitions(
    [
        ColumnDefinition("n", "UInt8", "e + 1"),
        ColumnDefinition("s", "String"),
        ColumnDefinition("e", "UInt8", "4", "EPHEMERAL"),
        ColumnDefinition("m", "UInt8", "n", "MATERIALIZED"),
        ColumnDefinition("a", "UInt8", "n", "ALIAS"),
    ]
)
both_modes = pytest.mark.parametrize("strict", [False, True])


def read(
    data: str, strict: bool, columns: str = "", format: str = "Values", **settings: str
) -> list[tuple[Any, ...]]:
    parameters = {"p": r"it's\t"}
    blocks = read_insert_data(io.BytesIO(data.encode()), format, SCHEMA, columns, settings, parameters, strict=strict)
    return [tuple(row.values()) for block in blocks for row in block.to_pylist()]


@both_modes
def test_column_kinds(strict: bool) -> None:
    assert read("(DEFAULT, 'x')", strict) == [(5, b"x")]
    assert read("(7, NULL)", strict, "en") == [(7, 8)]
    assert read("(7)", strict, "m", insert_allow_materialized_columns="true") == [(7,)]
    with pytest.raises(IllegalColumn):
        read("(1)", strict, "m")
    with pytest.raises(NoSuchColumnInTable):
        read("(1)", strict, "a")


@both_modes
def test_parameters_and_settings(strict: bool) -> None:
    assert read("(1, {p:String}), (2, '')", strict, limit="1", max_result_rows="1") == [(1, b"it's\t"), (2, b"")]
    assert read("1:x", strict, format="CSV", format_csv_delimiter=":") == [(1, b"x")]
    assert read("n,s\n1,x", strict, format="CSV") == [(1, b"x")]
    assert read("", strict, format="CSV") == []
    with pytest.raises(ClickHouseError, match="Unknown format"):
        read("1", strict, format="Csvv")


@both_modes
@pytest.mark.parametrize(
    "value",
    [
        "file('x')",
        "/* ' */ `file`('x') -- '\n",
        "$$'$$ || file($$'$$)",
        "(SELECT * FROM file('x'))",
        "arrayMap(file, ['x'])[1]",
        "arrayMap({p:Identifier}, ['x'])[1]",
    ],
)
def test_expressions_cannot_read_files(strict: bool, value: str) -> None:
    with pytest.raises(AccessDenied, match="not allowed"):
        read(f"(1, 'a') (2, {value})", strict, format="vALUES")


@pytest.mark.parametrize(("format", "data"), [("Values", "(300, 'x')"), ("JSONCompactEachRow", '[300, "x"]')])
def test_only_strict_mode_refuses_wrapping(format: str, data: str) -> None:
    assert read(data, False, format=format) == [(44, b"x")]
    with pytest.raises(ValueIsOutOfRangeOfDataType, match="column 'n'"):
        read(data, True, format=format)


@both_modes
def test_deep_nesting_is_refused(strict: bool) -> None:
    with pytest.raises(ClickHouseError, match=r"depth|deep"):
        read(f"(1, {'[' * 5000}{']' * 5000})", strict)


class Truncated(io.RawIOBase):
    def __init__(self, data: bytes) -> None:
        self._data = io.BytesIO(data)

    def readinto(self, target: Any) -> int:
        if size := self._data.readinto(target):
            return size
        raise ConnectionResetError


@both_modes
@pytest.mark.parametrize(("format", "row"), [("CSV", b"1,x\n"), ("Values", b"(1,'x')"), ("JSONEachRow", b'{"n":1}')])
def test_a_source_that_fails_yields_no_block(strict: bool, format: str, row: bytes) -> None:
    with pytest.raises(ConnectionResetError):
        next(read_insert_data(Truncated(row * 100), format, SCHEMA, (), {}, {}, strict=strict))
    assert read("(2, 'y')", strict) == [(2, b"y")]
