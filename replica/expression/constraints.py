"""CHECK constraints on inserted rows (`CheckConstraintsTransform.cpp`)."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import UnsupportedMethod, ViolatedConstraint
from replica.expression.compile import compile_expression
from replica.expression.defaults import complete, with_columns
from replica.protocol.quoting import abbreviated, backquote
from replica.schema.table import TableSchema


def rows_to_store(block: pa.Table, schema: TableSchema) -> pa.Table:
    """Complete a conformed block as `complete` does, and check the table's constraints.

    Call it once per block, because defaults such as now() change. Raises ViolatedConstraint for a row whose check is
    not 1, and UnsupportedMethod for a check that is not of type UInt8.
    """
    block = with_columns(block, schema, schema.stored.names)
    for name, text in schema.constraints:
        check = compile_expression(text, schema)
        if check.type.base not in ("UInt8", "Bool"):
            raise UnsupportedMethod(f"Constraint {backquote(name)} must return UInt8, not {check.type}")
        columns = tuple(sorted(check.columns))
        block = with_columns(block, schema, columns)
        holds = pc.equal(check.evaluate(block).cast(pa.uint8()), 1).fill_null(False)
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
