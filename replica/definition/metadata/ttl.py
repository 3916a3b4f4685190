"""The TTL rules that change data (ClickHouse: TTLDescription.cpp). Moves and recompression are not among them."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import lru_cache

import numpy as np
import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.defaults import check_defaults, with_columns
from replica.definition.sql_engine.syntax import Node, children, parse, to_sql
from replica.protocol.quoting import string_literal
from replica.schema import Column, DataType, Kind, TableSchema, conform, parse_type
from replica.schema.types.containers import Array, Map, Tuple

_RESULT = "__ttl"


class TtlKind(StrEnum):
    """In the order in which a merge applies them. The values are the keys in ClickHouse's `ttl.txt`."""

    ROWS = "table"
    ROWS_WHERE = "rows_where"
    GROUP_BY = "group_by"
    COLUMN = "columns"


@dataclass(frozen=True, slots=True)
class _Formula:
    """An integer expression, the last column of `schema`. It reads the columns `widened` as other types."""

    schema: TableSchema
    widened: TableSchema | None = None

    @property
    def columns(self) -> frozenset[str]:
        return compile_expression(self.schema.column(_RESULT).default or "", self.schema).columns

    def values(self, rows: pa.Table) -> np.ndarray:
        if not rows.num_rows:
            return np.zeros(0, np.int64)
        if self.widened is not None:
            rows = conform(rows.select(self.widened.names), self.widened)
        return np.asarray(with_columns(rows, self.schema, (_RESULT,))[_RESULT].to_numpy())


@dataclass(frozen=True, slots=True)
class TtlRule:
    """`name` is the column of a column TTL, otherwise the expression. `condition` is that of WHERE."""

    kind: TtlKind
    name: str
    expiry: _Formula
    condition: _Formula | None = None
    group_by: tuple[str, ...] = ()
    assignments: tuple[tuple[str, str], ...] = ()

    @property
    def columns(self) -> frozenset[str]:
        """The columns that `times` reads."""
        return self.expiry.columns | (frozenset() if self.condition is None else self.condition.columns)

    def times(self, rows: pa.Table) -> np.ndarray:
        """Return when each row expires, in Unix seconds; 0 means never. Raises the expression's errors."""
        if self.condition is None:
            return self.expiry.values(rows)
        matches, times = self.condition.values(rows) != 0, np.zeros(rows.num_rows, np.int64)
        times[matches] = self.expiry.values(rows.filter(matches))
        return times


@lru_cache(maxsize=256)
def ttl_rules(ttl: str, schema: TableSchema) -> tuple[TtlRule, ...]:
    """Compile a TTL clause and those of the columns. If there are any, blocks and may raise ClickHouseError."""
    rules = [_table_rule(each, schema) for each in _elements(ttl) if each["mode"] in ("DELETE", "GROUP_BY")]
    rules += [TtlRule(TtlKind.COLUMN, c.name, _expiry(schema, c.ttl)) for c in schema.stored.columns if c.ttl]
    return tuple(rule for kind in TtlKind for rule in rules if rule.kind is kind)


@lru_cache(maxsize=256)
def placement_rules(ttl: str, schema: TableSchema) -> tuple[tuple[str, TtlRule], ...]:
    """As `ttl_rules`, for the rules that have no effect, each with its kind: `move` or `recompression`."""
    kinds = {"MOVE": "move", "RECOMPRESS": "recompression"}
    found = [(kinds[each["mode"]], to_sql(each["ttl_expr"])) for each in _elements(ttl) if each["mode"] in kinds]
    return tuple((kind, TtlRule(TtlKind.ROWS, text, _expiry(schema, text))) for kind, text in found)


def _elements(ttl: str) -> list[Node]:
    return children(parse(f"CREATE TABLE t ORDER BY tuple() TTL {ttl}")["storage"], "ttl_table") if ttl else []


def _table_rule(element: Node, schema: TableSchema) -> TtlRule:
    expression = to_sql(element["ttl_expr"])
    expiry = _expiry(schema, expression)
    if "where_expr" in element:
        condition = _Formula(_with_result(schema, f"if({to_sql(element['where_expr'])}, 1, 0)"))
        return TtlRule(TtlKind.ROWS_WHERE, expression, expiry, condition)
    if element["mode"] == "DELETE":
        return TtlRule(TtlKind.ROWS, expression, expiry)
    keys = tuple(map(to_sql, element["group_by_key"]))
    assigned = (
        (each["column_name"], to_sql(each["children"][0])) for each in element.get("group_by_assignments", ())
    )
    return TtlRule(TtlKind.GROUP_BY, expression, expiry, None, keys, tuple(assigned))


def _expiry(schema: TableSchema, expression: str) -> _Formula:
    """Read Date as Date32 and DateTime as DateTime64, so that a distant time does not wrap around into the past."""
    seconds = f"toInt64(toDateTime64({expression}, 0))"
    read = [schema.column(name) for name in sorted(compile_expression(seconds, schema).columns)]
    widened = TableSchema(tuple(Column(each.name, _widened(each.type)) for each in read)) if read else None
    if widened is not None and all(each.name in schema.stored for each in read):
        with suppress(ClickHouseError):  # a function such as tumbleStart takes only the narrow types
            return _Formula(_with_result(widened, seconds), widened)
    return _Formula(_with_result(schema, seconds))


def _widened(data_type: DataType) -> DataType:
    match value := data_type.value_type:
        case Array():
            return replace(value, element=_widened(value.element))
        case Tuple():
            return replace(value, elements=tuple(map(_widened, value.elements)))
        case Map():
            return replace(value, key=_widened(value.key), value=_widened(value.value))
    wide = {Kind.DATE: "Date32", Kind.DATETIME: f"DateTime64(0, {string_literal(value.zone)})"}
    return parse_type(wide[value.kind]).with_nullable(value.nullable) if value.kind in wide else data_type


def _with_result(schema: TableSchema, expression: str) -> TableSchema:
    return check_defaults(TableSchema((*schema.columns, Column(_RESULT, parse_type("Int64"), expression))))
