"""Evaluate expressions over blocks with ClickHouse's result types and values.

Used for ORDER BY, PRIMARY KEY and PARTITION BY (`key`) and for DEFAULT (`defaults`). Only a fixed list of functions
is supported.
"""

from replica.expression.compile import Expression, compile_expression
from replica.expression.defaults import check_defaults, complete
from replica.expression.key import Key, check_primary_key, compile_key, compile_partition_key, sort_block

__all__ = [
    "Expression",
    "Key",
    "check_defaults",
    "check_primary_key",
    "compile_expression",
    "compile_key",
    "compile_partition_key",
    "complete",
    "sort_block",
]
