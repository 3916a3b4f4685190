"""Find the columns in which a merging engine shows a duplicated row."""

from __future__ import annotations

import re

from clickhouse_sim.verify.history.tables import Roles
from replica.api.commands import CreateTable, MergingMode
from replica.metadata.merging import Merging
from replica.schema import Column, TableSchema

_FUNCTION = re.compile(r"(?:Simple)?AggregateFunction\((?:\d+, *)?(\w+)")
_IDEMPOTENT = re.compile(r"min|max|any|argM|first_value|last_value|uniq|groupUniq|groupBit(And|Or|map)")
_NUMERIC = re.compile(r"(LowCardinality\(|Nullable\()*(U?Int|B?Float|Decimal)")


def column_roles(definition: CreateTable, schema: TableSchema) -> Roles:
    if definition.merging_mode not in (MergingMode.SUMMING, MergingMode.AGGREGATING):
        return Roles(sign=Merging.of(definition).sign)
    functions = {each.name: _function(each, definition) for each in schema.columns}
    return Roles(
        sums=True,
        totals=tuple(name for name, function in functions.items() if not _IDEMPOTENT.match(function)),
        counters=tuple(name for name, function in functions.items() if function in ("sum", "count")),
    )


def mentions(expression: str, column: str) -> bool:
    return bool(re.search(rf"(?<!\w){re.escape(column)}(?![\w(])", expression))


def _function(column: Column, definition: CreateTable) -> str:
    """Return the aggregate function that a merge applies to the column."""
    if declared := _FUNCTION.match(column.type.text):
        return declared[1]
    in_key = mentions(f"{definition.order_by} {definition.partition_by}", column.name)
    if definition.merging_mode is MergingMode.AGGREGATING or in_key:
        return "any"
    if column.name.partition(".")[0].endswith("Map"):
        return "sumMap"
    is_listed = not definition.merging_columns or column.name in definition.merging_columns
    return "sum" if is_listed and _NUMERIC.match(column.type.text) else "any"
