"""Evaluate expressions over blocks with ClickHouse's result types and values.

Used for ORDER BY, PRIMARY KEY and PARTITION BY (`key`), defaults and constraints. Plain expressions are computed
with Arrow; all others go to the SQL engine.
"""

from replica.definition.expression.compile import compile_expression
from replica.definition.expression.compiled import Expression
from replica.definition.expression.constraints import rows_to_store
from replica.definition.expression.defaults import check_defaults, complete
from replica.definition.expression.key import Key, check_primary_key, compile_key, compile_partition_key, sort_block

__all__ = [
    "Expression",
    "Key",
    "check_defaults",
    "check_primary_key",
    "compile_expression",
    "compile_key",
    "compile_partition_key",
    "complete",
    "rows_to_store",
    "sort_block",
]
