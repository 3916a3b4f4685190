"""CHECK constraints on inserted rows (`CheckConstraintsTransform.cpp`)."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import UnsupportedMethod, ViolatedConstraint
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.defaults import complete, with_columns
from replica.definition.expression.engine_evaluator import Lookups, evaluate_in_engine
from replica.definition.expression.settings import Settings, function_settings, needs_engine
from replica.protocol.quoting import abbreviated, backquote
from replica.schema.table import Column, TableSchema
from replica.schema.types import parse_type

_RESULT = parse_type("Nullable(UInt8)")


def rows_to_store(
    block: pa.Table, schema: TableSchema, settings: Settings = (), lookups: Lookups | None = None
) -> pa.Table:
    """Complete a conformed block as `complete` does, and check the table's constraints.

    Call it once per block, because defaults such as now() change. Raises ViolatedConstraint for a row whose check is
    not 1, and UnsupportedMethod for a check that is not of type UInt8.
    """
    settings = function_settings(settings)
    block = with_columns(block, schema, schema.stored.names, settings, lookups)
    for name, text in schema.constraints:
        check = compile_expression(text, schema)
        if check.type.base not in ("UInt8", "Bool"):
            raise UnsupportedMethod(f"Constraint {backquote(name)} must return UInt8, not {check.type}")
        columns = tuple(sorted(check.columns))
        block = with_columns(block, schema, columns, settings, lookups)
        if settings and (check.uses_engine or needs_engine(settings)):
            (values,) = evaluate_in_engine([Column("", _RESULT, text)], block, schema, settings)
        else:
            values = check.evaluate(block)
        holds = pc.equal(values.cast(pa.uint8()), 1).fill_null(False)
        if (row := pc.index(holds, False).as_py()) >= 0:
            values = ", ".join(f"{column} = {_shown(block.column(column)[row])}" for column in columns)
            raise ViolatedConstraint(
                f"Constraint {backquote(name)} is violated at row {row + 1}. Expression: ({check.text}). "
                f"Column values: {values or 'none'}"
            )
    return complete(block.select(schema.stored.names), schema)


def _shown(scalar: pa.Scalar) -> str:
    value = scalar.as_py()
    if isinstance(value, bytes):
        return repr(abbreviated(value.decode(errors="replace")))
    return "NULL" if value is None else abbreviated(str(value))
