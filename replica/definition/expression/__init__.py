"""Evaluate expressions over blocks with ClickHouse's result types and values.

Used for ORDER BY, PRIMARY KEY and PARTITION BY (`key`), defaults and constraints. Plain expressions are computed
with Arrow; all others go to the SQL engine.
"""

from replica.definition.expression.constraints import rows_to_store
from replica.definition.expression.defaults import complete
from replica.definition.expression.key import sort_block

__all__ = ["complete", "rows_to_store", "sort_block"]
