"""The expression lists of ORDER BY, PRIMARY KEY and PARTITION BY, and sorting rows by them."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property

import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import BadArguments, DataTypeCannotBeUsedInKey, IllegalColumn, NotImplementedInModel
from replica.definition.expression.compile import compile_list
from replica.definition.expression.compiled import Expression, Modulo
from replica.definition.expression.order import sort_columns
from replica.definition.sql_engine.syntax import parse, to_sql, walk
from replica.protocol.quoting import backquote_if_needed
from replica.schema.table import TableSchema
from replica.schema.types import DataType, Kind
from replica.schema.types.wrappers import SimpleAggregateFunction


@dataclass(frozen=True)
class Key:
    """A list of expressions, perhaps none. `descending` are the positions marked DESC."""

    expressions: tuple[Expression, ...]
    descending: frozenset[int] = frozenset()

    @cached_property
    def text(self) -> str:
        """The key as the `metadata` znode has it: `` id % 4, `odd name` ``; empty for an empty key."""
        return ", ".join(
            f"{expression.text} DESC" if position in self.descending else expression.text
            for position, expression in enumerate(self.expressions)
        )

    def __bool__(self) -> bool:
        return bool(self.expressions)


def compile_key(text: str, schema: TableSchema, allow_nullable_key: bool = False) -> Key:
    """The sorting or primary key of a text: `a`, `(a, b)`, `tuple()`, empty, or as `Key.text` gives it.

    Raises IllegalColumn for a constant, or a Nullable that is not allowed; DataTypeCannotBeUsedInKey for a Variant
    or a SimpleAggregateFunction; BadArguments for an expression that is repeated or not deterministic; and what
    `compile_expression` raises.
    """
    text, descending = _without_directions(text)
    key = Key(compile_list(text, schema.stored), descending)
    _require_functions_of_the_row(key, "Sorting key")
    _require_comparable(key)
    _refuse_aggregates(key, schema)
    _refuse_nullable(key, "Sorting key", allow_nullable_key)
    texts = [expression.text for expression in key.expressions]
    for position, each in enumerate(texts):
        if each in texts[:position]:
            raise BadArguments(f"Sorting key contains a duplicate expression: {each}.")
    return key


def _without_directions(text: str) -> tuple[str, frozenset[int]]:
    if not re.search(r"[^\s,]\s+DESC\b", text):
        return text, frozenset()
    elements = [
        node for node in walk(parse(f"CREATE TABLE t ORDER BY {text}")) if node["type"] == "StorageOrderByElement"
    ]
    descending = frozenset(position for position, node in enumerate(elements) if node["direction"] < 0)
    return ", ".join(to_sql(node["children"][0]) for node in elements) or text, descending


def compile_partition_key(
    text: str,
    schema: TableSchema,
    allow_nullable_key: bool = False,
    allow_floating_point_partition_key: bool = False,
) -> Key:
    """The partition key of a text, whose `%` is ClickHouse's `moduloLegacy`.

    Raises IllegalColumn for a constant, or a Nullable that is not allowed; DataTypeCannotBeUsedInKey for a Variant;
    BadArguments for a float that is not allowed; NotImplementedInModel for a Nullable or LowCardinality IPv4; and
    what `compile_expression` raises.
    """
    key = Key(compile_list(text, schema.stored, Modulo.LEGACY))
    _require_functions_of_the_row(key, "Partition key")
    _require_comparable(key)
    _refuse_nullable(key, "Partition key", allow_nullable_key)
    for expression in key.expressions:
        if expression.type.kind in (Kind.FLOAT, Kind.BFLOAT) and not allow_floating_point_partition_key:
            raise BadArguments(f"Floating point partition key is not supported: {expression.text}.")
        if expression.type.kind is Kind.IPV4 and (expression.type.nullable or expression.of_dictionary):
            # ClickHouse's ids have quotes and dots then: '1.2.3.4'.
            raise NotImplementedInModel(
                f"Partitioning by {expression.full_type} is not supported: {expression.text}."
            )
    return key


def check_primary_key(primary: Key, sorting: Key) -> None:
    """Raises BadArguments unless the primary key is a prefix of the sorting key."""
    if len(primary.expressions) > len(sorting.expressions):
        raise BadArguments(
            f"Primary key must be a prefix of the sorting key, but its length: {len(primary.expressions)}"
            f" is greater than the sorting key length: {len(sorting.expressions)}."
        )
    for position, (mine, its) in enumerate(zip(primary.expressions, sorting.expressions, strict=False)):
        if mine.text != its.text:
            raise BadArguments(
                "Primary key must be a prefix of the sorting key,"
                f" but the column in the position {position} is {its.text}, not {mine.text}."
            )


def sort_block(block: pa.Table, key: Key) -> pa.Table:
    """The rows in the key's order; rows with equal keys stay in their order.

    The order is ClickHouse's: see `sort_columns`.
    """
    if not key or block.num_rows < 2:
        return block
    order = sort_order(block, key)
    return block if order is None else block.take(order)


def sort_order(block: pa.Table, key: Key) -> pa.Array | None:
    """Return the row numbers in the order of `sort_block`, or None if the rows are found to be in that order."""
    columns = {}
    sort_keys: list[tuple[str, str, str]] = []
    for position, expression in enumerate(key.expressions):
        for column in sort_columns(expression.evaluate(block), expression.type):
            name = str(len(sort_keys))
            columns[name] = column
            sort_keys.append(
                (name, "descending", "at_start") if position in key.descending else (name, "ascending", "at_end")
            )
    if not columns or (sort_keys[0][1] == "ascending" and _is_increasing(columns["0"])):
        return None
    return pc.sort_indices(pa.table(columns), sort_keys=sort_keys)


def _is_increasing(values: pa.Array) -> bool:
    if not pa.types.is_integer(values.type) or values.null_count:
        return False
    numbers = values.to_numpy()
    return bool((numbers[:-1] < numbers[1:]).all())


def _require_functions_of_the_row(key: Key, what: str) -> None:
    for expression in key.expressions:
        if not expression.deterministic:
            raise BadArguments(f"{what} cannot contain non-deterministic functions, but has {expression.text}.")
        if expression.constant:
            raise IllegalColumn(f"{what} cannot contain constants, but has {expression.text}.")


def _require_comparable(key: Key) -> None:
    for expression in key.expressions:
        if _contains(expression.type, lambda data_type: data_type.kind in (Kind.VARIANT, Kind.OPAQUE)):
            raise DataTypeCannotBeUsedInKey(f"{expression.type} is not allowed in a key: {expression.text}.")


def _refuse_aggregates(key: Key, schema: TableSchema) -> None:
    aggregates = [backquote_if_needed(each.name) for each in schema.columns if _is_aggregate(each.type)]
    for expression in key.expressions:
        if expression.text in aggregates:
            raise DataTypeCannotBeUsedInKey(f"A SimpleAggregateFunction is not allowed in a key: {expression.text}.")


def _is_aggregate(data_type: DataType) -> bool:
    return isinstance(data_type, SimpleAggregateFunction)


def _contains(data_type: DataType, is_wanted: Callable[[DataType], bool]) -> bool:
    return is_wanted(data_type) or any(_contains(each, is_wanted) for each in data_type.nested)


def _refuse_nullable(key: Key, what: str, allowed: bool) -> None:
    for expression in key.expressions:
        if not allowed and _contains(expression.type, lambda data_type: data_type.nullable):
            raise IllegalColumn(
                f"{what} contains nullable columns, but merge tree setting `allow_nullable_key` is disabled:"
                f" {expression.text} is {expression.type}."
            )
