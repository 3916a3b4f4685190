"""Convert an incoming block to a table's Arrow types without changing the meaning of any value.

If a value does not fit, the whole block is rejected, and the error gives the row, column and value.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import (
    CannotInsertNullInOrdinaryColumn,
    CannotParseText,
    ClickHouseError,
    SizesOfArraysDontMatch,
    TypeMismatch,
    UnknownElementOfEnum,
    ValueIsOutOfRangeOfDataType,
)
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated
from replica.schema.table import Column, TableSchema, refuse_duplicates
from replica.schema.types.containers import converted, lengths
from replica.schema.types.conversions import is_text, plain
from replica.schema.types.data_type import Kind


def conform(block: pa.Table, schema: TableSchema, *, first_row: int = 1) -> pa.Table:
    """Return the block's columns, in the block's order, cast to the table's Arrow types.

    Any Arrow representation of the same values is accepted: dictionary- or run-end-encoded, another width or time
    unit, a float without a fraction, or text. Timestamps without a zone are UTC, and text without one is in the
    column's zone. Integers count days for Date and seconds for DateTime.

    Raises NoSuchColumnInTable, DuplicateColumn, and TypeMismatch if the Arrow type can never fit the column. An
    invalid value raises CannotInsertNullInOrdinaryColumn, ValueIsOutOfRangeOfDataType, UnknownElementOfEnum or
    CannotParseText, and a row of a Nested whose arrays differ in length raises SizesOfArraysDontMatch. Their messages
    number the rows from `first_row`.
    """
    refuse_duplicates(block.column_names)
    columns = [schema.column(name) for name in block.column_names]
    arrays = [_conform_column(block.column(index), column, first_row) for index, column in enumerate(columns)]
    fields = [pa.field(column.name, column.type.arrow, column.type.nullable) for column in columns]
    conformed = pa.table(arrays, schema=pa.schema(fields))
    for names in schema.nested_siblings:
        _require_equal_lengths(conformed, [name for name in names if name in block.column_names], first_row)
    return conformed


def _conform_column(values: pa.ChunkedArray, column: Column, first_row: int) -> pa.ChunkedArray:
    values = plain(values)
    _refuse_nulls(values, column, first_row)
    try:
        chunks = [converted(chunk, column.type) for chunk in values.chunks]
    except (ValueError, OverflowError):
        raise _misfit(values, column, first_row) from None
    except (pa.ArrowNotImplementedError, TypeMismatch):
        raise _never_fits(values.type, column) from None
    return pa.chunked_array(chunks, column.type.arrow)


def _refuse_nulls(values: pa.ChunkedArray, column: Column, first_row: int) -> None:
    if column.type.nullable or values.null_count == 0:
        return
    row = first_row + pc.index(pc.is_null(values), True).as_py()
    raise CannotInsertNullInOrdinaryColumn(
        f"Row {row}: NULL in column {column.name!r}, which is {column.type} and not Nullable."
    )


def _require_equal_lengths(block: pa.Table, names: list[str], first_row: int) -> None:
    """The arrays of one Nested are as long as each other in every row."""
    if len(names) < 2:
        return
    expected, *others = (_lengths(block[name]) for name in names)
    for name, found in zip(names[1:], others, strict=True):
        if len(wrong := np.flatnonzero(expected != found)):
            row = int(wrong[0])
            raise SizesOfArraysDontMatch(
                f"Row {first_row + row}: {names[0]!r} has {counted(int(expected[row]), 'element')} and {name!r} has "
                f"{int(found[row])}; arrays of one Nested column must have equal lengths."
            )


def _lengths(column: pa.ChunkedArray) -> np.ndarray:
    return np.concatenate([np.zeros(0, np.int64), *(lengths(chunk) for chunk in column.chunks)])


def _never_fits(source: pa.DataType, column: Column) -> TypeMismatch:
    return TypeMismatch(
        f"Column {column.name!r} is {column.type}, and values of Arrow type {source} do not fit it: cast them first."
    )


def _misfit(values: pa.ChunkedArray, column: Column, first_row: int) -> ClickHouseError:
    """The error that names the first value that does not convert."""
    first, last = 0, len(values)
    while last - first > 1:
        middle = (first + last) // 2
        if _fits(values.slice(first, middle - first), column):
            first = middle
        else:
            last = middle
    found = f"Row {first_row + first}: {shown_value(values[first])} in column {column.name!r}"
    if column.type.kind is Kind.ENUM:
        return UnknownElementOfEnum(f"{found} is not an element of {column.type}.")
    spelled = is_text(values.type)
    if spelled and not _spells_another(values[first], column):
        return CannotParseText(f"{found} cannot be parsed as {column.type.with_article}.")
    if spelled and column.type.range_text:
        return ValueIsOutOfRangeOfDataType(f"{found} is out of range of {column.type}: {column.type.range_text}.")
    return ValueIsOutOfRangeOfDataType(f"{found} does not fit {column.type}.")


def _fits(values: pa.ChunkedArray, column: Column) -> bool:
    try:
        for chunk in values.chunks:
            converted(chunk, column.type)
    except (ValueError, OverflowError):
        return False
    return True


def _spells_another(text: pa.Scalar, column: Column) -> bool:
    """Whether the text spells a value of a wider type, such as a whole number, though none that the column has."""
    try:
        spelled: str = pc.cast(text, pa.large_string()).as_py()
    except pa.ArrowInvalid:
        return False
    return column.type.spells_another(spelled)


def shown_value(value: pa.Scalar) -> str:
    """Return a value as an error message quotes it."""
    if pa.types.is_temporal(value.type) and not pa.types.is_interval(value.type):
        return str(pc.cast(value, pa.string()).as_py())
    try:
        shown = value.as_py()
    except (OverflowError, ValueError):  # a container with a time that Python's types do not hold
        return abbreviated(pa.repeat(value, 1).to_string(skip_new_lines=True)[1:-1])
    if isinstance(shown, bytes):
        shown = shown.decode("utf-8", "replace")
    return abbreviated(repr(shown) if isinstance(shown, str) else str(shown))
