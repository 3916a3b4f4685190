"""Fill in a block's missing columns from their DEFAULT expressions or their types' defaults."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from functools import lru_cache

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import ClickHouseError, CyclicAliases, ValueIsOutOfRangeOfDataType
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.compiled import Expression
from replica.definition.expression.engine_evaluator import Lookups, evaluate_in_engine, looked_up_by
from replica.definition.expression.settings import Settings, function_settings, needs_engine
from replica.definition.expression.vector import Vector
from replica.schema.conform import conform
from replica.schema.memory import dtype
from replica.schema.table import Column, TableSchema
from replica.schema.types import DataType, Kind

# What a constant is tried on when a table is created.
_ONE_ROW = pa.table({"": [0]})


@dataclass(frozen=True, slots=True)
class _Default:
    """How a column is computed. Without an `expression` it gets its type's default."""

    column: Column
    expression: Expression | None = None
    uses_engine: bool = False

    @property
    def needs(self) -> frozenset[str]:
        return frozenset() if self.expression is None else self.expression.columns


def complete(
    block: pa.Table, schema: TableSchema, settings: Settings = (), lookups: Lookups | None = None
) -> pa.Table:
    """Return a conformed block with exactly the stored columns, in the table's order. Raises as `with_columns`.

    Hash the block first: block ids cover the columns that the INSERT listed.
    """
    stored = schema.stored
    block = with_columns(block, schema, stored.names, settings, lookups)
    return pa.table([block.column(name) for name in stored.names], schema=stored.arrow_schema)


def with_columns(
    block: pa.Table,
    schema: TableSchema,
    names: tuple[str, ...],
    settings: Settings = (),
    lookups: Lookups | None = None,
) -> pa.Table:
    """Append the named columns that a block lacks, and the columns that their defaults read.

    `settings` and `lookups` are those of the INSERT. Raises CyclicAliases if defaults depend on each other, and the
    errors of their expressions.
    """
    present = frozenset(block.column_names)
    if present.issuperset(names):
        return block
    settings = function_settings(settings)
    for stage in _stages(schema, present, names):
        batch = [each for each in stage if each.uses_engine or (each.expression and needs_engine(settings))]
        for each in stage:
            if each.expression is None and (sibling := _nested_sibling(each.column, schema, present)):
                block = block.append_column(each.column.name, _arrays_like(block[sibling], each.column.type))
            elif each not in batch:
                block = block.append_column(each.column.name, _default_values(block, each.column, each.expression))
        if batch:
            computed = _engine_values(block, schema, batch, settings, present, lookups)
            for default, values in zip(batch, computed, strict=True):
                block = block.append_column(default.column.name, values)
    return block


def with_inputs(schema: TableSchema, names: Iterable[str], given: Collection[str] = ()) -> set[str]:
    """Return `names` and all columns that their defaults may read, including the other arrays of a Nested.

    The defaults of the columns `given` are not followed.
    """
    found: set[str] = set()
    waiting = list(names)
    while waiting:
        name = waiting.pop()
        if name not in found and name not in given:
            waiting += (each for siblings in schema.nested_siblings if name in siblings for each in siblings)
            if (default := schema.column(name).default) is not None:
                waiting += compile_expression(default, schema).columns
        found.add(name)
    return found


@lru_cache(maxsize=256)
def check_defaults(schema: TableSchema) -> TableSchema:
    """Return the schema with its defaults as ClickHouse stores them. Raises if one is invalid or cyclic."""
    # Casts of other columns are not tried: stored tables may have one that fails only when an INSERT needs it.
    _stages(schema, frozenset(), schema.names)
    defaults = [_default(column, schema) for column in schema.columns]
    constants = [default.column for default in defaults if default.expression and not default.needs]
    with_columns(
        _ONE_ROW, schema, tuple(column.name for column in constants if not looked_up_by(column.default or ""))
    )
    return replace(schema, columns=tuple(each.column for each in defaults))


@lru_cache(maxsize=256)
def _stages(schema: TableSchema, present: frozenset[str], names: tuple[str, ...]) -> list[list[_Default]]:
    """Group the columns to compute so that each group reads only earlier ones."""
    waiting: dict[str, _Default] = {}
    wanted = list(names)
    while wanted:
        if (name := wanted.pop(0)) not in present and name not in waiting:
            waiting[name] = _default(schema.column(name), schema)
            wanted += sorted(waiting[name].needs)
    stages = []
    while waiting:
        ready = [name for name, each in waiting.items() if each.needs.isdisjoint(waiting)]
        if not ready:
            raise CyclicAliases(f"The DEFAULT expressions of the columns {', '.join(waiting)} depend on each other.")
        stages.append([waiting.pop(name) for name in ready])
    return stages


def _default(column: Column, schema: TableSchema) -> _Default:
    if column.default is None:
        return _Default(column)
    expression = compile_expression(column.default, schema)
    uses_engine = expression.uses_engine or not _arrow_can_cast(expression, column)
    return _Default(replace(column, default=expression.text), expression, uses_engine)


def _arrow_can_cast(expression: Expression, column: Column) -> bool:
    source, target = expression.type, column.type.value_type
    if source.kind is Kind.STRING and expression.constant:
        try:
            _default_values(_ONE_ROW, column, expression)
        except ClickHouseError:
            return False
        return True
    return (
        target.text in (source.text, f"Nullable({source.text})")
        or (source.kind is Kind.NOTHING and target.nullable)
        or (_is_numeric(source) and _is_numeric(target))
        or (source.is_integer and target.kind is Kind.STRING)
    )


def _engine_values(
    block: pa.Table,
    schema: TableSchema,
    batch: list[_Default],
    settings: Settings,
    present: frozenset[str],
    lookups: Lookups | None,
) -> list[pa.ChunkedArray]:
    inputs = block.select(sorted({name for each in batch for name in each.needs}))
    computed = [name for name in inputs.column_names if name not in present and schema.column(name).default]
    try:
        return evaluate_in_engine([default.column for default in batch], inputs, schema, settings, computed, lookups)
    except ClickHouseError as problem:
        names = " or ".join(repr(each.column.name) for each in batch)
        raise type(problem)(f"{problem.message}: in the default of column {names}") from None


def _default_values(block: pa.Table, column: Column, expression: Expression | None) -> pa.ChunkedArray:
    if expression is None:
        # Arrow cannot repeat a list no times.
        repeated = [pa.repeat(column.type.default, block.num_rows)] if block.num_rows else []
        return pa.chunked_array(repeated, column.type.arrow)
    values = _converted(expression.compute(block), column, block.num_rows)
    return conform(pa.table({column.name: values}), TableSchema((column,))).column(0)


def _nested_sibling(column: Column, schema: TableSchema, present: frozenset[str]) -> str:
    siblings = (name for names in schema.nested_siblings if column.name in names for name in names)
    return next((name for name in siblings if name in present), "")


def _arrays_like(sibling: pa.ChunkedArray, array_type: DataType) -> pa.Array:
    """Return arrays of default elements with the sibling's lengths. ClickHouse: addMissingDefaults.cpp."""
    offsets = np.concatenate(([0], np.cumsum(pc.list_value_length(sibling).to_numpy(), dtype=np.int64)))
    elements = pa.repeat(array_type.value_type.nested[0].default, max(1, offsets[-1]))
    return pa.LargeListArray.from_arrays(offsets, elements).cast(array_type.arrow)


def _converted(vector: Vector, column: Column, rows: int) -> pa.Array:
    """The values as CAST makes them the column's: integers wrap around, floats lose their fraction."""
    target = column.type.value_type
    if not (_is_numeric(vector.type) and _is_numeric(target)) or target.kind is Kind.FLOAT:
        values = vector.to_arrow(rows)
        if vector.type.kind is Kind.BOOL and target.kind is Kind.FLOAT:
            return values.cast(target.arrow)
        is_digits = vector.type.is_integer and target.kind is Kind.STRING
        return pc.cast(values, pa.large_string()) if is_digits else values
    numbers = vector.values
    if target.kind is Kind.BOOL:
        numbers = numbers != 0
    elif vector.type.kind is Kind.FLOAT:
        numbers = _whole(numbers, column)
    return Vector(target, numbers.astype(dtype(target)), vector.nulls).to_arrow(rows)


def _whole(numbers: np.ndarray, column: Column) -> np.ndarray:
    whole: np.ndarray = np.trunc(numbers)
    if not np.all((whole >= -(2.0**63)) & (whole < 2.0**63)):
        raise ValueIsOutOfRangeOfDataType(
            f"DEFAULT {column.default} of column {column.name!r} is not a number that {column.type} can hold."
        )
    return whole.astype(np.int64)


def _is_numeric(data_type: DataType) -> bool:
    return data_type.is_number or data_type.kind is Kind.BOOL
