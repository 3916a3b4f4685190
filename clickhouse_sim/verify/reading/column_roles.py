"""Find the columns in which a merging engine shows a duplicated row."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from clickhouse_sim.verify.history.tables import Roles
from replica.api.commands import MergingMode

_FUNCTION = re.compile(r"(?:Simple)?AggregateFunction\((?:\d+, *)?(\w+)")
_IDEMPOTENT = re.compile(r"min|max|any|argM|first_value|last_value|uniq|groupUniq|groupBit(And|Or|map)")
_NUMERIC = re.compile(r"(LowCardinality\(|Nullable\()*(U?Int|B?Float|Decimal)")


def column_roles(mode: str, arguments: Sequence[str], keys: str, types: Mapping[str, str]) -> Roles:
    """Return what a merge does with each column of a table.

    `arguments` are the columns that the engine names. `keys` is the text of the sorting and partition keys.
    """
    key = tuple(column for column in types if mentions(keys, column))
    if mode == MergingMode.COALESCING and any(map(_FUNCTION.match, types.values())):
        mode = MergingMode.AGGREGATING  # it merges states in the same way, and a duplicate changes no other column
    if mode not in (MergingMode.SUMMING, MergingMode.AGGREGATING):
        return Roles(sign=arguments[0] if mode.endswith(MergingMode.COLLAPSING) else "", key=key)

    def merged_with(column: str, type_text: str) -> str:
        if declared := _FUNCTION.match(type_text):
            return declared[1]
        if mode == MergingMode.AGGREGATING or column in key:
            return "any"
        if column.partition(".")[0].endswith("Map"):
            return "sumMap"
        return "sum" if column in (arguments or types) and _NUMERIC.match(type_text) else "any"

    functions = {column: merged_with(column, type_text) for column, type_text in types.items()}
    return Roles(
        sums=True,
        totals=tuple(name for name, function in functions.items() if not _IDEMPOTENT.match(function)),
        counters=tuple(name for name, function in functions.items() if function in ("sum", "count")),
        key=key,
    )


def key_sources(key: str, defaults: Mapping[str, str]) -> list[str]:
    """Return the columns that a key depends on, also through the default expressions of others."""
    sources: list[str] = []
    expressions = [key]
    while expressions:
        expression = expressions.pop()
        for column, default in defaults.items():
            if column not in sources and mentions(expression, column):
                sources.append(column)
                expressions.append(default)
    return sources


def mentions(expression: str, column: str) -> bool:
    return bool(re.search(rf"(?<!\w){re.escape(column)}(?![\w(])", expression))
